//! The command lines of all Millrace programs. Each file in `bin/` calls the `main` of one public module.

mod acl;
pub mod bench;
pub mod broker;
mod client;
mod cluster;
pub mod controller;
mod dev;
mod generate;
mod group;
mod output;
mod password;
pub mod program;
pub mod server_args;
mod topic;
mod user;
