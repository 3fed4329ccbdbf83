//! The subcommands of `millrace-bench`.

#![allow(
    clippy::unwrap_used,
    reason = "a test panics on whatever it does not expect"
)]

mod commands;
mod fake_broker;
mod limits;
mod offsets;
mod open_loop;
mod support;
