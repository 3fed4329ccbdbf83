//! Keeps the points of a catalog up to date, and plans the load of a topic as it was at one of them.

use std::collections::BTreeMap;

use control_api::backup::{EarlierTopic, HistoryRange, RestoredOffsets, TopicLoad};
use control_api::calls::RestoreOffsets;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::message::ControlError;
use control_api::offsets_export::ExportPage;
use control_api::tiering::ObjectId;

use super::lost::{is_lost, read_patiently};
use crate::io::Io;
use crate::io::objects::StoreError;
use crate::log::remote::snapshot::{StoredImage, decode_page};
use crate::messages::backup::catalog::{Catalog, Entry, Load};
use crate::messages::backup::history::{self, Found, Point, Surroundings};
use crate::shard::backup_port::backup_config;
use crate::shard::task_state::TieringContext;

/// The first part of a point's snapshot.
pub(super) struct Earlier {
    pub(super) point: Point,
    pub(super) image: MetadataImage,
    pub(super) catalog: Catalog,
    last_page: Option<ExportPage>,
}

/// Drops the points that have expired. An unfinished load may need any of them.
pub(super) fn expire(catalog: &mut Catalog, image: &MetadataImage, now_ms: i64) {
    let config = backup_config(image);
    if catalog.loads.values().any(|it| it.earlier.is_some()) {
        return;
    }
    if config.history_ms == 0 {
        catalog.history.clear();
    }
    let start_ms = now_ms.saturating_sub(config.history_ms);
    history::expire(&mut catalog.history, start_ms, config.interval_ms.is_none());
}

pub(super) fn range(points: &[Point]) -> Option<HistoryRange> {
    Some(HistoryRange {
        start_ms: points.first()?.end_ms,
        end_ms: points.last()?.end_ms,
    })
}

/// `None` if the snapshot is missing or corrupt.
pub(super) async fn read<I: Io>(
    context: &TieringContext<I>,
    point: Point,
) -> Result<Option<Earlier>, StoreError> {
    let decode = |bytes: &[u8]| {
        let stored = StoredImage::decode(bytes)?;
        let parts = stored.backup;
        let parts = parts.ok_or_else(|| anyhow::anyhow!("the snapshot has no catalog"))?;
        let last_page = Some(&parts.last_page).filter(|it| !it.is_empty());
        Ok(Earlier {
            point,
            image: stored.image,
            catalog: Catalog::decode(&parts.catalog)?,
            last_page: last_page.map(|it| decode_page(it)).transpose()?,
        })
    };
    read_part(context, point, 0, decode).await
}

async fn read_part<I: Io, T>(
    context: &TieringContext<I>,
    point: Point,
    part: u32,
    decode: impl Fn(&[u8]) -> anyhow::Result<T>,
) -> Result<Option<T>, StoreError> {
    let name = context.with_image(|it| point.snapshot_id().part_name(&it.cluster_id, part));
    let store = &context.partitions.remote.store;
    let load = || store.get(name.clone(), None, |it| decode(&it));
    match read_patiently(&context.io, load).await {
        Err(error) if is_lost(&error) => {
            tracing::error!(%error, "a snapshot of the backup's history is lost");
            Ok(None)
        }
        loaded => loaded.map(Some),
    }
}

/// Chooses the copies of the last cut before the load's time, and gives the groups their offsets.
/// The new topic serves only after that.
pub(super) async fn plan_load<I: Io>(
    context: &TieringContext<I>,
    points: &[Point],
    (topic, wanted): (TopicId, &TopicLoad),
    plan: ObjectId,
) -> anyhow::Result<Load> {
    let source = wanted.source;
    let mut load = Load {
        source,
        plan,
        earlier: Some(EarlierTopic::default()),
        ..Load::default()
    };
    let read_points = async |point| {
        let earlier = read(context, point).await?;
        Ok::<_, StoreError>(earlier.map(|it| Surroundings::new(&it.image, it.catalog.history)))
    };
    let at_ms = wanted.at_ms.unwrap_or(i64::MAX);
    let point = match history::find(points, at_ms, read_points).await? {
        Found::Point(point) => point,
        Found::Gap(gap) => {
            load.earlier = Some(gap.into());
            return Ok(load);
        }
        Found::BeforeHistory => return Ok(load),
    };
    let Some(earlier) = read(context, point).await? else {
        return Ok(load);
    };
    let Some(record) = earlier.image.topics.get(&source) else {
        return Ok(load);
    };
    load.cut = earlier.catalog.cut;
    for (number, _) in (0..).zip(&record.partitions) {
        let entry = earlier.catalog.partitions.get(&(source, number));
        let entry = Entry {
            rewrite: None,
            ..entry.cloned().unwrap_or_default()
        };
        let state = earlier.image.replica_state(source, number);
        let tier = state.and_then(|it| it.remote).filter(|it| !it.is_empty());
        load.tiers.extend(tier.map(|it| (number, it)));
        load.entries.insert(number, entry);
    }
    let offsets = RestoredOffsets {
        source,
        topic,
        ends: load.entries.keys().map(|it| load.end(*it)).collect(),
        earlier: None,
        now_ms: context.io.clock().latest_ms,
    };
    // Offsets on a copy would show as a lag of groups that never read it.
    let takes_offsets = context.with_image(|it| it.visible_topic(topic).is_none());
    let behind = load.entries.values().filter(|it| it.as_of != load.cut);
    load.earlier = Some(EarlierTopic {
        snapshot: point.snapshot.sequence,
        partitions: u32::try_from(record.partitions.len())?,
        behind_partitions: u32::try_from(behind.count())?,
        configs: BTreeMap::clone(&record.configs),
        ends: offsets.ends.clone(),
        lacks_offsets: takes_offsets && !restore_offsets(context, &earlier, offsets).await?,
    });
    Ok(load)
}

/// Returns whether every group has got its offsets. The command adds those that had none then.
async fn restore_offsets<I: Io>(
    context: &TieringContext<I>,
    earlier: &Earlier,
    template: RestoredOffsets,
) -> anyhow::Result<bool> {
    let send = async |page: ExportPage| {
        let offsets = RestoredOffsets {
            earlier: Some(page),
            ..template.clone()
        };
        match context.peers.call_controller(RestoreOffsets(offsets)).await {
            // A refusal that stays must not fail every round of the backup.
            Err(error @ (ControlError::LimitReached(_) | ControlError::InvalidRequest(_))) => {
                tracing::error!(%error, "cannot restore the groups' offsets of a topic");
                Ok(false)
            }
            result => result.map(|()| true),
        }
    };
    let send_page = async |mut page: ExportPage| {
        page.retain(|(topic, _)| topic == template.source);
        page.offsets.0.retain(|(_, it)| !it.is_empty());
        page.share_starts.retain(|(_, it)| !it.is_empty());
        page.decisions.clear();
        Ok::<_, ControlError>(page.is_empty() || send(page).await?)
    };
    let mut is_complete = true;
    for part in 1..=earlier.point.offset_pages {
        is_complete &= match read_part(context, earlier.point, part, decode_page).await? {
            Some(page) => send_page(page).await?,
            None => false,
        };
    }
    is_complete &= send_page(earlier.last_page.clone().unwrap_or_default()).await?;
    Ok(is_complete)
}
