//! Reads a cluster's newest metadata snapshot from its object store, and takes the store over for the restored cluster.

mod access;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;

use anyhow::{Context, bail, ensure};
use config_tables::backup::RESTORE_SEQUENCE;
use control_api::ids::TopicId;
use control_api::image::{MetadataEvent, MetadataImage};
use control_api::level::Level;
use control_api::offsets_export::ExportPage;
use control_api::secret::Secret;
use control_api::share::PartitionId;
use control_api::tiering::{StoreClaim, StoreClaims};
use futures::{StreamExt, TryStreamExt, stream};

use super::object_store::read_owner;
use super::restore_check::ObjectCheck;
use crate::io::objects::{Cause, ObjectStore, StoreError};
use crate::log::remote::snapshot::{
    StoredClaim, StoredImage, claim_name, claims_directory, decode_page, parse_sequence,
};
use crate::log::remote::store::corrupt;
use crate::messages::backup::catalog::{BackupNames, Catalog};
use crate::messages::backup::history::{self, Found, Point, Surroundings};

const REQUESTS_IN_FLIGHT: usize = 32;
/// A running cluster makes a claim within two intervals and this.
const CLAIM_MARGIN_MS: u64 = 5_000;
/// Each further one reads only the objects that are new or failed.
const VERIFICATIONS_MAX: usize = 3;

/// A snapshot that was read whole.
pub struct Snapshot {
    pub image: MetadataImage,
    pub offsets: Vec<ExportPage>,
    /// How many of the cluster's SCRAM users `image` lacks.
    pub missing_users: usize,
    /// Why newer snapshots could not be used.
    pub skipped: Vec<StoreError>,
    /// The partitions whose objects are not all in the store, and how many each lacks.
    pub missing_objects: BTreeMap<PartitionId, usize>,
    /// The names of those that a verification has found corrupt.
    pub corrupt_objects: BTreeSet<String>,
    /// Whether the objects were read, and not only listed.
    pub is_verified: bool,
    /// The names of the topics that `image` lacks, because they were erased after its time.
    pub erased_topics: Vec<String>,
    catalog: Option<Catalog>,
    claim: StoredClaim,
    /// Whether the operator has asked for its time.
    is_chosen: bool,
    /// That of the newest claim in the store.
    last_sequence: u64,
}

/// What the backup restores of one partition.
#[derive(Clone, Debug)]
pub struct BackedUp {
    pub offsets: Range<i64>,
    /// `None` if it is as of the snapshot. Otherwise the time of the last cut that it has
    /// reached, or 0.
    pub behind_since_ms: Option<i64>,
}

impl Snapshot {
    /// Reads the newest one whose objects are all there, or else the newest of those that lack the
    /// fewest. Without a secret, it leaves the users out.
    pub async fn read(store: &dyn ObjectStore, secret: Option<&Secret>) -> anyhow::Result<Self> {
        let cluster = read_cluster(store).await?;
        let sequences = claim_sequences(store, &cluster).await?;
        let check = ObjectCheck::new(store);
        let mut skipped = Vec::new();
        let mut best: Option<Snapshot> = None;
        for sequence in sequences.iter().rev() {
            let parts = match read_parts(store, &cluster, *sequence).await {
                Err(error) if is_lost(&error) => {
                    skipped.push(error);
                    continue;
                }
                parts => parts?,
            };
            let missing_objects = check
                .missing(&parts.stored.image, parts.catalog.as_ref())
                .await?;
            let missing: usize = missing_objects.values().sum();
            // One from before the backup began lacks fewer objects only because it needs fewer.
            let is_better = |best: &Snapshot| {
                missing < best.missing_objects.values().sum()
                    && (best.catalog.is_none()
                        || parts
                            .catalog
                            .as_ref()
                            .is_some_and(|it| it.recovery_point_ms() > 0))
            };
            if best.as_ref().is_none_or(is_better) {
                best = Some(Snapshot {
                    skipped: skipped.clone(),
                    missing_objects,
                    ..Snapshot::new(parts, secret, sequences[sequences.len() - 1])?
                });
            }
            if missing == 0 {
                break;
            }
            let text = format!("snapshot {sequence} lacks {missing} objects");
            skipped.push(Cause::NotFound.error(text));
        }
        let mut snapshot = match (best, skipped.first()) {
            (Some(snapshot), _) => snapshot,
            (None, Some(error)) => bail!("no snapshot of cluster {cluster} is intact: {error}"),
            (None, None) => bail!("it has no snapshot of cluster {cluster}"),
        };
        snapshot.use_offsets_of_cut(store).await?;
        if snapshot.is_outdated() {
            snapshot.drop_purged(store, &sequences).await?;
        }
        Ok(snapshot)
    }

    /// Follows the purges of the newest snapshot that a broker has stored, and that can be read.
    async fn drop_purged(
        &mut self,
        store: &dyn ObjectStore,
        sequences: &[u64],
    ) -> Result<(), StoreError> {
        for sequence in sequences.iter().rev() {
            let newest = match read_parts(store, &self.image.cluster_id, *sequence).await {
                Err(error) if is_lost(&error) => continue,
                Ok(parts) if parts.claim.restored_ms.is_some() => continue,
                parts => parts?.stored.image,
            };
            self.erased_topics = drop_erased(&mut self.image, &newest, |it| newest.is_purged(it));
            (self.missing_objects).retain(|(topic, _), _| !newest.is_purged(*topic));
            break;
        }
        Ok(())
    }

    fn new(mut parts: Parts, secret: Option<&Secret>, last_sequence: u64) -> anyhow::Result<Self> {
        secret.map_or(Ok(()), |secret| parts.stored.decrypt_users(secret))?;
        let image = parts.stored.image;
        Ok(Snapshot {
            missing_users: (parts.stored.users).saturating_sub(image.security.users.len()),
            image,
            offsets: parts.offsets,
            skipped: Vec::new(),
            missing_objects: BTreeMap::new(),
            corrupt_objects: BTreeSet::new(),
            is_verified: false,
            erased_topics: Vec::new(),
            catalog: parts.catalog,
            claim: parts.claim,
            is_chosen: false,
            last_sequence,
        })
    }

    /// Reads the one with the last cut before this time, from the backup's history.
    pub async fn read_at(
        store: &dyn ObjectStore,
        secret: Option<&Secret>,
        at_ms: i64,
    ) -> anyhow::Result<Self> {
        let cluster = read_cluster(store).await?;
        let sequences = claim_sequences(store, &cluster).await?;
        let last_sequence = *sequences.last().context("it has no snapshot")?;
        let last = read_parts(store, &cluster, last_sequence).await?;
        let last_claim = last.claim;
        // A restore that has not run yet does not hide the times after its own.
        let mut newest = last;
        for sequence in sequences.iter().rev().skip(1) {
            if newest.claim.restored_ms.is_none() {
                break;
            }
            newest = read_parts(store, &cluster, *sequence).await?;
        }
        let mut catalog = newest.catalog.take().context("it has no backup")?;
        catalog.add_own_point(newest.claim.snapshot);
        let read_point = |point: Point| {
            let claim = StoredClaim {
                snapshot: point.snapshot_id(),
                restored_ms: None,
                ..last_claim
            };
            let is_taken = last_claim.snapshot == claim.snapshot;
            read_snapshot(store, &cluster, if is_taken { last_claim } else { claim })
        };
        let read_history = async |point| match read_point(point).await {
            Err(error) if is_lost(&error) => Ok(None),
            parts => parts.map(|it| Some(Surroundings::new(&it.stored.image, it.catalog?.history))),
        };
        let first = catalog
            .history
            .first()
            .context("its backup has no history")?;
        let point = match history::find(&catalog.history, at_ms, read_history).await? {
            Found::Point(point) => point,
            Found::Gap(gap) => bail!(gap),
            Found::BeforeHistory => bail!(BeforeHistory {
                start_ms: first.end_ms,
                end_ms: catalog.cut_end_ms,
            }),
        };
        let mut parts = read_point(point).await?;
        // After a rotation of the secret, only the newer snapshots' users can be read.
        if let Some(secret) = secret
            && parts.stored.decrypt_users(secret).is_err()
        {
            newest.stored.decrypt_users(secret)?;
            parts.stored.adopt_users(&newest.stored);
        }
        let mut snapshot = Snapshot::new(parts, secret, last_sequence)?;
        snapshot.is_chosen = true;
        let newest = &newest.stored.image;
        let is_erased = |topic| !newest.is_live_or_retained(topic);
        snapshot.erased_topics = drop_erased(&mut snapshot.image, newest, is_erased);
        let check = ObjectCheck::new(store);
        let missing = check.missing(&snapshot.image, snapshot.catalog.as_ref());
        snapshot.missing_objects = missing.await?;
        Ok(snapshot)
    }

    /// As [`Snapshot::read`], or with a time as [`Snapshot::read_at`].
    /// If the records take at most `bytes_max`, it also reads them all, and
    /// counts the corrupt objects as missing.
    pub async fn read_verified(
        store: &dyn ObjectStore,
        secret: Option<&Secret>,
        at_ms: Option<i64>,
        bytes_max: u64,
    ) -> anyhow::Result<Self> {
        let check = ObjectCheck::reading(store);
        let mut attempts = 0;
        loop {
            let mut snapshot = match at_ms {
                Some(at_ms) => Snapshot::read_at(store, secret, at_ms).await?,
                None => Snapshot::read(store, secret).await?,
            };
            if snapshot.bytes() > bytes_max {
                return Ok(snapshot);
            }
            let missing = check.missing(&snapshot.image, snapshot.catalog.as_ref());
            snapshot.missing_objects = missing.await?;
            snapshot.corrupt_objects = check.corrupt.take();
            snapshot.is_verified = true;
            attempts += 1;
            if snapshot.missing_objects.is_empty() || attempts == VERIFICATIONS_MAX {
                return Ok(snapshot);
            }
            // A running cluster may have replaced the objects meanwhile.
            let sequences = claim_sequences(store, &snapshot.image.cluster_id).await?;
            if sequences.last() == Some(&snapshot.last_sequence) {
                return Ok(snapshot);
            }
        }
    }

    /// Of the records in the remote tiers and in the backup.
    fn bytes(&self) -> u64 {
        let tiers = self.image.replica_states.values();
        let tiers = tiers.filter_map(|it| Some(it.remote?.manifest.all.bytes));
        let entries = self.catalog.iter().flat_map(|it| it.partitions.values());
        tiers.chain(entries.map(|it| it.copy.bytes())).sum()
    }

    /// Later offsets would skip the input of results that a paused backup lacks.
    async fn use_offsets_of_cut(&mut self, store: &dyn ObjectStore) -> Result<(), StoreError> {
        let Some(catalog) = self.catalog.as_ref().filter(|_| self.is_paused()) else {
            return Ok(());
        };
        let cluster = &self.image.cluster_id;
        let mut of_cut = match read_parts(store, cluster, catalog.cut.sequence).await {
            Err(error) if is_lost(&error) => return Ok(()),
            parts => parts?.offsets,
        };
        let is_from_backup = |key: PartitionId| {
            let state = self.image.replica_state(key.0, key.1);
            let remote_end = state.and_then(|it| it.remote).map_or(0, |it| it.end());
            (catalog.partitions.get(&key)).is_some_and(|it| it.copy.end >= remote_end)
        };
        for page in &mut of_cut {
            page.retain(is_from_backup);
        }
        for page in &mut self.offsets {
            page.retain(|key| !is_from_backup(key));
        }
        self.offsets.append(&mut of_cut);
        Ok(())
    }

    fn partitions(&self) -> impl Iterator<Item = PartitionId> {
        let topics = self.image.topics.values();
        topics.flat_map(|topic| (0..topic.partitions.len() as u32).map(|it| (topic.id, it)))
    }

    /// Whether the snapshot is later than the backup's last cut.
    pub fn is_paused(&self) -> bool {
        let sequence = self.claim.snapshot.id.sequence;
        (self.catalog.as_ref()).is_some_and(|it| it.cut.sequence < sequence)
    }

    /// Whether the cluster had stored a later snapshot. Every controller's restore finds the same.
    fn is_outdated(&self) -> bool {
        let is_takeover =
            self.claim.restored_ms.is_some() && self.claim.claim.sequence == self.last_sequence;
        let sequence = self.claim.snapshot.id.sequence + u64::from(is_takeover);
        !self.is_chosen && sequence < self.last_sequence
    }

    /// `None` if the cluster had no backup.
    pub fn backup(&self) -> Option<BTreeMap<PartitionId, BackedUp>> {
        let catalog = self.catalog.as_ref()?;
        let partitions = self.partitions().map(|key| {
            let entry = catalog.partitions.get(&key);
            let as_of = entry.map_or(catalog.cut, |it| it.as_of);
            let is_behind = self.is_paused() || as_of != catalog.cut;
            let backed_up = BackedUp {
                offsets: entry.map_or(0..0, |it| it.start..it.copy.end),
                behind_since_ms: is_behind.then_some(as_of.taken_ms),
            };
            (key, backed_up)
        });
        Some(partitions.collect())
    }

    /// The log ends that the backup restores. An unfinished load continues from its plan.
    pub fn backup_ends(&self) -> BTreeMap<PartitionId, i64> {
        let partitions = self.backup().into_iter().flatten();
        let mut ends = BTreeMap::from_iter(partitions.map(|(key, it)| (key, it.offsets.end)));
        for (topic, load) in self.catalog.iter().flat_map(|it| &it.loads) {
            for number in load.entries.keys() {
                let end = ends.entry((*topic, *number)).or_default();
                *end = load.end(*number).max(*end);
            }
        }
        ends
    }

    pub fn partitions_with_lost_copies(&self) -> BTreeSet<PartitionId> {
        let lost = self.catalog.iter().flat_map(|it| &it.lost);
        lost.map(|it| it.partition).collect()
    }

    /// The partitions that may lack records from before the cluster's last snapshot.
    pub fn incomplete_partitions(&self) -> BTreeSet<PartitionId> {
        let Some(backup) = self.backup().filter(|_| !self.is_outdated()) else {
            return self.partitions().collect();
        };
        let behind = backup.iter().filter(|(_, it)| it.behind_since_ms.is_some());
        let keys = behind
            .map(|(key, _)| key)
            .chain(self.missing_objects.keys());
        keys.copied().collect()
    }

    /// Whether it restores every record up to the cluster's last snapshot.
    pub fn is_complete(&self) -> bool {
        self.recovery_point_ms().is_some()
            && !self.is_paused()
            && !self.is_outdated()
            && self.incomplete_partitions().is_empty()
    }

    /// The time before which every committed record is restored, if there is one.
    pub fn recovery_point_ms(&self) -> Option<i64> {
        let point_ms = self.catalog.as_ref()?.recovery_point_ms();
        (point_ms > 0 && self.missing_objects.is_empty()).then_some(point_ms)
    }

    /// Its sequence number, and the first time for which [`Snapshot::read_at`] returns it. `None` if
    /// it is no point of the history.
    pub fn point(&self) -> Option<(u64, i64)> {
        let mut catalog = self.catalog.clone()?;
        catalog.add_own_point(self.claim.snapshot);
        let last = catalog.history.pop();
        let own = last.filter(|it| it.snapshot == self.claim.snapshot.id)?;
        Some((own.snapshot.sequence, own.end_ms))
    }

    /// The time of its metadata.
    pub fn taken_ms(&self) -> i64 {
        self.claim.snapshot.taken_ms
    }

    /// How long to wait before [`Snapshot::take_over`], so that a cluster which is still running is noticed. The snapshot's age does
    /// not shorten it, because a cluster that has just started stores none for two intervals.
    pub fn wait_ms(&self) -> u64 {
        match self.claim.restored_ms {
            Some(_) => 0,
            None => (self.claim.interval_ms.saturating_mul(2)).saturating_add(CLAIM_MARGIN_MS),
        }
    }

    /// Stores the claim of the restored cluster, and puts it into the image. The old cluster can then change nothing in the store.
    ///
    /// Until the restored cluster runs, each further call finds that claim and has the same result. Returns the time of the first call.
    pub async fn take_over(
        &mut self,
        store: &dyn ObjectStore,
        token: u64,
        now_ms: i64,
    ) -> anyhow::Result<i64> {
        let cluster = &self.image.cluster_id;
        if self.claim.restored_ms.is_none() || self.claim.claim.sequence < self.last_sequence {
            let claim = StoreClaim {
                sequence: self.last_sequence.saturating_add(1),
                token,
                index: self.image.index,
            };
            let stored = StoredClaim {
                claim,
                restored_ms: Some(now_ms),
                ..self.claim
            };
            (store.create(claim_name(cluster, claim.sequence), stored.encode())).await?;
        }
        let sequence = claim_sequences(store, cluster).await?.pop().unwrap_or(0);
        let newest = get(store, claim_name(cluster, sequence), StoredClaim::decode).await?;
        let running = || {
            format!(
                "cluster {cluster} is still running, and has just stored another snapshot; stop it first"
            )
        };
        let restored_ms = newest.restored_ms.with_context(running)?;
        ensure!(newest.snapshot == self.claim.snapshot, running());
        if let Some(catalog) = &self.catalog {
            let name = BackupNames::new(cluster).restore(sequence);
            let bytes = catalog.encode(self.image.feature_level);
            store.create(name.clone(), bytes).await?;
            let stored = get(store, name, Catalog::decode).await?;
            ensure!(
                stored == *catalog,
                "another restore has stored its own catalog"
            );
            let configs = self.image.broker_configs.entry(None).or_default();
            configs.insert(RESTORE_SEQUENCE.to_owned(), sequence.to_string());
        }
        // The restored cluster needs what the old one was about to delete.
        self.image.backup.deletions.clear();
        self.image.store_claims = StoreClaims {
            previous: StoreClaim::default(),
            current: newest.claim,
            ..self.image.store_claims
        };
        Ok(restored_ms)
    }

    /// The partitions with records whose objects are missing, or whose manifest is corrupt.
    pub async fn unreadable_partitions(
        &self,
        store: &dyn ObjectStore,
    ) -> Result<Vec<(TopicId, u32)>, StoreError> {
        let check = ObjectCheck::new(store);
        let missing = check.missing(&self.image, self.catalog.as_ref()).await?;
        Ok(missing.into_keys().collect())
    }
}

struct Parts {
    claim: StoredClaim,
    stored: StoredImage,
    offsets: Vec<ExportPage>,
    catalog: Option<Catalog>,
}

/// A time that the backup's history does not reach back to.
#[derive(Debug, thiserror::Error)]
#[error("the time is before the backup's history")]
pub struct BeforeHistory {
    pub start_ms: i64,
    pub end_ms: i64,
}

async fn read_cluster(store: &dyn ObjectStore) -> anyhow::Result<String> {
    read_owner(store).await?.context(
        "it has no object `owner`; check the bucket and the prefix, or write the cluster id into that object if it was deleted",
    )
}

/// Removes the topics that are erased by the time of `newest`, because the store no longer has
/// their objects. Returns the names of those that were live.
fn drop_erased(
    image: &mut MetadataImage,
    newest: &MetadataImage,
    is_erased: impl Fn(TopicId) -> bool,
) -> Vec<String> {
    let is_erased = |id: &&TopicId| is_erased(**id);
    let live = Vec::from_iter(image.topics.keys().filter(is_erased).copied());
    let names = live
        .iter()
        .map(|id| image.topics[id].name.clone())
        .collect();
    let mut events = Vec::new();
    let deleted = image.restorable_topics().map(|(id, ..)| id);
    let deleted =
        deleted.filter(|id| is_erased(&id) && newest.deleted_topics.tiered(*id).is_none());
    for topic in live.into_iter().chain(deleted) {
        events.extend([
            MetadataEvent::TopicDeleted(topic),
            MetadataEvent::MirroredTopicChanged {
                topic,
                record: None,
            },
            MetadataEvent::RetainedTopicChanged {
                topic,
                record: None,
            },
            MetadataEvent::DeletedTopicChanged {
                topic,
                record: None,
            },
            MetadataEvent::SuccessionChanged {
                topic,
                record: None,
            },
            MetadataEvent::UndeletionChanged {
                topic,
                record: None,
            },
        ]);
    }
    image.apply(image.position(), &events);
    // A purge that is pending continues in the restored cluster.
    for (topic, erased) in newest.erased_topics.iter() {
        let is_back = image.topics.contains_key(topic) || image.deleted_topics.contains(*topic);
        if image.feature_level >= Level::GUARDED_RESTORES && !is_back {
            let mut erased = erased.clone();
            erased.index = erased.index.min(image.index);
            image.erased_topics.insert(*topic, erased);
        }
    }
    names
}

/// In ascending order.
async fn claim_sequences(store: &dyn ObjectStore, cluster: &str) -> Result<Vec<u64>, StoreError> {
    let names = store.list(claims_directory(cluster)).await?;
    let mut sequences = Vec::from_iter(names.iter().filter_map(|it| parse_sequence(it)));
    sequences.sort_unstable();
    Ok(sequences)
}

async fn read_parts(
    store: &dyn ObjectStore,
    cluster: &str,
    sequence: u64,
) -> Result<Parts, StoreError> {
    let claim = get(store, claim_name(cluster, sequence), StoredClaim::decode).await?;
    read_snapshot(store, cluster, claim).await
}

async fn read_snapshot(
    store: &dyn ObjectStore,
    cluster: &str,
    claim: StoredClaim,
) -> Result<Parts, StoreError> {
    let name = |part| claim.snapshot.part_name(cluster, part);
    let mut stored = get(store, name(0), StoredImage::decode).await?;
    let pages =
        stream::iter(1..=claim.snapshot.offset_pages).map(|it| get(store, name(it), decode_page));
    let mut offsets: Vec<ExportPage> = pages.buffered(REQUESTS_IN_FLIGHT).try_collect().await?;
    let mut catalog = None;
    if let Some(backup) = stored.backup.take() {
        let unreadable = |error| corrupt(&name(0), error);
        catalog = Some(Catalog::decode(&backup.catalog).map_err(unreadable)?);
        if !backup.last_page.is_empty() {
            offsets.push(decode_page(&backup.last_page).map_err(unreadable)?);
        }
    }
    Ok(Parts {
        claim,
        stored,
        offsets,
        catalog,
    })
}

async fn get<T, E: Display>(
    store: &dyn ObjectStore,
    name: String,
    decode: impl FnOnce(&[u8]) -> Result<T, E>,
) -> Result<T, StoreError> {
    decode(&store.get(name.clone(), None).await?).map_err(|error| corrupt(&name, error))
}

fn is_lost(error: &StoreError) -> bool {
    matches!(error.cause, Cause::NotFound | Cause::Corrupt)
}
