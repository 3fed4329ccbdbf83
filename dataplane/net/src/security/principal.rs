//! The identity that ACLs and quotas apply to.

use std::fmt;
use std::sync::{Arc, LazyLock};

const USER: &str = "User:";

static ANONYMOUS: LazyLock<Principal> = LazyLock::new(|| Principal::user("ANONYMOUS"));

/// Kafka's `User:name`. The name is the client's text, so escape it for logs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Principal(Arc<str>);

impl Principal {
    pub fn user(name: &str) -> Principal {
        Principal(format!("{USER}{name}").into())
    }

    pub fn anonymous() -> Principal {
        ANONYMOUS.clone()
    }

    pub(crate) fn shared_anonymous() -> &'static Principal {
        &ANONYMOUS
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn name(&self) -> &str {
        &self.0[USER.len()..]
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
