//! The flags of `millrace acl`, which are those of `kafka-acls`. They either spell out ACLs or filter existing ones.

use crate::output;
use crate::values::parse_principal;
use anyhow::{Result, anyhow, bail, ensure};
use clap::{Args, ValueEnum};
use control_api::security::acl::{
    Acl, AclEntry, AclFilter, CLUSTER_NAME, Operation, PatternFilter, PatternType, Permission,
    ResourcePattern, ResourceType, WILDCARD, WILDCARD_PRINCIPAL,
};
use process_support::printable::Printable;
use std::collections::BTreeSet;
use std::net::IpAddr;

#[derive(Args)]
pub(super) struct Selection {
    /// A principal to allow, such as User:alice or just alice; `*` is everyone. Repeatable
    #[arg(long, value_name = "PRINCIPAL", value_parser = parse_principal)]
    allow_principal: Vec<String>,
    /// A principal to deny; repeatable
    #[arg(long, value_name = "PRINCIPAL", value_parser = parse_principal)]
    deny_principal: Vec<String>,
    /// In a filter, a principal that is allowed or denied; repeatable
    #[arg(long, value_parser = parse_principal)]
    principal: Vec<String>,
    /// An IP address or CIDR range for --allow-principal; repeatable [default: every host]
    #[arg(long, value_name = "HOST", requires = "allow_principal", value_parser = parse_host)]
    allow_host: Vec<String>,
    /// An IP address or CIDR range for --deny-principal; repeatable [default: every host]
    #[arg(long, value_name = "HOST", requires = "deny_principal", value_parser = parse_host)]
    deny_host: Vec<String>,
    /// Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs, ClusterAction, IdempotentWrite or All; several
    /// are separated by commas
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["producer", "consumer"])]
    operation: Vec<Operation>,
    /// Write, Describe and Create on the topics, and Write and Describe on the transactional ids
    #[arg(long, requires = "topic")]
    producer: bool,
    /// With --producer, also IdempotentWrite on the cluster. Write on a topic already permits idempotence
    #[arg(long, requires = "producer")]
    idempotent: bool,
    /// Read and Describe on the topics, and Read on the groups
    #[arg(long, requires_all = ["topic", "group"])]
    consumer: bool,
    /// A topic; `*` is every topic. Repeatable
    #[arg(long)]
    topic: Vec<String>,
    /// A consumer group; `*` is every group. Repeatable
    #[arg(long)]
    group: Vec<String>,
    /// A transactional id; repeatable
    #[arg(long, value_name = "ID")]
    transactional_id: Vec<String>,
    /// The cluster
    #[arg(long)]
    cluster: bool,
    /// How resource names are read. A filter also takes `any`, and `match` for every ACL that applies to the name [default: literal,
    /// or any in a filter]
    #[arg(long, alias = "pattern-type", value_name = "TYPE", ignore_case = true)]
    resource_pattern_type: Option<Pattern>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Pattern {
    Literal,
    Prefixed,
    Any,
    Match,
}

/// Brokers compare a single address as text, with IPv6 in full: an ACL for `::1` would never apply.
fn parse_host(text: &str) -> Result<String, &'static str> {
    let address = text.split_once('/').map_or(text, |(address, _)| address);
    match address.parse::<IpAddr>().map(|it| it.to_canonical()) {
        Err(_) if text == WILDCARD => Ok(text.to_owned()),
        Err(_) => Err("not an IP address or a CIDR range; brokers do not resolve names"),
        Ok(_) if address != text => Ok(text.to_owned()),
        Ok(IpAddr::V4(address)) => Ok(address.to_string()),
        Ok(IpAddr::V6(address)) => Ok(address.segments().map(|it| format!("{it:x}")).join(":")),
    }
}

impl Selection {
    /// The ACLs that the flags spell out.
    pub(super) fn acls(&self) -> Result<Vec<Acl>> {
        let pattern_type = match self.resource_pattern_type {
            None | Some(Pattern::Literal) => PatternType::Literal,
            Some(Pattern::Prefixed) => PatternType::Prefixed,
            Some(Pattern::Any | Pattern::Match) => bail!("an ACL's pattern is literal or prefixed"),
        };
        let grantees = self.grantees()?;
        let resources = self.resources();
        ensure!(
            !resources.is_empty(),
            "name a resource with --topic, --group, --transactional-id or --cluster"
        );
        let mut acls = BTreeSet::new();
        for (resource_type, name) in resources {
            let pattern = ResourcePattern {
                resource_type,
                pattern_type: match resource_type {
                    ResourceType::Cluster => PatternType::Literal,
                    _ => pattern_type,
                },
                name: name.to_owned(),
            };
            let operations = self.operations(resource_type);
            ensure!(
                !operations.is_empty(),
                "no operation is given for {resource_type} {name}: use --operation, --producer or --consumer"
            );
            for operation in operations {
                ensure!(
                    applies(operation, resource_type),
                    "{operation} is not an operation on a {resource_type}"
                );
                for &(permission, principal, host) in &grantees {
                    let entry = AclEntry {
                        principal: principal.to_owned(),
                        host: host.to_owned(),
                        operation,
                        permission,
                    };
                    let pattern = pattern.clone();
                    let acl = Acl { pattern, entry };
                    acl.validate().map_err(|why| anyhow!(why))?;
                    acls.insert(acl);
                }
            }
        }
        Ok(acls.into_iter().collect())
    }

    /// A `*` is a wildcard only as a whole literal name, so a deny for `pii-*` would protect nothing. No topic can have one in its
    /// name; groups and users can, so those get a warning.
    pub(super) fn check_wildcards(&self) -> Result<()> {
        let is_prefixed = matches!(self.resource_pattern_type, Some(Pattern::Prefixed));
        let advice = "write `*` alone for all names, or a prefix without `*` and --resource-pattern-type prefixed";
        for (resource_type, name) in self.resources() {
            if !name.contains(WILDCARD) || (name == WILDCARD && !is_prefixed) {
                continue;
            }
            let text = format!("the `*` in `{}` is no wildcard: {advice}", Printable(name));
            ensure!(resource_type != ResourceType::Topic, text);
            output::warn(format!("millrace: {text}"));
        }
        for principal in self.allow_principal.iter().chain(&self.deny_principal) {
            if principal.contains(WILDCARD) && principal != WILDCARD_PRINCIPAL {
                output::warn(format!(
                    "millrace: the `*` in `{}` is no wildcard: an ACL names one user, or all as `*`",
                    Printable(principal)
                ));
            }
        }
        Ok(())
    }

    /// Whether a filter names a principal or a resource.
    pub(super) fn is_narrow(&self) -> bool {
        self.names_principals() || !self.resources().is_empty()
    }

    pub(super) fn matches(&self, acl: &Acl) -> bool {
        let Acl { pattern, entry } = acl;
        let filter = |resource: Option<(ResourceType, &str)>| AclFilter {
            resource_type: resource.map(|it| it.0),
            name: resource.map(|it| it.1.to_owned()),
            pattern: match self.resource_pattern_type {
                Some(Pattern::Literal) => PatternFilter::Only(PatternType::Literal),
                Some(Pattern::Prefixed) => PatternFilter::Only(PatternType::Prefixed),
                Some(Pattern::Match) => PatternFilter::Match,
                None | Some(Pattern::Any) => PatternFilter::Any,
            },
            ..Default::default()
        };
        let resources = self.resources();
        let has_resource = match resources.is_empty() {
            true => filter(None).matches(acl),
            false => resources.iter().any(|it| filter(Some(*it)).matches(acl)),
        };
        let (principals, hosts) = self.side(entry.permission);
        let has_principal = !self.names_principals()
            || self.principal.contains(&entry.principal)
            || (principals.contains(&entry.principal)
                && (hosts.is_empty() || hosts.contains(&entry.host)));
        let operations = self.operations(pattern.resource_type);
        let any_operation = self.operation.is_empty() && !self.producer && !self.consumer;
        has_resource && has_principal && (any_operation || operations.contains(&entry.operation))
    }

    fn names_principals(&self) -> bool {
        let lists = [&self.principal, &self.allow_principal, &self.deny_principal];
        lists.iter().any(|list| !list.is_empty())
    }

    /// The principals and the hosts that are given for a permission.
    fn side(&self, permission: Permission) -> (&[String], &[String]) {
        match permission {
            Permission::Allow => (&self.allow_principal, &self.allow_host),
            Permission::Deny => (&self.deny_principal, &self.deny_host),
        }
    }

    /// Each combination of a principal and a host.
    fn grantees(&self) -> Result<Vec<(Permission, &str, &str)>> {
        ensure!(
            self.principal.is_empty() && self.names_principals(),
            "name the principals with --allow-principal or --deny-principal"
        );
        let mut grantees = Vec::new();
        for permission in Permission::VALUES {
            let (principals, hosts) = self.side(permission);
            let every_host = hosts.is_empty().then_some(WILDCARD);
            for host in hosts.iter().map(String::as_str).chain(every_host) {
                grantees.extend(principals.iter().map(|it| (permission, it.as_str(), host)));
            }
        }
        Ok(grantees)
    }

    fn resources(&self) -> Vec<(ResourceType, &str)> {
        let mut resources = Vec::new();
        for (resource_type, names) in [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
        ] {
            resources.extend(names.iter().map(|name| (resource_type, name.as_str())));
        }
        if self.cluster || self.idempotent {
            resources.push((ResourceType::Cluster, CLUSTER_NAME));
        }
        resources
    }

    fn operations(&self, resource_type: ResourceType) -> Vec<Operation> {
        use Operation::{Create, Describe, IdempotentWrite, Read, Write};
        use ResourceType::{Cluster, Group, Topic, TransactionalId};
        let shorthands: [(bool, ResourceType, &[Operation]); 5] = [
            (self.producer, Topic, &[Write, Describe, Create]),
            (self.producer, TransactionalId, &[Write, Describe]),
            (self.idempotent, Cluster, &[IdempotentWrite]),
            (self.consumer, Topic, &[Read, Describe]),
            (self.consumer, Group, &[Read]),
        ];
        let shorthands = shorthands.into_iter();
        let given = shorthands.filter(|(is_given, on, _)| *is_given && *on == resource_type);
        let operations = given.flat_map(|it| it.2).chain(&self.operation);
        operations.copied().collect()
    }
}

/// Whether a broker ever checks the operation on such a resource.
fn applies(operation: Operation, resource_type: ResourceType) -> bool {
    use ResourceType::{Cluster, Group, Topic, TransactionalId, User};
    let types: &[ResourceType] = match operation {
        Operation::All | Operation::Describe => return true,
        Operation::Read | Operation::Delete => &[Topic, Group],
        Operation::Write => &[Topic, TransactionalId],
        Operation::Create | Operation::Alter => &[Topic, Cluster],
        Operation::DescribeConfigs | Operation::AlterConfigs => &[Topic, Group, Cluster],
        Operation::ClusterAction | Operation::IdempotentWrite => &[Cluster],
        Operation::TwoPhaseCommit => &[TransactionalId],
        Operation::CreateTokens | Operation::DescribeTokens => &[User],
    };
    types.contains(&resource_type)
}
