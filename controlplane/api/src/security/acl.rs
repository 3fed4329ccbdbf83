//! Access control lists, and the filters by which DescribeAcls and DeleteAcls select them (KIP-140, KIP-290).

use super::check_length;
use process_support::printable::Printable;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The name of the one resource of type `Cluster`.
pub const CLUSTER_NAME: &str = "kafka-cluster";
/// As a literal resource name or a host, it matches all.
pub const WILDCARD: &str = "*";
/// Matches every principal.
pub const WILDCARD_PRINCIPAL: &str = "User:*";

/// An enum with Kafka's protocol numbers and names. Archives hold a variant's position, so new variants go last.
macro_rules! kafka_enum {
    ($type:ident, $what:literal, $count:literal, { $($variant:ident = $code:literal $name:literal,)+ }) => {
        #[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[rkyv(derive(PartialEq, Eq, PartialOrd, Ord))]
        pub enum $type {
            $($variant,)+
        }

        impl $type {
            pub const VALUES: [$type; $count] = [$($type::$variant,)+];

            /// The number in the Kafka protocol.
            pub const fn code(self) -> i8 {
                match self {
                    $($type::$variant => $code,)+
                }
            }

            pub const fn from_code(code: i8) -> Option<Self> {
                match code {
                    $($code => Some($type::$variant),)+
                    _ => None,
                }
            }

            /// As Kafka's tools print it.
            pub const fn name(self) -> &'static str {
                match self {
                    $($type::$variant => $name,)+
                }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.name())
            }
        }

        /// Ignores case, dashes and underscores.
        impl FromStr for $type {
            type Err = String;

            fn from_str(text: &str) -> Result<Self, String> {
                let found = Self::VALUES.into_iter().find(|it| is_same_name(it.name(), text));
                found.ok_or_else(|| {
                    let names = Self::VALUES.map(Self::name).join(", ");
                    format!("unknown {} `{}`; expected one of {names}", $what, Printable(text))
                })
            }
        }
    };
}

kafka_enum!(ResourceType, "resource type", 6, {
    Topic = 2 "TOPIC",
    Group = 3 "GROUP",
    Cluster = 4 "CLUSTER",
    TransactionalId = 5 "TRANSACTIONAL_ID",
    DelegationToken = 6 "DELEGATION_TOKEN",
    User = 7 "USER",
});

kafka_enum!(PatternType, "pattern type", 2, {
    Literal = 3 "LITERAL",
    Prefixed = 4 "PREFIXED",
});

kafka_enum!(Operation, "operation", 14, {
    All = 2 "ALL",
    Read = 3 "READ",
    Write = 4 "WRITE",
    Create = 5 "CREATE",
    Delete = 6 "DELETE",
    Alter = 7 "ALTER",
    Describe = 8 "DESCRIBE",
    ClusterAction = 9 "CLUSTER_ACTION",
    DescribeConfigs = 10 "DESCRIBE_CONFIGS",
    AlterConfigs = 11 "ALTER_CONFIGS",
    IdempotentWrite = 12 "IDEMPOTENT_WRITE",
    CreateTokens = 13 "CREATE_TOKENS",
    DescribeTokens = 14 "DESCRIBE_TOKENS",
    TwoPhaseCommit = 15 "TWO_PHASE_COMMIT",
});

kafka_enum!(Permission, "permission", 2, {
    Deny = 2 "DENY",
    Allow = 3 "ALLOW",
});

fn is_same_name(name: &str, text: &str) -> bool {
    let letters = |text: &str| text.replace(['-', '_'], "");
    letters(name).eq_ignore_ascii_case(&letters(text))
}

/// Ordered by resource type, then pattern type, then name.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[rkyv(derive(PartialEq, Eq, PartialOrd, Ord))]
pub struct ResourcePattern {
    pub resource_type: ResourceType,
    pub pattern_type: PatternType,
    pub name: String,
}

impl ResourcePattern {
    /// Whether the pattern applies to a resource of its type with this name.
    pub fn covers(&self, name: &str) -> bool {
        match self.pattern_type {
            PatternType::Literal => self.name == name || self.name == WILDCARD,
            PatternType::Prefixed => name.starts_with(&self.name),
        }
    }
}

/// Every pattern that applies to the topic.
pub fn topic_patterns(topic: &str) -> impl Iterator<Item = ResourcePattern> {
    let literals = [topic, WILDCARD].map(|name| (PatternType::Literal, name));
    let prefixes =
        (1..=topic.len()).filter_map(|end| Some((PatternType::Prefixed, topic.get(..end)?)));
    let patterns = literals.into_iter().chain(prefixes);
    patterns.map(|(pattern_type, name)| ResourcePattern {
        resource_type: ResourceType::Topic,
        pattern_type,
        name: name.to_owned(),
    })
}

/// Ordered by principal first.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[rkyv(derive(PartialEq, Eq, PartialOrd, Ord))]
pub struct AclEntry {
    /// With its type, as in `User:alice`.
    pub principal: String,
    pub host: String,
    pub operation: Operation,
    pub permission: Permission,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    pub pattern: ResourcePattern,
    pub entry: AclEntry,
}

impl Acl {
    /// Whether it may be created. Kafka answers each of these errors with INVALID_REQUEST.
    pub fn validate(&self) -> Result<(), String> {
        let Acl { pattern, entry } = self;
        if pattern.resource_type == ResourceType::Cluster && pattern.name != CLUSTER_NAME {
            return Err(format!(
                "The only valid name for the CLUSTER resource is {CLUSTER_NAME}"
            ));
        }
        if pattern.name.is_empty() {
            return Err("Invalid empty resource name".to_owned());
        }
        check_length("resource name", &pattern.name)?;
        check_length("principal", &entry.principal)?;
        check_length("host", &entry.host)?;
        if !entry.principal.contains(':') {
            return Err(format!(
                "Could not parse principal from `{}` (no colon is present separating the principal type from the principal name)",
                Printable(&entry.principal)
            ));
        }
        check_host(&entry.host)
    }
}

/// Only a network in CIDR notation is parsed. Kafka stores any other text as it is.
fn check_host(host: &str) -> Result<(), String> {
    if host.is_empty() {
        return Err("Host pattern cannot be null or empty".to_owned());
    }
    let Some((address, bits)) = host.split_once('/') else {
        return Ok(());
    };
    let is_number = bits.bytes().all(|byte| byte.is_ascii_digit());
    match (address.parse::<IpAddr>(), bits.parse::<u8>()) {
        (Ok(IpAddr::V4(_)), Ok(0..=32)) | (Ok(IpAddr::V6(_)), Ok(0..=128)) if is_number => Ok(()),
        _ => Err(format!(
            "Invalid CIDR notation '{}': expected an IP address and a prefix length",
            Printable(host)
        )),
    }
}

/// On one line, with names escaped.
impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Acl { pattern, entry } = self;
        write!(
            f,
            "{} {} from {} {} on {}:{}:{}",
            entry.permission,
            Printable(&entry.principal),
            Printable(&entry.host),
            entry.operation,
            pattern.resource_type,
            pattern.pattern_type,
            Printable(&pattern.name)
        )
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// Patterns of any type whose name is the filter's.
    #[default]
    Any,
    /// Patterns that apply to a resource with the filter's name: the literal one, the wildcard, and its prefixes.
    Match,
    Only(PatternType),
}

impl PatternFilter {
    /// The number in the Kafka protocol.
    pub const fn code(self) -> i8 {
        match self {
            PatternFilter::Any => 1,
            PatternFilter::Match => 2,
            PatternFilter::Only(pattern_type) => pattern_type.code(),
        }
    }

    pub fn from_code(code: i8) -> Option<Self> {
        match code {
            1 => Some(PatternFilter::Any),
            2 => Some(PatternFilter::Match),
            _ => PatternType::from_code(code).map(PatternFilter::Only),
        }
    }
}

/// `None` matches everything, and so does the default filter.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct AclFilter {
    pub resource_type: Option<ResourceType>,
    pub name: Option<String>,
    pub pattern: PatternFilter,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Option<Operation>,
    pub permission: Option<Permission>,
}

impl AclFilter {
    pub fn matches(&self, acl: &Acl) -> bool {
        self.matches_pattern(&acl.pattern) && self.matches_entry(&acl.entry)
    }

    pub fn matches_pattern(&self, pattern: &ResourcePattern) -> bool {
        let name = self.name.as_deref();
        let has_name = || name.is_none_or(|name| name == pattern.name);
        let has_type = (self.resource_type).is_none_or(|it| it == pattern.resource_type);
        has_type
            && match self.pattern {
                PatternFilter::Any => has_name(),
                PatternFilter::Match => name.is_none_or(|name| pattern.covers(name)),
                PatternFilter::Only(wanted) => wanted == pattern.pattern_type && has_name(),
            }
    }

    /// The entries that can match: those of the filter's principal, or all.
    pub fn candidate_entries<'a>(
        &'a self,
        entries: &'a BTreeSet<AclEntry>,
    ) -> impl Iterator<Item = &'a AclEntry> {
        let first = AclEntry {
            principal: self.principal.clone().unwrap_or_default(),
            host: String::new(),
            operation: Operation::VALUES[0],
            permission: Permission::VALUES[0],
        };
        let principal = self.principal.as_ref();
        let entries = entries.range(first..);
        entries.take_while(move |entry| principal.is_none_or(|it| *it == entry.principal))
    }

    /// Wildcards and `Operation::All` in the entry are compared as they stand.
    pub fn matches_entry(&self, entry: &AclEntry) -> bool {
        (self.principal.as_ref()).is_none_or(|it| *it == entry.principal)
            && self.host.as_ref().is_none_or(|it| *it == entry.host)
            && self.operation.is_none_or(|it| it == entry.operation)
            && self.permission.is_none_or(|it| it == entry.permission)
    }
}
