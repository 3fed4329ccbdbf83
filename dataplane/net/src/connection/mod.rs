//! A client's socket as frames and an outbox, and the memory that these take.

pub mod directory;
pub mod frame;
pub mod frame_memory;
pub mod outbox;
pub mod peer;
mod sender_watch;
pub mod stream;
mod tls;
