//! Who may connect and what they may do: listeners, TLS, SASL, ACLs and quotas.

pub mod authorizer;
mod listener;
pub mod overrides;
mod principal;
pub mod quota;
pub mod sasl;
pub mod tls;
pub mod usage;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use control_api::security::Endpoint;

pub use self::listener::{DEFAULT_LISTENER, Listener};
pub use self::principal::Principal;

/// One for the whole broker.
pub struct Security {
    pub listeners: Vec<Arc<Listener>>,
    /// Leaders connect to their followers' listeners of this name.
    pub inter_broker: Arc<Listener>,
    pub replication_tls: Option<Arc<tls::ClientTls>>,
    pub authorizer: Option<authorizer::Authorizer>,
    /// The operator has said that this broker needs no authorizer, whatever ACLs the cluster has.
    pub ignores_acls: bool,
    pub quotas: quota::Quotas,
    pub usage: usage::Usage,
    /// Whether clients may change the controller quorum and the feature level, and unregister brokers.
    pub allows_quorum_changes: bool,
    /// What DescribeConfigs shows, by Kafka's names.
    pub described: BTreeMap<String, String>,
    /// A warning for each setting that was given and has no effect.
    pub unused_settings: Vec<String>,
}

impl Security {
    /// One listener, which trusts everyone.
    pub fn open(listener: Listener) -> Security {
        let listener = Arc::new(listener);
        Security {
            listeners: vec![listener.clone()],
            inter_broker: listener,
            replication_tls: None,
            authorizer: None,
            ignores_acls: false,
            quotas: quota::Quotas::default(),
            usage: usage::Usage::default(),
            allows_quorum_changes: true,
            described: BTreeMap::new(),
            unused_settings: Vec::new(),
        }
    }

    /// Whether it has an authorizer that only logs what the ACLs deny.
    pub fn only_audits(&self) -> bool {
        self.authorizer.as_ref().is_some_and(|it| it.only_audits())
    }

    /// Whether the broker must not serve a cluster that has ACLs.
    pub fn refuses_acls(&self) -> bool {
        self.authorizer.is_none() && !self.ignores_acls
    }

    /// The listener whose address the broker registers with. Metadata without endpoints implies that it has the default name.
    pub fn registered(&self) -> &Listener {
        let default = self.listeners.iter().find(|it| it.name == DEFAULT_LISTENER);
        default.unwrap_or(&self.inter_broker)
    }

    /// What the metadata has to list beyond the registration.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        match &self.listeners[..] {
            [only] if only.name == DEFAULT_LISTENER => Vec::new(),
            all => all.iter().map(|listener| listener.endpoint()).collect(),
        }
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.described.fmt(f)
    }
}
