//! Connections and their security: framing, TLS, SASL, ACLs and quotas.
//!
//! This crate is internal. Only what `millrace-dataplane` re-exports is stable.

pub mod connection;
pub mod security;

use dataplane_base::{io, limits, metrics, task};
