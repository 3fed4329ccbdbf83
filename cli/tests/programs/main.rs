//! Tests of the built programs.

mod bench;
mod controllers;
mod server_references;
