//! Finds the catalog that a new coordinator continues.

use std::cmp::Reverse;

use super::lost::{is_lost, read_patiently};
use super::retained;
use crate::io::Io;
use crate::io::objects::StoreError;
use crate::log::remote::snapshot::{SnapshotId, StoredImage, parse_sequence, snapshots_directory};
use crate::messages::backup::catalog::Catalog;
use crate::shard::task_state::TieringContext;

/// That of the snapshot which the newest claim names. If that is lost, or the claims were deleted,
/// an earlier snapshot still leads to the copies that no log has.
pub(super) async fn read_catalog<I: Io>(
    context: &TieringContext<I>,
    newest: Option<SnapshotId>,
) -> Result<Catalog, StoreError> {
    let cluster = context.with_image(|image| image.cluster_id.clone());
    if let Some(snapshot) = newest {
        match read(context, snapshot.part_name(&cluster, 0)).await {
            Err(error) if is_lost(&error) => {
                tracing::error!(%error, "the newest snapshot is lost; a running backup copies every partition again");
            }
            loaded => return loaded,
        }
    }
    let directory = snapshots_directory(&cluster);
    let mut names = context
        .partitions
        .remote
        .store
        .list(directory.clone())
        .await?;
    names.retain(|it| it.ends_with(".0"));
    names.sort_by_key(|it| Reverse(parse_sequence(it)));
    for name in names {
        match read(context, format!("{directory}/{name}")).await {
            Ok(catalog) => {
                let is_paused = parse_sequence(&name) > Some(catalog.cut.sequence);
                return Ok(retained::salvage(catalog, is_paused));
            }
            Err(error) if is_lost(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Catalog::default())
}

async fn read<I: Io>(context: &TieringContext<I>, name: String) -> Result<Catalog, StoreError> {
    let store = &context.partitions.remote.store;
    let load = || {
        store.get(name.clone(), None, |bytes| {
            match StoredImage::decode(&bytes)?.backup {
                Some(parts) => Catalog::decode(&parts.catalog),
                None => Ok(Catalog::default()),
            }
        })
    };
    read_patiently(&context.io, load).await
}
