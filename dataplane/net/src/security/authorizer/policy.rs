//! Evaluates ACLs. A lookup visits only the patterns that cover the resource, and in those only the entries of the principal and of `User:*`.

use super::hosts;
use crate::task::pace::Pace;
use control_api::map::Map;
use control_api::security::acl::{
    AclEntry, Operation, PatternType, Permission, ResourcePattern, ResourceType, WILDCARD,
    WILDCARD_PRINCIPAL,
};
use std::collections::BTreeSet;
use std::net::IpAddr;

pub type Acls = Map<ResourcePattern, BTreeSet<AclEntry>>;

#[derive(Clone, Copy, Debug)]
pub struct Requester<'a> {
    /// With its type, as in `User:alice`.
    pub principal: &'a str,
    pub address: IpAddr,
}

/// What one requester may do on one resource. Each operation is the bit of its protocol number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    allowed: u16,
    /// By an ACL, as opposed to the lack of one.
    denied: u16,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Policy {
    pub(super) super_users: BTreeSet<String>,
    pub(super) allows_if_no_acl: bool,
}

impl Grants {
    pub const ALL: Grants = Grants {
        allowed: u16::MAX,
        denied: 0,
    };

    #[inline]
    pub fn allows(self, operation: Operation) -> bool {
        self.allowed & !self.denied & bit(operation) != 0
    }

    /// Whether a DENY entry applies.
    pub fn denies_explicitly(self, operation: Operation) -> bool {
        self.denied & bit(operation) != 0
    }
}

impl Policy {
    pub(super) fn grants(
        &self,
        acls: &Acls,
        requester: Requester<'_>,
        resource_type: ResourceType,
        name: &str,
    ) -> Grants {
        if self.super_users.contains(requester.principal) {
            return Grants::ALL;
        }
        let mut search = Search::new(acls, requester, resource_type);
        search.add_literal(WILDCARD);
        search.add_literal(name);
        search.add_prefixes(name);
        match self.allows_if_no_acl && !search.has_acl {
            true => Grants::ALL,
            false => search.grants,
        }
    }

    /// Kafka's `authorizeByResourceType`: some pattern allows Write, and no DENY covers all of that pattern.
    pub(super) async fn may_write_any_topic(&self, acls: &Acls, requester: Requester<'_>) -> bool {
        // Kafka probes this name, which settles super users, wildcards and allow.everyone.if.no.acl.found.
        let probe = self.grants(acls, requester, ResourceType::Topic, "hardcode");
        if probe.allows(Operation::Write) {
            return true;
        }
        let mut pace = Pace::default();
        let mut search = Search::new(acls, requester, ResourceType::Topic);
        for (pattern, entries) in acls.iter() {
            pace.step().await;
            if pattern.resource_type != ResourceType::Topic {
                continue;
            }
            search.grants = Grants::default();
            search.add(entries);
            if !search.grants.allows(Operation::Write) {
                continue;
            }
            search.add_literal(WILDCARD);
            search.add_prefixes(&pattern.name);
            if search.grants.allows(Operation::Write) {
                return true;
            }
        }
        false
    }
}

/// Sums up the entries that apply to one requester.
struct Search<'a> {
    acls: &'a Acls,
    address: IpAddr,
    resource_type: ResourceType,
    /// The lowest possible entries of the principal and of `User:*`.
    first_entries: [AclEntry; 2],
    grants: Grants,
    /// Whether any ACL covers the resource, whichever principal it names.
    has_acl: bool,
}

impl<'a> Search<'a> {
    fn new(acls: &'a Acls, requester: Requester<'_>, resource_type: ResourceType) -> Self {
        let first_entry = |principal: &str| AclEntry {
            principal: principal.to_owned(),
            host: String::new(),
            operation: Operation::All,
            permission: Permission::Deny,
        };
        Search {
            acls,
            address: requester.address.to_canonical(),
            resource_type,
            first_entries: [requester.principal, WILDCARD_PRINCIPAL].map(first_entry),
            grants: Grants::default(),
            has_acl: false,
        }
    }

    fn pattern(&self, pattern_type: PatternType, name: &str) -> ResourcePattern {
        ResourcePattern {
            resource_type: self.resource_type,
            pattern_type,
            name: name.to_owned(),
        }
    }

    fn add_literal(&mut self, name: &str) {
        let acls = self.acls;
        if let Some(entries) = acls.get(&self.pattern(PatternType::Literal, name)) {
            self.add(entries);
        }
    }

    /// Adds every prefixed pattern that `name` starts with. The greatest pattern up to the key either is a prefix of it, or shows that no
    /// prefix is longer than what the two have in common, so each step shortens the key.
    fn add_prefixes(&mut self, name: &str) {
        let acls = self.acls;
        let mut key = self.pattern(PatternType::Prefixed, name);
        while !key.name.is_empty() {
            let mut up_to_key = acls.range::<ResourcePattern, _>(..=key.clone());
            let Some((pattern, entries)) = up_to_key.next_back() else {
                return;
            };
            if pattern.resource_type != key.resource_type
                || pattern.pattern_type != key.pattern_type
            {
                return;
            }
            let common = common_prefix_bytes(&pattern.name, &key.name);
            key.name.truncate(common);
            if common == pattern.name.len() {
                self.add(entries);
                key.name.pop();
            }
        }
    }

    fn add(&mut self, entries: &BTreeSet<AclEntry>) {
        self.has_acl = true;
        for first in &self.first_entries {
            let own = entries.range::<AclEntry, _>(first..);
            for entry in own.take_while(|entry| entry.principal == first.principal) {
                if !hosts::matches(&entry.host, self.address) {
                    continue;
                }
                match entry.permission {
                    Permission::Allow => self.grants.allowed |= implied_bits(entry.operation),
                    Permission::Deny => self.grants.denied |= named_bits(entry.operation),
                }
            }
        }
    }
}

#[inline]
fn bit(operation: Operation) -> u16 {
    1 << operation.code()
}

fn named_bits(operation: Operation) -> u16 {
    match operation == Operation::All {
        true => u16::MAX,
        false => bit(operation),
    }
}

/// An ALLOW entry also allows what its operation implies. A DENY entry implies nothing.
fn implied_bits(operation: Operation) -> u16 {
    let implied = match operation {
        Operation::Read | Operation::Write | Operation::Delete | Operation::Alter => {
            bit(Operation::Describe)
        }
        Operation::AlterConfigs => bit(Operation::DescribeConfigs),
        Operation::All
        | Operation::Create
        | Operation::Describe
        | Operation::ClusterAction
        | Operation::DescribeConfigs
        | Operation::IdempotentWrite
        | Operation::CreateTokens
        | Operation::DescribeTokens
        | Operation::TwoPhaseCommit => 0,
    };
    named_bits(operation) | implied
}

/// Ends at a character boundary.
fn common_prefix_bytes(one: &str, other: &str) -> usize {
    let pairs = one.chars().zip(other.chars());
    let common = pairs.take_while(|(one, other)| one == other);
    common.map(|(character, _)| character.len_utf8()).sum()
}
