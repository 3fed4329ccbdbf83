//! The subcommands of `millrace-bench`.

#![allow(
    clippy::unwrap_used,
    reason = "a test panics on whatever it does not expect"
)]

mod commands;
mod failover_and_compare;
mod fake_broker;
mod limits;
mod offsets;
mod open_loop;
mod sink;
mod suite;
mod support;
