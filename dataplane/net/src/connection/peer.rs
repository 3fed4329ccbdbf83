//! What all requests of a connection have in common. It moves between shards with the connection.

use std::cell::{Cell, OnceCell, RefCell};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use super::directory::Activity;
use crate::security::authorizer::GrantCache;
use crate::security::quota::{ConnectionPermit, QuotaCache, QuotaClient};
use crate::security::sasl::SaslState;
use crate::security::usage::RecordedUses;
use crate::security::{Listener, Principal};

#[derive(Clone)]
pub struct Peer {
    pub listener: Arc<Listener>,
    pub address: SocketAddr,
    /// Higher for a connection that this broker accepted later.
    pub number: u64,
    pub sasl: RefCell<SaslState>,
    pub grants: GrantCache,
    pub uses: RecordedUses,
    pub quota: QuotaCache,
    /// Counts the connection against its limits.
    pub permit: ConnectionPermit,
    principal: OnceCell<Principal>,
    software: OnceCell<Software>,
    is_closing: Cell<bool>,
    activity: Option<Arc<Activity>>,
}

/// What a client says that it is (KIP-511).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Software {
    pub name: String,
    pub version: String,
}

impl Peer {
    pub fn new(listener: Arc<Listener>, address: SocketAddr) -> Peer {
        Peer {
            listener,
            address,
            number: 0,
            sasl: RefCell::default(),
            grants: GrantCache::default(),
            uses: RecordedUses::default(),
            quota: QuotaCache::default(),
            permit: ConnectionPermit::default(),
            principal: OnceCell::new(),
            software: OnceCell::new(),
            is_closing: Cell::new(false),
            activity: None,
        }
    }

    pub fn set_activity(&mut self, activity: Arc<Activity>) {
        self.activity = Some(activity);
    }

    /// Its entry among the broker's connections. `None` for the broker's own requests.
    #[inline]
    pub fn activity(&self) -> Option<&Activity> {
        self.activity.as_deref()
    }

    /// Anonymous until it is set.
    pub fn principal(&self) -> &Principal {
        (self.principal.get()).unwrap_or_else(|| Principal::shared_anonymous())
    }

    /// The first one counts: a connection never changes its principal.
    pub fn set_principal(&self, principal: Principal) {
        self.principal.get_or_init(|| principal);
    }

    pub fn quota_client<'a>(&'a self, client_id: Option<&'a str>) -> QuotaClient<'a> {
        QuotaClient {
            principal: self.principal(),
            client_id: client_id.unwrap_or_default(),
            cache: &self.quota,
        }
    }

    pub fn needs_login(&self) -> bool {
        self.listener.sasl.is_some() && !self.sasl.borrow().is_authenticated()
    }

    /// No further request is read.
    pub fn close_after_response(&self) {
        self.is_closing.set(true);
    }

    pub fn is_closing(&self) -> bool {
        self.is_closing.get()
    }

    /// Known once the client has said so.
    pub fn software(&self) -> Option<&Software> {
        self.software.get()
    }

    /// What it says first counts: a client does not change while it is connected.
    pub fn set_software(&self, name: &str, version: &str) {
        if let Some(activity) = &self.activity {
            activity.software_name.set(name);
            activity.software_version.set(version);
        }
        self.software.get_or_init(|| Software {
            name: name.to_owned(),
            version: version.to_owned(),
        });
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on listener {}", self.address, self.listener.name)?;
        match self.software() {
            // The client chooses both, before it has logged in.
            Some(Software { name, version }) => write!(f, " using {name:.64} {version:.64}"),
            None => Ok(()),
        }
    }
}
