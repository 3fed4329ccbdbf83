//! The command lines of all Millrace programs. Each file in `bin/` calls the `main` of one public module.

mod acl;
pub mod bench;
pub mod broker;
mod client_options;
mod clients;
mod cluster;
mod configs;
mod confirm;
pub mod controller;
mod dev;
mod generate;
mod group;
mod output;
mod partition;
mod password;
mod profile;
pub mod program;
mod quota;
pub mod server_args;
mod target;
mod top;
mod topic;
mod transaction;
mod user;
mod values;
mod voters;
