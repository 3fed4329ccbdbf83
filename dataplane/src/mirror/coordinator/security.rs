//! Copies the source's ACLs and quotas, until the first topic is promoted. From then on this cluster's own are in force.

use crate::io::Io;
use crate::mirror::source::Source;
use anyhow::{Context, Result};
use control_api::calls::{AlterQuotas, CreateAcls, DeleteAcls};
use control_api::mirror::MirrorChange;
use control_api::security::acl::{Acl, AclFilter, PatternFilter};
use kafka_client::Client;
use kafka_client::error::code_of;
use siphasher::sip::SipHasher13;
use std::collections::BTreeSet;
use std::hash::Hasher;
use wire::ErrorCode;

const CHANGES_PER_CALL_MAX: usize = 500;

fn is_before_promotion<I: Io>(source: &Source<I>) -> bool {
    source.with_record(|it| it.promoted.is_empty()) == Some(true)
}

/// An ACL is noted as the mirror's before it is created, and forgotten after it is deleted, so a failover leaves none behind.
pub(super) async fn copy_acls<I: Io>(source: &Source<I>, client: &mut Client) -> Result<()> {
    if !source.definition.copies_acls || !is_before_promotion(source) {
        return Ok(());
    }
    let wanted = match client.acls().await {
        Err(error) if code_of(&error) == Some(ErrorCode::SecurityDisabled) => BTreeSet::new(),
        acls => acls?,
    };
    let (image, peers) = (source.shard.image(), &source.shard.peers);
    let missing = Vec::from_iter(
        wanted
            .iter()
            .filter(|it| !image.security.has_acl(it))
            .cloned(),
    );
    for acls in missing.chunks(CHANGES_PER_CALL_MAX) {
        source
            .change(MirrorChange::NoteAcls {
                added: acls.iter().map(hash_of).collect(),
                removed: Vec::new(),
            })
            .await?;
        for (acl, result) in acls
            .iter()
            .zip(peers.call_controller_batch(CreateAcls(acls.to_vec())).await)
        {
            result.with_context(|| acl.to_string())?;
        }
    }
    let Some(mirror) = image.mirrors.by_name.get(&source.name) else {
        return Ok(());
    };
    let local = image.security.all_acls().map(|(pattern, entry)| Acl {
        pattern: pattern.clone(),
        entry: entry.clone(),
    });
    let stale = Vec::from_iter(
        local.filter(|it| !wanted.contains(it) && mirror.copied_acls.contains(&hash_of(it))),
    );
    for acls in stale.chunks(CHANGES_PER_CALL_MAX) {
        for result in peers
            .call_controller_batch(DeleteAcls(acls.iter().map(filter_of).collect()))
            .await
        {
            result?;
        }
        source
            .change(MirrorChange::NoteAcls {
                added: Vec::new(),
                removed: acls.iter().map(hash_of).collect(),
            })
            .await?;
    }
    Ok(())
}

/// Sets the source's quotas, and removes none.
pub(super) async fn copy_quotas<I: Io>(source: &Source<I>, client: &mut Client) -> Result<()> {
    if !source.definition.copies_quotas || !is_before_promotion(source) {
        return Ok(());
    }
    let (mut changes, image) = (client.quotas().await?, source.shard.image());
    changes.retain(|change| {
        let local = image.security.quotas.get(&change.entity);
        change
            .values
            .iter()
            .any(|(key, value)| local.and_then(|it| it.get(key)) != value.as_ref())
    });
    for changes in changes.chunks(CHANGES_PER_CALL_MAX) {
        let call = AlterQuotas {
            changes: changes.to_vec(),
            validate_only: false,
        };
        for (change, result) in changes
            .iter()
            .zip(source.shard.peers.call_controller_batch(call).await)
        {
            result.with_context(|| change.entity.to_string())?;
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
