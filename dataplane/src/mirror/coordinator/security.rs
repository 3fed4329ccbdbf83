//! Copies the source's ACLs and quotas, as far as [`Ownership`] allows, and notes the differences.

use crate::io::Io;
use crate::mirror::permissions::Ownership;
use crate::mirror::protection;
use crate::mirror::source::Source;
use anyhow::Result;
use control_api::calls::{AlterQuotas, CreateAcls, DeleteAcls};
use control_api::image::MetadataImage;
use control_api::message::ControlError;
use control_api::mirror::MirrorChange;
use control_api::security::acl::{Acl, AclFilter, PatternFilter, ResourceType};
use kafka_client::Client;
use kafka_client::error::code_of;
use siphasher::sip::SipHasher13;
use std::collections::BTreeSet;
use std::hash::Hasher;
use wire::ErrorCode;

const CHANGES_PER_CALL_MAX: usize = 500;

/// What the last copy of configs, ACLs and quotas has left to report.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) problems: Vec<String>,
    /// They block nothing.
    pub(super) notes: Vec<String>,
    /// Clients of these topics would meet other configs or permissions than at the source.
    pub(super) blocked_topics: BTreeSet<String>,
    pub(super) blocks_all: bool,
}

pub(super) async fn copy_acls<I: Io>(
    source: &Source<I>,
    client: &mut Client,
    image: &MetadataImage,
    ownership: &Ownership<'_>,
    findings: &mut Findings,
) -> Result<()> {
    let mirror = image.mirrors.by_name.get(&source.name);
    let Some(mirror) = mirror.filter(|_| source.definition.copies_acls && !ownership.is_finished())
    else {
        return Ok(());
    };
    // One ACL would stop every broker that has no authorizer. The mirror reports that it has none.
    if source.shard.security.refuses_acls() {
        return Ok(());
    }
    let at_source = match client.acls().await {
        Err(error) if code_of(&error) == Some(ErrorCode::SecurityDisabled) => None,
        acls => Some(acls?),
    };
    let has_authorizer = at_source.is_some();
    let at_source = at_source.unwrap_or_default();
    let mut wanted = BTreeSet::new();
    for acl in &at_source {
        if ownership.owns(&acl.pattern) || image.security.has_acl(acl) {
            wanted.insert(acl.clone());
        } else if ownership.concerns_copies(&acl.pattern) {
            let for_copies = ownership.split(acl);
            if for_copies.is_empty() {
                findings.notes.push(format!(
                    "an ACL of the source is not copied, because this cluster is in service: {acl}"
                ));
            }
            wanted.extend(for_copies);
        }
    }
    let mut stale = Vec::new();
    for (pattern, entry) in image.security.all_acls() {
        let acl = Acl {
            pattern: pattern.clone(),
            entry: entry.clone(),
        };
        let is_copied = mirror.copied_acls.contains(&hash_of(&acl));
        let is_handed_over = has_authorizer && ownership.is_of_reversed_topic(pattern);
        if wanted.contains(&acl) || !(is_copied || is_handed_over) {
            continue;
        }
        if ownership.owns(pattern) {
            stale.push(acl);
        } else if ownership.concerns_copies(pattern) {
            findings.notes.push(format!(
                "an ACL that the source has deleted stays, because it is in use here: {acl}"
            ));
        }
    }
    let mut emptied = BTreeSet::from_iter(stale.iter().map(|it| it.pattern.clone()));
    emptied.retain(|it| it.resource_type == ResourceType::Topic);
    for acl in &wanted {
        emptied.remove(&acl.pattern);
    }
    wanted.extend(protection::placeholders(source, client, emptied).await?);
    stale.retain(|it| !wanted.contains(it));
    let missing = Vec::from_iter(wanted.into_iter().filter(|it| !image.security.has_acl(it)));
    create_acls(source, &missing, ownership, findings).await?;
    delete_acls(source, &stale).await
}

/// An ACL is noted as the mirror's before it is created, so a failover leaves none behind.
async fn create_acls<I: Io>(
    source: &Source<I>,
    acls: &[Acl],
    ownership: &Ownership<'_>,
    findings: &mut Findings,
) -> Result<()> {
    for acls in acls.chunks(CHANGES_PER_CALL_MAX) {
        let note = MirrorChange::NoteAcls {
            added: acls.iter().map(hash_of).collect(),
            removed: Vec::new(),
        };
        source.change(note).await?;
        let results = source
            .shard
            .peers
            .call_controller_batch(CreateAcls(acls.to_vec()))
            .await;
        for (acl, result) in acls.iter().zip(results) {
            let Err(error) = result else { continue };
            findings
                .problems
                .push(format!("cannot copy an ACL: {acl}: {error}"));
            findings
                .blocked_topics
                .extend(ownership.split(acl).into_iter().map(|it| it.pattern.name));
            findings.blocks_all |= !matches!(error, ControlError::InvalidRequest(_));
        }
    }
    Ok(())
}

async fn delete_acls<I: Io>(source: &Source<I>, acls: &[Acl]) -> Result<()> {
    for acls in acls.chunks(CHANGES_PER_CALL_MAX) {
        let call = DeleteAcls(acls.iter().map(filter_of).collect());
        for result in source.shard.peers.call_controller_batch(call).await {
            result?;
        }
        let note = MirrorChange::NoteAcls {
            added: Vec::new(),
            removed: acls.iter().map(hash_of).collect(),
        };
        source.change(note).await?;
    }
    Ok(())
}

/// Sets the source's quotas, and removes none.
pub(super) async fn copy_quotas<I: Io>(
    source: &Source<I>,
    client: &mut Client,
    image: &MetadataImage,
    ownership: &Ownership<'_>,
    findings: &mut Findings,
) -> Result<()> {
    if !source.definition.copies_quotas || ownership.is_finished() {
        return Ok(());
    }
    let mut changes = client.quotas().await?;
    changes.retain(|change| {
        let local = image.security.quotas.get(&change.entity);
        change
            .values
            .iter()
            .any(|(key, value)| local.and_then(|it| it.get(key)) != value.as_ref())
    });
    if ownership.is_in_service {
        let entities = changes.iter().map(|it| &it.entity);
        findings
            .notes
            .extend(entities.map(|it| format!("the quotas of {it} differ from the source's")));
        return Ok(());
    }
    for changes in changes.chunks(CHANGES_PER_CALL_MAX) {
        let call = AlterQuotas {
            changes: changes.to_vec(),
            validate_only: false,
        };
        let results = source.shard.peers.call_controller_batch(call).await;
        for (change, result) in changes.iter().zip(results) {
            let problem = |error| format!("cannot copy the quotas of {}: {error}", change.entity);
            findings.problems.extend(result.err().map(problem));
        }
    }
    Ok(())
}

/// These hashes are stored, so the function must never change.
fn hash_of(Acl { pattern, entry }: &Acl) -> u64 {
    let mut hasher = SipHasher13::new();
    let codes = [
        pattern.resource_type.code(),
        pattern.pattern_type.code(),
        entry.operation.code(),
        entry.permission.code(),
    ];
    hasher.write(&codes.map(i8::unsigned_abs));
    for text in [&pattern.name, &entry.principal, &entry.host] {
        hasher.write(text.as_bytes());
        // UTF-8 never has this byte.
        hasher.write(&[0xff]);
    }
    hasher.finish()
}

fn filter_of(Acl { pattern, entry }: &Acl) -> AclFilter {
    AclFilter {
        resource_type: Some(pattern.resource_type),
        name: Some(pattern.name.clone()),
        pattern: PatternFilter::Only(pattern.pattern_type),
        principal: Some(entry.principal.clone()),
        host: Some(entry.host.clone()),
        operation: Some(entry.operation),
        permission: Some(entry.permission),
    }
}
