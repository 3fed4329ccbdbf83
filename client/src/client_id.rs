//! The client id in every request of this process. Brokers show it in logs and in the members of a group.

use std::sync::OnceLock;

static CLIENT_ID: OnceLock<&str> = OnceLock::new();

/// It has no effect after the first request, or after an earlier call.
pub fn set(name: &'static str) {
    CLIENT_ID.get_or_init(|| name);
}

pub fn get() -> &'static str {
    CLIENT_ID.get_or_init(|| "millrace")
}
