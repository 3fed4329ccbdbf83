//! Connections and their security: framing, TLS, SASL, ACLs and quotas.

pub mod connection;
pub mod security;

use dataplane_base::{io, limits, metrics, task};
