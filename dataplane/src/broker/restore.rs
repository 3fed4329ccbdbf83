//! Reads a cluster's newest metadata snapshot from its object store, and takes the store over for the restored cluster.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::Range;

use anyhow::{Context, bail, ensure};
use config_tables::backup::RESTORE_SEQUENCE;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::secret::Secret;
use control_api::share::PartitionId;
use control_api::tiering::{OffsetPage, StoreClaim, StoreClaims};
use futures::{StreamExt, TryStreamExt, stream};

use super::object_store::read_owner;
use super::restore_check::ObjectCheck;
use crate::io::objects::{Cause, ObjectStore, StoreError};
use crate::log::remote::snapshot::{
    StoredClaim, StoredImage, claim_name, claims_directory, decode_page, parse_sequence,
};
use crate::log::remote::store::corrupt;
use crate::messages::catalog::{BackupNames, Catalog};

const REQUESTS_IN_FLIGHT: usize = 32;
/// A running cluster makes a claim within two intervals and this.
const CLAIM_MARGIN_MS: u64 = 5_000;

/// A snapshot that was read whole.
pub struct Snapshot {
    pub image: MetadataImage,
    pub offsets: Vec<OffsetPage>,
    /// How many of the cluster's SCRAM users `image` lacks.
    pub missing_users: usize,
    /// Why newer snapshots could not be used.
    pub skipped: Vec<StoreError>,
    /// The partitions whose objects are not all in the store, and how many each lacks.
    pub missing_objects: BTreeMap<PartitionId, usize>,
    catalog: Option<Catalog>,
    claim: StoredClaim,
    /// That of the newest claim in the store.
    last_sequence: u64,
}

/// What the backup restores of one partition.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BackedUp {
    pub offsets: Range<i64>,
    /// `None` if it is as of the snapshot's cut. Otherwise the time of the last cut that it has
    /// reached, or 0.
    pub behind_since_ms: Option<i64>,
}

impl Snapshot {
    /// Reads the newest one whose objects are all there, or else the newest of those that lack the
    /// fewest. Without a secret, it leaves the users out.
    pub async fn read(store: &dyn ObjectStore, secret: Option<&Secret>) -> anyhow::Result<Self> {
        let cluster = read_owner(store).await?;
        let cluster = cluster.context(
            "it has no object `owner`; check the bucket and the prefix, or write the cluster id into that object if it was deleted",
        )?;
        let sequences = claim_sequences(store, &cluster).await?;
        let check = ObjectCheck::new(store);
        let mut skipped = Vec::new();
        let mut best: Option<Snapshot> = None;
        for sequence in sequences.iter().rev() {
            let mut parts = match read_parts(store, &cluster, *sequence).await {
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
                secret.map_or(Ok(()), |secret| parts.stored.decrypt_users(secret))?;
                let image = parts.stored.image;
                best = Some(Snapshot {
                    missing_users: parts
                        .stored
                        .users
                        .saturating_sub(image.security.users.len()),
                    image,
                    offsets: parts.offsets,
                    skipped: skipped.clone(),
                    missing_objects,
                    catalog: parts.catalog,
                    claim: parts.claim,
                    last_sequence: sequences[sequences.len() - 1],
                });
            }
            if missing == 0 {
                break;
            }
            let text = format!("snapshot {sequence} lacks {missing} objects");
            skipped.push(Cause::NotFound.error(text));
        }
        match (best, skipped.first()) {
            (Some(snapshot), _) => Ok(snapshot),
            (None, Some(error)) => bail!("no snapshot of cluster {cluster} is intact: {error}"),
            (None, None) => bail!("it has no snapshot of cluster {cluster}"),
        }
    }

    /// `None` if the cluster had no backup.
    pub fn backup(&self) -> Option<BTreeMap<PartitionId, BackedUp>> {
        let catalog = self.catalog.as_ref()?;
        let behind = BTreeMap::from_iter(catalog.behind());
        let partitions = catalog.partitions.iter().map(|(key, entry)| {
            let backed_up = BackedUp {
                offsets: entry.start..entry.copy.end,
                behind_since_ms: behind.get(key).map(|it| it.as_of.taken_ms),
            };
            (*key, backed_up)
        });
        Some(partitions.collect())
    }

    /// The log ends that the backup restores.
    pub fn backup_ends(&self) -> BTreeMap<PartitionId, i64> {
        let partitions = self.backup().into_iter().flatten();
        partitions.map(|(key, it)| (key, it.offsets.end)).collect()
    }

    /// The recovery point.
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
            store.create(name.clone(), catalog.encode()).await?;
            let stored = get(store, name, Catalog::decode).await?;
            ensure!(
                stored == *catalog,
                "another restore has stored its own catalog"
            );
            let configs = self.image.broker_configs.entry(None).or_default();
            configs.insert(RESTORE_SEQUENCE.to_owned(), sequence.to_string());
        }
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
    offsets: Vec<OffsetPage>,
    catalog: Option<Catalog>,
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
    let name = |part| claim.snapshot.part_name(cluster, part);
    let mut stored = get(store, name(0), StoredImage::decode).await?;
    let pages =
        stream::iter(1..=claim.snapshot.offset_pages).map(|it| get(store, name(it), decode_page));
    let mut offsets: Vec<OffsetPage> = pages.buffered(REQUESTS_IN_FLIGHT).try_collect().await?;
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
