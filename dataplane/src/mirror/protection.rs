//! Finds the topics that the source protects and that anybody could read here. A mirror copies no
//! record of those, unless the operator has told it to leave the ACLs behind.

use super::source::Source;
use crate::io::Io;
use crate::security::authorizer::Authorizer;
use anyhow::{Context, Result};
use control_api::readers::ALLOW_EVERYONE;
use control_api::security::acl::{
    Acl, AclEntry, Operation, Permission, ResourcePattern, topic_patterns,
};
use kafka_client::Client;
use kafka_client::configs::Resource;
use kafka_client::error::code_of;
use std::collections::BTreeSet;

const PLACEHOLDER_PRINCIPAL: &str = "User:millrace-mirror-placeholder";
const OPT_OUT: &str = "use --no-acls (`mirror alter --acls false`) to let everyone read them";

pub(super) enum Exposure {
    /// The source has an authorizer, and this broker has none.
    Everything,
    /// This broker allows everyone where no ACL applies, and none applies to these. Usually empty.
    Topics(BTreeSet<String>),
}

impl Exposure {
    pub(super) fn includes(&self, topic: &str) -> bool {
        match self {
            Exposure::Everything => true,
            Exposure::Topics(topics) => topics.contains(topic),
        }
    }

    pub(super) fn problem(&self) -> Option<String> {
        match self {
            Exposure::Everything => Some(format!(
                "the source has an authorizer and this cluster has none, so anybody could read the \
                 copies; turn on the authorizer here, or {OPT_OUT}"
            )),
            Exposure::Topics(topics) => Some(format!(
                "the records of {} protected topics, such as {}, are not copied, because no ACL \
                 applies to them here and {ALLOW_EVERYONE} is true; create ACLs for them, or {OPT_OUT}",
                topics.len(),
                topics.first()?
            )),
        }
    }
}

/// False if no topic can be exposed, whatever the source does.
pub(super) fn is_at_risk<I: Io>(source: &Source<I>) -> bool {
    let authorizer = source.shard.security.authorizer.as_ref();
    let is_open = authorizer.is_none_or(|it| it.only_audits() || it.allows_without_acls());
    source.definition.copies_acls && is_open
}

pub(super) async fn find_exposure<I: Io>(
    source: &Source<I>,
    client: &mut Client,
    topics: &[&str],
) -> Result<Exposure> {
    let nothing = Exposure::Topics(BTreeSet::new());
    if !is_at_risk(source) {
        return Ok(nothing);
    }
    let has_authorizer = client.has_authorizer().await;
    if !has_authorizer.context("cannot find out whether the source has an authorizer")? {
        return Ok(nothing);
    }
    if source.shard.security.authorizer.is_none() || source.shard.security.only_audits() {
        return Ok(Exposure::Everything);
    }
    let image = source.shard.image();
    let mut open_here = topics.to_vec();
    open_here
        .retain(|topic| !topic_patterns(topic).any(|it| image.security.acls.contains_key(&it)));
    if !open_here.is_empty() && allows_everyone(source, client).await? {
        match client.acls().await {
            Ok(acls) => {
                let patterns = BTreeSet::from_iter(acls.into_iter().map(|it| it.pattern));
                open_here.retain(|topic| topic_patterns(topic).any(|it| patterns.contains(&it)));
            }
            // Without the permission to list them, any topic may have one.
            Err(error) if code_of(&error).is_some() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Exposure::Topics(
        open_here.into_iter().map(str::to_owned).collect(),
    ))
}

/// ACLs that grant nothing, for copied patterns that have lost their last ACL at the source. Without
/// them, revoking the last access there would open the copies to everyone here.
pub(super) async fn placeholders<I: Io>(
    source: &Source<I>,
    client: &mut Client,
    emptied: BTreeSet<ResourcePattern>,
) -> Result<Vec<Acl>> {
    let authorizer = source.shard.security.authorizer.as_ref();
    if emptied.is_empty()
        || !authorizer.is_some_and(Authorizer::allows_without_acls)
        || allows_everyone(source, client).await?
    {
        return Ok(Vec::new());
    }
    let placeholder = |pattern| Acl {
        pattern,
        entry: AclEntry {
            principal: PLACEHOLDER_PRINCIPAL.to_owned(),
            host: "*".to_owned(),
            operation: Operation::Read,
            permission: Permission::Deny,
        },
    };
    Ok(emptied.into_iter().map(placeholder).collect())
}

/// Whether a topic without ACLs is open at the source. If the mirror has no identity there, anybody
/// can read what it can.
async fn allows_everyone<I: Io>(source: &Source<I>, client: &mut Client) -> Result<bool> {
    let settings = source.load_settings().await?;
    if !settings.has_login() && settings.tls_config().is_none() {
        return Ok(true);
    }
    let broker = client.metadata(Some(&[])).await?.brokers.into_keys().next();
    match client.configs(Resource::Broker(broker)).await {
        Ok(configs) => {
            let mut configs = configs.iter();
            Ok(configs.any(|it| it.name == ALLOW_EVERYONE && it.value.as_deref() == Some("true")))
        }
        Err(error) if code_of(&error).is_some() => Ok(false),
        Err(error) => Err(error),
    }
}
