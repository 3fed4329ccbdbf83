//! The security state in the metadata: ACLs, SCRAM users, client quotas and the listeners of brokers.
//!
//! This module has the types and their validation. Brokers enforce them, and the controller's `meta/security.rs` changes them.

pub mod acl;
pub mod quota;
pub mod scram;
pub mod size;
#[cfg(test)]
mod tests;

use crate::ids::BrokerId;
use crate::image::MetadataImage;
use crate::map::Map;
use acl::{Acl, AclEntry, AclFilter, PatternFilter, PatternType, ResourcePattern};
use process_support::printable::Printable;
use quota::{QuotaEntity, QuotaKey, QuotaValue};
use rkyv::{Archive, Deserialize, Serialize};
use scram::{ScramCredential, ScramMechanism};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;

/// The one listener of a broker that has published no endpoints.
pub const DEFAULT_LISTENER: &str = "PLAINTEXT";

/// The longest resource name, principal, host, user name or client id: the longest string of the Kafka protocol.
pub const NAME_BYTES_MAX: usize = i16::MAX as usize;

/// How many listeners a broker may have.
pub const LISTENERS_MAX: usize = 16;

/// The advertised address of one listener of a broker.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub listener: String,
    pub host: String,
    pub port: u16,
}

/// As in `advertised.listeners`.
impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (listener, host) = (Printable(&self.listener), Printable(&self.host));
        match self.host.contains(':') && !self.host.starts_with('[') {
            true => write!(f, "{listener}://[{host}]:{}", self.port),
            false => write!(f, "{listener}://{host}:{}", self.port),
        }
    }
}

/// Whether a broker may publish these.
pub fn check_endpoints(endpoints: &[Endpoint]) -> Result<(), String> {
    if endpoints.len() > LISTENERS_MAX {
        return Err(format!(
            "a broker may have {LISTENERS_MAX} listeners at most"
        ));
    }
    let mut names = BTreeSet::new();
    for endpoint in endpoints {
        let fits = |text: &str| (1..=255).contains(&text.len());
        if !fits(&endpoint.listener) || !fits(&endpoint.host) || endpoint.port == 0 {
            return Err(format!(
                "invalid advertised listener {endpoint}: the name or host is empty or too long, or the port is 0"
            ));
        }
        if !names.insert(&endpoint.listener) {
            return Err(format!("two listeners have the name of {endpoint}"));
        }
    }
    Ok(())
}

/// What an operator's command learns of the security state. It holds no salt and no key.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct SecuritySummary {
    pub acl_count: u64,
    pub quota_entity_count: u64,
    pub users: Vec<UserSummary>,
    pub endpoints: BTreeMap<BrokerId, Vec<Endpoint>>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct UserSummary {
    pub name: String,
    /// Of each credential.
    pub iterations: Vec<(ScramMechanism, u32)>,
}

/// No map holds an empty value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SecurityImage {
    pub acls: Map<ResourcePattern, BTreeSet<AclEntry>>,
    pub users: Map<String, BTreeMap<ScramMechanism, ScramCredential>>,
    pub quotas: Map<QuotaEntity, BTreeMap<QuotaKey, QuotaValue>>,
    pub endpoints: BTreeMap<BrokerId, Vec<Endpoint>>,
}

impl SecurityImage {
    /// Every ACL, in order.
    pub fn all_acls(&self) -> impl Iterator<Item = (&ResourcePattern, &AclEntry)> {
        let resources = self.acls.iter();
        resources.flat_map(|(pattern, entries)| entries.iter().map(move |entry| (pattern, entry)))
    }

    pub fn has_acl(&self, acl: &Acl) -> bool {
        let entries = self.acls.get(&acl.pattern);
        entries.is_some_and(|entries| entries.contains(&acl.entry))
    }

    /// The ACLs that a filter matches, in order.
    pub fn matching_acls<'a>(
        &'a self,
        filter: &'a AclFilter,
    ) -> impl Iterator<Item = (&'a ResourcePattern, &'a AclEntry)> {
        let patterns = self.candidates(filter);
        let patterns = patterns.filter(move |(pattern, _)| filter.matches_pattern(pattern));
        patterns.flat_map(move |(pattern, entries)| {
            let entries = filter.candidate_entries(entries);
            let entries = entries.filter(move |entry| filter.matches_entry(entry));
            entries.map(move |entry| (pattern, entry))
        })
    }

    /// The patterns that can match a filter, with their entries. A filter that names one pattern costs one lookup; any other visits all.
    pub fn candidates(
        &self,
        filter: &AclFilter,
    ) -> impl Iterator<Item = (&ResourcePattern, &BTreeSet<AclEntry>)> + use<'_> {
        let pattern_types: &[PatternType] = match filter.pattern {
            PatternFilter::Only(PatternType::Literal) => &[PatternType::Literal],
            PatternFilter::Only(PatternType::Prefixed) => &[PatternType::Prefixed],
            PatternFilter::Any | PatternFilter::Match => &PatternType::VALUES,
        };
        let ranges: Vec<_> = match (filter.resource_type, &filter.name) {
            (Some(resource_type), Some(name)) if filter.pattern != PatternFilter::Match => {
                let exact = pattern_types.iter().map(|&pattern_type| {
                    let bound = Bound::Included(ResourcePattern {
                        resource_type,
                        pattern_type,
                        name: name.clone(),
                    });
                    (bound.clone(), bound)
                });
                exact.collect()
            }
            _ => vec![(Bound::Unbounded, Bound::Unbounded)],
        };
        let ranges = ranges.into_iter();
        ranges.flat_map(move |range| self.acls.range::<ResourcePattern, _>(range))
    }

    pub fn summary(&self) -> SecuritySummary {
        let users = self.users.iter().map(|(name, credentials)| UserSummary {
            name: name.clone(),
            iterations: (credentials.iter().map(|(id, it)| (*id, it.iterations))).collect(),
        });
        SecuritySummary {
            acl_count: self.acls.values().map(|it| it.len() as u64).sum(),
            quota_entity_count: self.quotas.len() as u64,
            users: users.collect(),
            endpoints: self.endpoints.clone(),
        }
    }

    /// Changes the entries of one pattern. An entry that is in both sets is removed.
    pub(crate) fn change_acls(
        &mut self,
        pattern: &ResourcePattern,
        added: &BTreeSet<AclEntry>,
        removed: &BTreeSet<AclEntry>,
    ) {
        if !self.acls.contains_key(pattern) {
            self.acls.insert(pattern.clone(), BTreeSet::new());
        }
        let Some(entries) = self.acls.get_mut(pattern) else {
            return;
        };
        entries.extend(added.iter().cloned());
        for entry in removed {
            entries.remove(entry);
        }
        if entries.is_empty() {
            self.acls.remove(pattern);
        }
    }
}

impl MetadataImage {
    /// The host and port that a broker advertises on a listener.
    pub fn endpoint(&self, broker: BrokerId, listener: &str) -> Option<(&str, u16)> {
        if let Some(endpoints) = self.security.endpoints.get(&broker) {
            let endpoint = endpoints.iter().find(|it| it.listener == listener)?;
            return Some((&endpoint.host, endpoint.port));
        }
        let record = self.brokers.get(&broker)?;
        (listener == DEFAULT_LISTENER).then_some((record.host.as_str(), record.port))
    }

    /// All listeners of a registered broker.
    pub fn endpoints(&self, broker: BrokerId) -> Vec<Endpoint> {
        if let Some(endpoints) = self.security.endpoints.get(&broker) {
            return endpoints.clone();
        }
        let default = self.brokers.get(&broker).map(|record| Endpoint {
            listener: DEFAULT_LISTENER.to_owned(),
            host: record.host.clone(),
            port: record.port,
        });
        default.into_iter().collect()
    }
}

fn check_length(what: &str, text: &str) -> Result<(), String> {
    match text.len() <= NAME_BYTES_MAX {
        true => Ok(()),
        false => Err(format!("The {what} is longer than {NAME_BYTES_MAX} bytes")),
    }
}
