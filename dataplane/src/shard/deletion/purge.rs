//! Erases what this broker has of purged topics, and records when nothing is left. See
//! `docs/internals/deleted-topics.md`.
//!
//! ```text
//! each shard:  its directories go --> no directory is left --> it wipes its journal and its memory
//! shard 0:     all have wiped --> the strays go --> DATA/purged/<topic id>-<index>
//! ```

use super::purge_progress::Purges;
use crate::io::{Io, OpenMode};
use crate::log::ignore_missing;
use crate::log::replay::TOPICS;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::storage::held::Fate;
use crate::shard::storage::strays::{self, Found};
use crate::shard::storage::{closed_files, lifecycle};
use control_api::erased::ErasedTopic;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// It has an empty file for each purge that this broker has carried out.
const MARKERS: &str = "purged";
/// The pause after a failure.
const RETRY_MS: u64 = 10_000;

/// Whether the topic is purged, and no file of this broker has its records.
pub(crate) async fn is_finished<I: Io>(
    io: &I,
    data: &Path,
    image: &MetadataImage,
    topic: TopicId,
) -> bool {
    let Some(erased) = image.erased_topics.get(&topic) else {
        return false;
    };
    let marker = data.join(MARKERS).join(marker_name(topic, erased));
    io.open(&marker, OpenMode::ReadCached).await.is_ok()
}

fn marker_name(topic: TopicId, erased: &ErasedTopic) -> String {
    format!("{topic}-{}", erased.index)
}

/// Starts a review, unless one is running or every purge is finished.
pub(in crate::shard) fn start_review<I: Io>(shard: &Rc<Shard<I>>) {
    let state = &shard.reviews.purges;
    let is_settled = shard.with_image(|image| {
        state.settled.borrow().ptr_eq(&image.erased_topics)
            || image.purged_topics().next().is_none()
    });
    if is_settled || !shard.metadata.is_complete() || state.is_running.replace(true) {
        return;
    }
    let erased = shard.with_image(|image| image.erased_topics.clone());
    let shard = shard.clone();
    shard.io.clone().spawn(async move {
        let state = &shard.reviews.purges;
        match Box::pin(review(&shard)).await {
            Ok(true) => drop(state.settled.replace(erased)),
            Ok(false) => {}
            Err(error) => {
                if let Some(suppressed) = state.failure_lines.allow(shard.io.now()) {
                    tracing::error!(%error, suppressed, "cannot erase a purged topic's files; retrying");
                }
                shard.io.sleep_until(shard.io.now().after_ms(RETRY_MS)).await;
            }
        }
        state.is_running.set(false);
    });
}

/// Returns whether every purge is finished.
async fn review<I: Io>(shard: &Rc<Shard<I>>) -> io::Result<bool> {
    let pending = find_pending(shard).await?;
    let wiped = &shard.placement.wiped;
    if shard.id.0 == 0 {
        wiped.keep_only(&pending);
    }
    if pending.is_empty() {
        return Ok(true);
    }
    erase_directories(shard, &pending).await?;
    let mut due = pending.clone();
    for (topic, _) in directories(&shard.io, &shard.data.join(TOPICS), &pending).await? {
        due.remove(&topic);
    }
    due.retain(|topic, marker| !holds(shard, *topic) && !wiped.shards(marker).contains(&shard.id));
    if !due.is_empty() {
        shard.log_shared.wipe(&shard.io).await;
        due.into_values()
            .for_each(|marker| wiped.add(marker, shard.id));
    }
    // Another shard may have marked this one's buffers, if they share a pool.
    shard.log_shared.wipe_stale_buffers(&shard.io).await;
    let mut finished = pending;
    finished.retain(|_, marker| wiped.shards(marker).len() == shard.reached.len());
    // A restore of the controllers knows only the purges that a stored image has.
    let image = shard.image();
    let is_stored = |it: &ErasedTopic| it.index <= shard.metadata.stored_index();
    finished.retain(|topic, _| image.erased_topics.get(topic).is_some_and(is_stored));
    if shard.id.0 == 0 && !finished.is_empty() {
        finish(shard, &finished).await?;
    }
    Ok(false)
}

/// The purges without a marker. Shard 0 removes the markers of those that the metadata lacks.
async fn find_pending<I: Io>(shard: &Shard<I>) -> io::Result<Purges> {
    let directory = shard.data.join(MARKERS);
    let mut markers = BTreeSet::from_iter(list(&shard.io, &directory).await?);
    let mut pending = shard.with_image(|image| {
        Purges::from_iter(
            image
                .purged_topics()
                .map(|(topic, it)| (topic, marker_name(topic, it))),
        )
    });
    pending.retain(|_, marker| !markers.remove(marker));
    for outdated in markers.iter().filter(|_| shard.id.0 == 0) {
        ignore_missing(shard.io.remove_file(&directory.join(outdated)).await)?;
    }
    Ok(pending)
}

fn holds<I: Io>(shard: &Shard<I>, topic: TopicId) -> bool {
    let [first, last] = [0, i32::MAX].map(|partition| PartitionKey { topic, partition });
    shard.held.borrow().range(first..=last).next().is_some()
}

/// Erases this shard's partitions that no other task is working on.
async fn erase_directories<I: Io>(shard: &Rc<Shard<I>>, topics: &Purges) -> io::Result<()> {
    let io = &shard.io;
    let is_own = |found: &Found| {
        topics.contains_key(&found.key.topic)
            && shard.placement.claim(found.key) == shard.id
            && !holds(shard, found.key.topic)
    };
    let present = directories(io, &shard.data.join(TOPICS), topics).await?;
    if present.is_empty() {
        return Ok(());
    }
    for found in strays::find(io, &shard.data, is_own).await {
        if found.is_erasing {
            closed_files::finish_erasing(io, &found.directory).await?;
        } else if lifecycle::leave_closed(shard, found.key, found.directory.clone(), Fate::Erase)
            .await
            && io.list(&found.directory).await.is_ok()
        {
            return Err(io::Error::other(format!(
                "{} stays",
                found.directory.display()
            )));
        }
    }
    for (_, directory) in present {
        strays::leave_directory(io, &directory).await?;
    }
    Ok(())
}

/// No partition of these topics can become a stray any more.
async fn finish<I: Io>(shard: &Shard<I>, topics: &Purges) -> io::Result<()> {
    let io = &shard.io;
    let strays = shard.data.join(strays::STRAY);
    for (_, directory) in directories(io, &strays, topics).await? {
        for name in list(io, &directory).await? {
            closed_files::erase(io, &directory.join(name)).await?;
        }
        ignore_missing(io.remove_directory(&directory).await)?;
    }
    let journals = shard.data.join("journal");
    if !shard.log_shared.journal.is_configured() {
        for name in list(io, &journals)
            .await?
            .iter()
            .filter(|it| it.ends_with(".journal"))
        {
            ignore_missing(io.remove_file(&journals.join(name)).await)?;
        }
    }
    // No power loss may bring a file back and keep the marker.
    for directory in [shard.data.join(TOPICS), strays, journals] {
        ignore_missing(io.sync_directory(&directory).await)?;
    }
    let markers = shard.data.join(MARKERS);
    io.create_directories(&markers).await?;
    for marker in topics.values() {
        io.open(&markers.join(marker), OpenMode::DirectCreate)
            .await?;
    }
    io.sync_directory(&markers).await?;
    io.sync_directory(&shard.data).await
}

/// Those of these topics in `parent`.
async fn directories<I: Io>(
    io: &I,
    parent: &Path,
    topics: &Purges,
) -> io::Result<Vec<(TopicId, PathBuf)>> {
    let names = list(io, parent).await?.into_iter();
    let all = names.filter_map(|name| Some((strays::topic_of(&name)?, parent.join(name))));
    Ok(all
        .filter(|(topic, _)| topics.contains_key(topic))
        .collect())
}

async fn list<I: Io>(io: &I, directory: &Path) -> io::Result<Vec<String>> {
    match io.list(directory).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names,
    }
}
