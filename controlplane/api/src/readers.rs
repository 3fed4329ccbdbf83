//! Compares who may read two topics, so that old records never meet weaker ACLs.
//!
//! The comparison errs on the safe side: it takes two different hosts or networks to overlap, but
//! never one of them to contain the other.

use crate::ids::TopicId;
use crate::image::MetadataImage;
use crate::security::acl::{
    AclEntry, Operation, Permission, WILDCARD, WILDCARD_PRINCIPAL, topic_patterns,
};
use process_support::printable::Printable;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeSet;

/// Kafka's name of the brokers' setting.
pub const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";
/// For the grants that are stored with a deleted topic. It keeps all of them below 16 MB.
const STORED_BYTES_MAX: usize = 16_000;
/// The most pairs of a grant and a denial that are compared. `apply` runs the comparison.
const COMPARISONS_MAX: usize = 100_000;

/// A principal and a host, either of which may be a wildcard.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[rkyv(derive(PartialEq, Eq, PartialOrd, Ord))]
pub struct Reader {
    pub principal: String,
    pub host: String,
}

/// What the ACLs say about reading one topic.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Readers {
    /// Whether any ACL applies to the topic, for whatever operation.
    pub has_acls: bool,
    pub allowed: BTreeSet<Reader>,
    pub denied: BTreeSet<Reader>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReaderPolicy {
    /// The operator accepts that more clients can read the records than before.
    pub allows_new_readers: bool,
    /// The brokers' `allow.everyone.if.no.acl.found`.
    pub is_open_without_acls: bool,
}

impl Reader {
    fn new(principal: &str, host: &str) -> Reader {
        Reader {
            principal: principal.to_owned(),
            host: host.to_owned(),
        }
    }

    fn is_covered_by(&self, all: &BTreeSet<Reader>) -> bool {
        let has_principal = |principal: &str| {
            let mut hosts = [self.host.as_str(), WILDCARD].into_iter();
            hosts.any(|host| all.contains(&Reader::new(principal, host)))
        };
        has_principal(&self.principal) || has_principal(WILDCARD_PRINCIPAL)
    }

    /// A reader that includes every client that is both.
    fn overlap(&self, denied: &Reader) -> Option<Reader> {
        let principal = if self.principal == WILDCARD_PRINCIPAL {
            &denied.principal
        } else if [self.principal.as_str(), WILDCARD_PRINCIPAL].contains(&&*denied.principal) {
            &self.principal
        } else {
            return None;
        };
        let is_any_host = denied.host == WILDCARD;
        let host = if is_any_host {
            &self.host
        } else {
            &denied.host
        };
        Some(Reader::new(principal, host))
    }
}

impl Readers {
    pub fn of_name(image: &MetadataImage, name: &str) -> Readers {
        let mut readers = Readers::default();
        let entries = topic_patterns(name).filter_map(|it| image.security.acls.get(&it));
        entries
            .flat_map(|it| it.iter())
            .for_each(|it| readers.add(it));
        readers
    }

    /// Those at its deletion, for a deleted topic. `None` if nothing is left of it.
    pub fn of_topic(image: &MetadataImage, topic: TopicId) -> Option<Readers> {
        if let Some(deletion) = image.deleted_topics.deletion(topic) {
            return Some(deletion.readers.clone());
        }
        let live = image.topics.get(&topic).map(|it| it.name.as_str());
        let name = live.or_else(|| image.deleted_name(topic))?;
        Some(Readers::of_name(image, name))
    }

    fn add(&mut self, entry: &AclEntry) {
        self.has_acls = true;
        if matches!(entry.operation, Operation::Read | Operation::All) {
            let reader = Reader::new(&entry.principal, &entry.host);
            match entry.permission {
                Permission::Allow => self.allowed.insert(reader),
                Permission::Deny => self.denied.insert(reader),
            };
        }
    }

    /// If they are too many to store, nobody counts as a reader.
    pub fn bounded(self) -> Readers {
        let all = self.allowed.iter().chain(&self.denied);
        let bytes: usize = all.map(|it| 16 + it.principal.len() + it.host.len()).sum();
        if bytes <= STORED_BYTES_MAX {
            return self;
        }
        Readers {
            has_acls: true,
            ..Readers::default()
        }
    }

    fn under(mut self, policy: ReaderPolicy) -> Readers {
        if policy.is_open_without_acls && !self.has_acls {
            (self.allowed).insert(Reader::new(WILDCARD_PRINCIPAL, WILDCARD));
        }
        self
    }

    /// One that may read here, and may have been denied in `before`.
    fn find_new(&self, before: &Readers) -> Option<Reader> {
        let lifted = Vec::from_iter(before.denied.difference(&self.denied));
        let is_comparable = lifted.len().saturating_mul(self.allowed.len()) <= COMPARISONS_MAX;
        let is_effective = |it: &Reader| !it.is_covered_by(&self.denied);
        let mut allowed = self.allowed.iter().filter(|it| is_effective(it));
        allowed.find_map(|reader| {
            if !is_comparable || !reader.is_covered_by(&before.allowed) {
                return Some(reader.clone());
            }
            let mut overlaps = lifted.iter().filter_map(|it| reader.overlap(it));
            overlaps.find(is_effective)
        })
    }
}

impl ReaderPolicy {
    /// Fails with the reason if the records of `source` would get a new reader under this name.
    pub fn check(self, image: &MetadataImage, source: TopicId, name: &str) -> Result<(), String> {
        let before = Readers::of_topic(image, source).ok_or("its source has been erased")?;
        let after = Readers::of_name(image, name);
        let found = after.under(self).find_new(&before.under(self));
        found.filter(|_| !self.allows_new_readers).map_or(Ok(()), |it| {
            Err(format!(
                "{} may read topic {name}, but could not read these records. Deny that, choose another name, or have an administrator add --allow-new-readers",
                Printable(&it.principal)
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is `+` or `-`, a user, and optionally `@` and a host.
    fn readers(words: &str) -> Readers {
        let mut readers = Readers::default();
        for word in words.split_whitespace() {
            let (user, host) = word[1..].split_once('@').unwrap_or((&word[1..], WILDCARD));
            let is_allowed = word.starts_with('+');
            readers.add(&AclEntry {
                principal: format!("User:{user}"),
                host: host.to_owned(),
                operation: Operation::Read,
                permission: if is_allowed {
                    Permission::Allow
                } else {
                    Permission::Deny
                },
            });
        }
        readers
    }

    #[test]
    fn a_new_grant_or_a_lifted_denial_gives_a_new_reader() {
        for (before, after, expected) in [
            ("+alice", "+alice", None),
            ("+alice +bob", "+bob", None),
            ("+*", "+bob", None),
            ("+alice", "+alice@10.0.0.1", None),
            ("+alice", "+bob -bob", None),
            ("+* -etl", "+* -etl", None),
            ("+* -etl", "+bob", None),
            ("+* -etl@10.0.0.1", "+* -etl", None),
            ("+alice", "+bob", Some("User:bob")),
            ("", "+bob", Some("User:bob")),
            ("+alice", "+*", Some("User:*")),
            ("+alice@10.0.0.1", "+alice", Some("User:alice")),
            ("+etl -etl", "+etl", Some("User:etl")),
            ("+* -etl", "+*", Some("User:etl")),
            ("+* -etl", "+* -etl@10.0.0.1", Some("User:etl")),
            ("+bob -*@10.0.0.1", "+bob", Some("User:bob")),
        ] {
            let found = readers(after).find_new(&readers(before));
            let found = found.as_ref().map(|it| it.principal.as_str());
            assert_eq!(found, expected, "{before} to {after}");
        }
    }

    #[test]
    fn a_name_without_acls_is_weaker_if_the_brokers_leave_it_open() {
        let open = ReaderPolicy {
            is_open_without_acls: true,
            ..ReaderPolicy::default()
        };
        let is_weaker = |before: &str, after: &str, policy| {
            let before = readers(before).under(policy);
            readers(after).under(policy).find_new(&before).is_some()
        };
        assert!(is_weaker("+alice", "", open));
        assert!(!is_weaker("+alice", "", ReaderPolicy::default()));
        assert!(!is_weaker("", "+bob", open));
    }
}
