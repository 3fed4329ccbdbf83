//! The command lines of all Millrace programs. Each file in `bin/` calls the `main` of one public module.

pub mod bench;
pub mod broker;
pub mod controller;
