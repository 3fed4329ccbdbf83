//! Applies the commands that change ACLs, SCRAM users, client quotas and the listeners of brokers.
//!
//! The leader validates each item before it proposes it (`handlers/security.rs`). Only the limits of the feature level are checked here.

use super::{Change, brokers};
use crate::command::RegisteredBroker;
use control_api::ids::BrokerId;
use control_api::image::MetadataEvent;
use control_api::message::ControlError;
use control_api::security::acl::{Acl, AclEntry, AclFilter, ResourcePattern};
use control_api::security::quota::QuotaChange;
use control_api::security::scram::UserChange;
use control_api::security::size::{PATTERN_BYTES, acl_bytes, entity_bytes, user_bytes};
use control_api::security::{Endpoint, SecurityImage};
use std::collections::{BTreeMap, BTreeSet};

/// The bytes that the security state counts against the limits. It follows from the image, so it is not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SecurityBytes {
    pub(super) acls: usize,
    pub(super) users: usize,
    pub(super) quotas: usize,
}

impl SecurityBytes {
    pub(super) fn of(security: &SecurityImage) -> Self {
        let acls = security.all_acls().map(|it| acl_bytes(it.0, it.1));
        let users = security.users.iter();
        SecurityBytes {
            acls: acls.sum::<usize>() + security.acls.len() * PATTERN_BYTES,
            users: users.map(|(name, it)| user_bytes(name, it.values())).sum(),
            quotas: security.quotas.keys().map(entity_bytes).sum(),
        }
    }
}

type EntriesByPattern = BTreeMap<ResourcePattern, BTreeSet<AclEntry>>;

/// An ACL that exists already is a success.
pub(super) fn create_acls(change: &mut Change, acls: &[Acl]) -> Vec<Result<(), ControlError>> {
    let mut new = EntriesByPattern::new();
    let create = |acl: &Acl| {
        let (security, pending) = (&change.image.security, new.get(&acl.pattern));
        if security.has_acl(acl) || pending.is_some_and(|it| it.contains(&acl.entry)) {
            return Ok(());
        }
        let is_first = pending.is_none() && !security.acls.contains_key(&acl.pattern);
        let bytes = acl_bytes(&acl.pattern, &acl.entry) + usize::from(is_first) * PATTERN_BYTES;
        let used = &mut change.security_bytes.acls;
        resize("ACLs", used, (0, bytes), change.rules.acl_bytes_max)?;
        insert(&mut new, acl);
        Ok(())
    };
    let results = acls.iter().map(create).collect();
    for (pattern, added) in new {
        let removed = BTreeSet::new();
        change.push(MetadataEvent::AclsChanged {
            pattern,
            added,
            removed,
        });
    }
    results
}

/// Matches every filter against the ACLs before the command, as Kafka does. A filter deletes all that it matches, or nothing.
pub(super) fn delete_acls(
    change: &mut Change,
    filters: &[AclFilter],
) -> Vec<Result<Vec<Acl>, ControlError>> {
    let mut budget = SearchBudget {
        visits: change.rules.acl_visits_max,
        bytes: change.rules.acl_bytes_max,
        matches: 0,
        matches_max: change.rules.acl_deletions_max,
    };
    let find = |filter: &AclFilter| budget.find(&change.image.security, filter);
    let results: Vec<_> = filters.iter().map(find).collect();
    let mut matched = EntriesByPattern::new();
    for acl in results.iter().flatten().flatten() {
        insert(&mut matched, acl);
    }
    for (pattern, removed) in matched {
        let is_all = change.image.security.acls[&pattern].len() == removed.len();
        let bytes = removed.iter().map(|entry| acl_bytes(&pattern, entry));
        change.security_bytes.acls -= bytes.sum::<usize>() + usize::from(is_all) * PATTERN_BYTES;
        let added = BTreeSet::new();
        change.push(MetadataEvent::AclsChanged {
            pattern,
            added,
            removed,
        });
    }
    results
}

/// Bounds the time and the response of one command. `visits` and `bytes` are what is left, and suffice for any single filter.
struct SearchBudget {
    visits: usize,
    bytes: usize,
    matches: usize,
    matches_max: usize,
}

impl SearchBudget {
    fn find(
        &mut self,
        security: &SecurityImage,
        filter: &AclFilter,
    ) -> Result<Vec<Acl>, ControlError> {
        let mut found = Vec::new();
        for (pattern, entries) in security.candidates(filter) {
            spend(&mut self.visits, 1)?;
            if !filter.matches_pattern(pattern) {
                continue;
            }
            for entry in filter.candidate_entries(entries) {
                spend(&mut self.visits, 1)?;
                if filter.matches_entry(entry) {
                    found.push((pattern, entry));
                }
                if self.matches + found.len() > self.matches_max {
                    return Err(ControlError::LimitReached(format!(
                        "Cannot remove more than {} acls in a single delete operation.",
                        self.matches_max
                    )));
                }
            }
        }
        let bytes = found.iter().map(|it| acl_bytes(it.0, it.1));
        spend(&mut self.bytes, bytes.sum())?;
        self.matches += found.len();
        let acls = found.into_iter().map(|(pattern, entry)| Acl {
            pattern: pattern.clone(),
            entry: entry.clone(),
        });
        Ok(acls.collect())
    }
}

fn spend(left: &mut usize, amount: usize) -> Result<(), ControlError> {
    let text = "the filters of this request cover too many ACLs; send fewer filters at a time";
    let rest = left.checked_sub(amount);
    *left = rest.ok_or_else(|| ControlError::LimitReached(text.to_owned()))?;
    Ok(())
}

pub(super) fn alter_user(change: &mut Change, wanted: &UserChange) -> Result<(), ControlError> {
    let name = wanted.name.clone();
    let current = change.image.security.users.get(&name).cloned();
    let current = current.unwrap_or_default();
    let mut credentials = current.clone();
    for (mechanism, credential) in &wanted.credentials {
        let replaced = match credential {
            Some(credential) => credentials.insert(*mechanism, credential.clone()),
            None => credentials.remove(mechanism),
        };
        if credential.is_none() && replaced.is_none() {
            return Err(ControlError::UnknownCredential);
        }
    }
    if credentials == current {
        return Ok(());
    }
    let old = user_bytes(&name, current.values());
    let new = user_bytes(&name, credentials.values());
    let used = &mut change.security_bytes.users;
    resize("users", used, (old, new), change.rules.user_bytes_max)?;
    change.push(MetadataEvent::UserChanged { name, credentials });
    Ok(())
}

pub(super) fn alter_quotas(change: &mut Change, wanted: &QuotaChange) -> Result<(), ControlError> {
    let entity = wanted.entity.clone();
    let current = change.image.security.quotas.get(&entity).cloned();
    let current = current.unwrap_or_default();
    let mut values = current.clone();
    for (key, value) in &wanted.values {
        match value {
            Some(value) => values.insert(*key, *value),
            None => values.remove(key),
        };
    }
    if values == current {
        return Ok(());
    }
    let old = usize::from(!current.is_empty()) * entity_bytes(&entity);
    let new = usize::from(!values.is_empty()) * entity_bytes(&entity);
    let used = &mut change.security_bytes.quotas;
    resize("quotas", used, (old, new), change.rules.quota_bytes_max)?;
    change.push(MetadataEvent::QuotasChanged { entity, values });
    Ok(())
}

/// Only the broker's current process may publish its listeners.
pub(super) fn set_endpoints(
    change: &mut Change,
    broker: RegisteredBroker,
    endpoints: &[Endpoint],
) -> Result<(), ControlError> {
    brokers::current(change, broker)?;
    replace_endpoints(change, broker.id, endpoints);
    Ok(())
}

/// Emits no event if nothing changes, and so none below the feature level of endpoints.
pub(super) fn replace_endpoints(change: &mut Change, broker: BrokerId, endpoints: &[Endpoint]) {
    let current = change.image.security.endpoints.get(&broker);
    if current.map_or(&[][..], Vec::as_slice) != endpoints {
        let endpoints = endpoints.to_vec();
        change.push(MetadataEvent::EndpointsChanged { broker, endpoints });
    }
}

fn insert(entries: &mut EntriesByPattern, acl: &Acl) {
    let of_pattern = entries.entry(acl.pattern.clone()).or_default();
    of_pattern.insert(acl.entry.clone());
}

/// Accounts for an item that goes from `old` to `new` bytes. Only growth can fail.
fn resize(
    what: &str,
    used: &mut usize,
    (old, new): (usize, usize),
    max: usize,
) -> Result<(), ControlError> {
    let total = *used + new - old;
    if new > old && total > max {
        return Err(ControlError::LimitReached(format!(
            "the cluster's {what} have reached their limit of {} MiB",
            max >> 20
        )));
    }
    *used = total;
    Ok(())
}
