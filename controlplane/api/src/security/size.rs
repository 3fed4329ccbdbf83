//! The bytes that each piece of security state counts against the cluster's limits: no fewer than it adds to a stored image.
//!
//! Applying a command depends on these numbers, so they change only with a feature level.

use super::acl::{AclEntry, ResourcePattern};
use super::quota::QuotaEntity;
use super::scram::ScramCredential;

/// For each pattern that has ACLs.
pub const PATTERN_BYTES: usize = 96;

/// Includes the pattern's name, which a list of ACLs repeats.
pub fn acl_bytes(pattern: &ResourcePattern, entry: &AclEntry) -> usize {
    32 + pattern.name.len() + entry.principal.len() + entry.host.len()
}

/// Zero for a user without credentials.
pub fn user_bytes<'a>(name: &str, credentials: impl Iterator<Item = &'a ScramCredential>) -> usize {
    let bytes = credentials.map(|it| it.salt.len() + it.stored_key.len() + it.server_key.len());
    let bytes = bytes.reduce(|sum, more| sum + more);
    bytes.map_or(0, |bytes| 192 + name.len() + bytes)
}

/// For each entity that has quotas, however many.
pub fn entity_bytes(entity: &QuotaEntity) -> usize {
    let names = entity.parts().filter_map(|(_, name)| name.as_str());
    96 + names.map(str::len).sum::<usize>()
}
