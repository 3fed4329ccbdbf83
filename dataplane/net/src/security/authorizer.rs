//! Decides what a principal may do, by the rules of Kafka's `StandardAuthorizer`.
//!
//! The ACLs are part of the metadata, so callers pass them in. Handlers ask through `request::access`.

mod audit;
mod cache;
mod hosts;
mod policy;

pub use self::audit::Denial;
pub use self::cache::GrantCache;
pub use self::policy::{Acls, Grants, Requester};

use self::audit::AuditLog;
use self::cache::WriterCache;
use self::policy::Policy;
use crate::io::Instant;
use crate::metrics::authorization::AuthorizationMetrics;
use anyhow::{bail, ensure};
use clap::Args;
use clap::builder::BoolishValueParser;
use control_api::security::acl::{Operation, ResourceType};
use process_support::printable::Printable;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// The class name that Kafka's configuration uses.
pub const STANDARD_AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const NO_AUTHORIZER: &str = "none";

// A doc comment here would become the help text of the command.
#[derive(Args, Clone, Debug, Default)]
pub struct AuthorizerSettings {
    /// Enforce ACLs: `standard`, or the class name of Kafka's StandardAuthorizer. `none` ignores them [default: every client may do
    /// everything, and the broker stops if the cluster has ACLs]
    #[arg(long, global = true, env = "MILLRACE_AUTHORIZER_CLASS_NAME")]
    #[arg(value_name = "NAME")]
    pub authorizer_class_name: Option<String>,
    /// Principals that may do everything, separated by semicolons, as in `User:admin;User:backup`
    #[arg(long, global = true, env = "MILLRACE_SUPER_USERS")]
    #[arg(value_name = "PRINCIPALS")]
    pub super_users: Option<String>,
    /// Allow every client to use a resource that no ACL applies to [default: false]
    #[arg(long, global = true, env = "MILLRACE_ALLOW_EVERYONE_IF_NO_ACL_FOUND")]
    #[arg(value_name = "BOOL", value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub allow_everyone_if_no_acl_found: Option<bool>,
    /// Allow every request, and only log those that the ACLs deny [default: false]
    #[arg(long, global = true, env = "MILLRACE_AUTHORIZER_AUDIT_ONLY")]
    #[arg(value_name = "BOOL", value_parser = BoolishValueParser::new())]
    pub authorizer_audit_only: Option<bool>,
}

impl AuthorizerSettings {
    /// Whether the operator has asked for no authorizer, which an empty value does not.
    pub fn ignores_acls(&self) -> bool {
        self.authorizer_class_name.as_deref().map(str::trim) == Some(NO_AUTHORIZER)
    }
}

/// One for the whole broker.
pub struct Authorizer {
    policy: Arc<Policy>,
    writers: WriterCache,
    audit: AuditLog,
    only_audits: bool,
}

/// A client's right to see topics, in a form that a group coordinator can keep and apply to later metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicViewer {
    policy: Arc<Policy>,
    principal: String,
    address: IpAddr,
}

impl Authorizer {
    /// `None` if the settings name no authorizer.
    pub fn load(settings: &AuthorizerSettings) -> anyhow::Result<Option<Authorizer>> {
        let super_users = super_users(settings.super_users.as_deref().unwrap_or_default())?;
        let class_name = settings.authorizer_class_name.as_deref();
        let only_audits = settings.authorizer_audit_only.unwrap_or(false);
        match class_name.unwrap_or_default().trim() {
            "" | NO_AUTHORIZER if only_audits => {
                bail!("--authorizer-audit-only needs --authorizer-class-name standard")
            }
            "" | NO_AUTHORIZER => return Ok(None),
            "standard" | STANDARD_AUTHORIZER => {}
            other => bail!(
                "--authorizer-class-name: unknown authorizer `{}`; use `standard` or {STANDARD_AUTHORIZER}, or `{NO_AUTHORIZER}` to ignore ACLs",
                Printable(other)
            ),
        }
        Ok(Some(Authorizer {
            policy: Arc::new(Policy {
                super_users,
                allows_if_no_acl: settings.allow_everyone_if_no_acl_found.unwrap_or(false),
            }),
            writers: WriterCache::default(),
            audit: AuditLog::default(),
            only_audits,
        }))
    }

    /// Whether its callers must allow what it denies.
    pub fn allows_without_acls(&self) -> bool {
        self.policy.allows_if_no_acl
    }

    pub fn only_audits(&self) -> bool {
        self.only_audits
    }

    /// All operations that the requester may do on one resource.
    pub fn grants(
        &self,
        acls: &Acls,
        requester: Requester<'_>,
        resource_type: ResourceType,
        name: &str,
    ) -> Grants {
        self.policy.grants(acls, requester, resource_type, name)
    }

    /// Whether there is a topic name that the requester may write to. That takes a scan of the topic ACLs, which yields, and whose result
    /// is kept until the ACLs change.
    pub async fn may_write_any_topic(&self, acls: &Acls, requester: Requester<'_>) -> bool {
        if let Some(known) = self.writers.get(acls, requester) {
            return known;
        }
        let may_write = self.policy.may_write_any_topic(acls, requester).await;
        self.writers.insert(acls, requester, may_write);
        may_write
    }

    pub fn viewer(&self, requester: Requester<'_>) -> TopicViewer {
        TopicViewer {
            policy: self.policy.clone(),
            principal: requester.principal.to_owned(),
            address: requester.address,
        }
    }

    /// Counts and logs a denial. `connection` is the cache of the client's connection.
    pub fn audit(
        &self,
        denial: &Denial<'_>,
        connection: &GrantCache,
        now: Instant,
        metrics: &AuthorizationMetrics,
    ) {
        (self.audit).record(
            denial,
            !self.only_audits,
            &connection.audit_window,
            now,
            metrics,
        );
    }
}

impl TopicViewer {
    pub fn principal(&self) -> &str {
        &self.principal
    }

    pub fn may_describe(&self, acls: &Acls, topic: &str) -> bool {
        let requester = Requester {
            principal: &self.principal,
            address: self.address,
        };
        let grants = (self.policy).grants(acls, requester, ResourceType::Topic, topic);
        grants.allows(Operation::Describe)
    }
}

fn super_users(list: &str) -> anyhow::Result<BTreeSet<String>> {
    let principals = list.split(';').map(str::trim).filter(|it| !it.is_empty());
    let principals = principals.map(|principal| {
        ensure!(
            principal.contains(':'),
            "--super-users: `{}` has no type; write it as User:NAME",
            Printable(principal)
        );
        Ok(principal.to_owned())
    });
    principals.collect()
}

#[cfg(test)]
mod tests;
