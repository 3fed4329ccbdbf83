//! Sends each leader its part of a pass, and checks that the uploads have reached this store.

use std::collections::BTreeMap;

use control_api::ids::BrokerId;
use futures::future::join_all;

use super::cut;
use crate::io::Io;
use crate::log::remote::format::Kind;
use crate::messages::backup::catalog::{BackupNames, Entry};
use crate::messages::backup::{BackupRequest, Copied, CopyRequest, CopyTask, Obstacle};
use crate::shard::task_state::TieringContext;

/// For a pass with its last uploads.
pub(super) const COPY_MS_MAX: u64 = 900_000;
/// Keeps a request and its response within a frame.
const CALL_BYTES_MAX: usize = 4 << 20;

pub(super) async fn run<I: Io>(
    context: &TieringContext<I>,
    tasks: BTreeMap<BrokerId, Vec<CopyTask>>,
    sequence: u64,
    interval_ms: u64,
) -> Vec<Copied> {
    let passes = tasks.into_iter().map(async |(broker, mut tasks)| {
        let mut copied = Vec::new();
        while !tasks.is_empty() {
            let request = CopyRequest {
                sequence,
                interval_ms,
                tasks: take_call(&mut tasks),
            };
            copied.extend(call(context, broker, request).await);
        }
        copied
    });
    join_all(passes).await.into_iter().flatten().collect()
}

async fn call<I: Io>(
    context: &TieringContext<I>,
    broker: BrokerId,
    request: CopyRequest,
) -> Vec<Copied> {
    let deadline = context.io.now().after_ms(COPY_MS_MAX);
    let message = BackupRequest::Copy(request.clone());
    let copied = match cut::ask(context, broker, &message, deadline).await {
        Ok(response) => response.copied,
        Err(error) => {
            tracing::debug!(%error, "a broker has not copied its records");
            return Vec::new();
        }
    };
    if broker == context.broker {
        return copied;
    }
    // A broker with other settings may have uploaded to a copy of the store, claims included.
    let names = context.with_image(|image| BackupNames::new(&image.cluster_id));
    let tasks = request.tasks.iter();
    let before = BTreeMap::from_iter(tasks.map(|it| (it.sample.partition, &it.entry)));
    let uploaded = |it: &Copied| new_object(&names, before.get(&it.partition)?, it);
    let Some(name) = copied.iter().find_map(uploaded) else {
        return copied;
    };
    let store = &context.partitions.remote.store;
    let Err(error) = store.get(name, Some(0..1), |_| anyhow::Ok(())).await else {
        return copied;
    };
    let text =
        format!("cannot find the uploads of broker {broker}, which may use another store: {error}");
    let refused = |task: &CopyTask| task.unchanged(Some(Obstacle::Store(text.clone())));
    request.tasks.iter().map(refused).collect()
}

/// One of the objects that the pass has added to a partition's entry.
fn new_object(names: &BackupNames, before: &Entry, copied: &Copied) -> Option<String> {
    copied.entry.copies().find_map(|copy| {
        let piece = copy.pieces.last();
        let piece = piece.filter(|it| before.copies().all(|old| !old.pieces.contains(it)));
        let manifest = copy.base.map(|it| it.manifest.id);
        let is_known = (before.copies()).any(|old| old.base.map(|it| it.manifest.id) == manifest);
        let base = copy
            .base
            .filter(|it| !is_known && it.manifest.id.sequence > 0);
        let manifest = base.map(|it| {
            let directory = names.base(&it, copied.partition.1);
            directory.object(it.manifest.id, Kind::Manifest)
        });
        piece.map(|it| names.shared(it.object)).or(manifest)
    })
}

/// Removes as many tasks as one call holds, and at least one.
fn take_call(tasks: &mut Vec<CopyTask>) -> Vec<CopyTask> {
    let mut bytes = 0;
    let fitting = tasks.iter().rev().take_while(|task| {
        let pieces = task.entry.copies().map(|it| size_of_val(&it.pieces[..]));
        bytes += size_of::<CopyTask>() + size_of_val(&task.sample.open[..]) + pieces.sum::<usize>();
        bytes <= CALL_BYTES_MAX
    });
    let count = fitting.count().max(1);
    tasks.split_off(tasks.len().saturating_sub(count))
}
