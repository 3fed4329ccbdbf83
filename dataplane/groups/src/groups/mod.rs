//! One state machine for each group protocol. [`group`] holds a group of any protocol.

pub mod classic;
pub mod consumer;
pub mod group;
pub mod members;
pub mod roster;
mod share;
pub mod stored;
mod streams;
pub mod subscription;
