//! Erases purged topics from the store: their remote tiers, their bases, and their pieces in shared
//! objects. It runs beside the rounds, on the broker that stores the snapshots.
//!
//! The metadata says which purges are pending, so a successor begins them again.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use control_api::backup::BackupChange;
use control_api::calls::ChangeBackup;
use control_api::ids::{BrokerEpoch, TopicId};
use control_api::image::MetadataImage;
use control_api::tiering::ObjectId;
use futures::future::try_join_all;

use super::lost::{is_lost, read_patiently};
use super::redaction::KeptRanges;
use crate::io::objects::{Cause, StoreError};
use crate::io::{Instant, Io};
use crate::log::remote::format::Directory;
use crate::log::remote::snapshot::{StoredImage, parse_sequence, snapshots_directory};
use crate::messages::backup::catalog::{BackupNames, Catalog, Listed};
use crate::shard::backup_port::{PURGE_DELAY_MS_MIN, purge_delay_ms};
use crate::shard::task_state::TieringContext;
use crate::tiering::ownership::{Ownership, StoreState};
use crate::tiering::sweep::{dead_directories, list_dead_directory};

const RETRY_MS: u64 = 1_000;
/// Of one request. After that the purge begins again, with the next snapshot.
const ATTEMPTS_MAX: usize = 60;
/// Each is held in memory twice.
const OBJECTS_IN_FLIGHT: usize = 4;
/// So many are deleted after one check of the store.
const NAMES_PER_BATCH: usize = 1_000;

pub(super) struct Purger<I: Io> {
    context: Rc<TieringContext<I>>,
    ownership: Rc<Ownership<I>>,
    /// The newest catalog that this broker has stored, and the sequence number of its snapshot.
    catalog: RefCell<Arc<Catalog>>,
    sequence: Cell<u64>,
    waiting: RefCell<BTreeMap<TopicId, Waiting>>,
    is_running: Cell<bool>,
}

#[derive(Clone, Copy)]
struct Waiting {
    /// That of a snapshot with the purge. No later round uploads records of the topic.
    sequence: u64,
    due: Instant,
}

/// One pass over the store, for all purges that are due.
struct Pass<'a, I: Io> {
    purger: &'a Purger<I>,
    context: &'a TieringContext<I>,
    names: BackupNames,
    topics: BTreeSet<TopicId>,
    last_sequence: u64,
    registration: Option<BrokerEpoch>,
}

impl<I: Io> Purger<I> {
    pub(super) fn new(context: Rc<TieringContext<I>>) -> Rc<Self> {
        Rc::new(Purger {
            ownership: Ownership::new(context.clone()),
            context,
            catalog: RefCell::default(),
            sequence: Cell::new(0),
            waiting: RefCell::default(),
            is_running: Cell::new(false),
        })
    }

    /// The snapshot with this sequence number has the catalog.
    pub(super) fn note_stored(self: &Rc<Self>, catalog: Arc<Catalog>, sequence: u64) {
        let context = &self.context;
        let image = context.image();
        let due = context.io.now().after_ms(purge_delay_ms(&context.settings));
        let mut waiting = self.waiting.borrow_mut();
        // Another broker has stored a snapshot. It may be in a pass, and needs time to notice this one.
        if self.sequence.replace(sequence) + 1 != sequence {
            let settled = context.io.now().after_ms(PURGE_DELAY_MS_MIN);
            waiting
                .values_mut()
                .for_each(|it| it.due = it.due.max(settled));
        }
        waiting.retain(|topic, _| image.is_purging(*topic));
        for (topic, erased) in image.pending_purges() {
            if erased.index <= catalog.metadata_index {
                waiting.entry(topic).or_insert(Waiting { sequence, due });
            }
        }
        self.catalog.replace(catalog);
        if !waiting.is_empty() && !self.is_running.replace(true) {
            context.io.spawn(self.clone().run());
        }
    }

    fn is_due(&self, topic: TopicId) -> bool {
        let waiting = self.waiting.borrow().get(&topic).copied();
        waiting.is_some_and(|it| it.due <= self.context.io.now())
            && self.context.with_image(|image| image.is_purging(topic))
    }

    async fn run(self: Rc<Self>) {
        let io = &self.context.io;
        let first_due = || self.waiting.borrow().values().map(|it| it.due).min();
        while let Some(due) = first_due() {
            io.sleep_until(due).await;
            let mut batch = self.waiting.borrow().clone();
            batch.retain(|_, it| it.due <= io.now());
            let Some(last_sequence) = batch.values().map(|it| it.sequence).max() else {
                continue;
            };
            let pass = Pass {
                purger: &self,
                context: &self.context,
                names: (self.context).with_image(|it| BackupNames::new(&it.cluster_id)),
                topics: batch.into_keys().collect(),
                last_sequence,
                registration: self.context.metadata.registration(),
            };
            if let Err(error) = Box::pin(pass.run()).await {
                let error = format!("{error:#}");
                tracing::warn!(
                    error,
                    "cannot erase purged topics from the object store yet"
                );
                break;
            }
            (self.waiting.borrow_mut()).retain(|topic, _| !pass.topics.contains(topic));
        }
        self.is_running.set(false);
    }
}

impl<I: Io> Pass<'_, I> {
    async fn run(&self) -> Result<()> {
        let context = self.context;
        let store = &context.partitions.remote.store;
        let image = context.image();
        let is_kept = |topic| !self.topics.contains(&topic);
        // The listing of an unmounted directory is empty, so each is followed by a check.
        let list_tiers = async || dead_directories(context, &image, is_kept).await;
        let mut directories = self.persist(list_tiers).await?;
        self.check_store().await?;
        let listed = (self.persist(async || store.list(self.names.directory()).await)).await?;
        self.check_store().await?;
        let mut shared = Vec::new();
        for object in listed.iter().filter_map(|it| BackupNames::parse(it)) {
            match object {
                Listed::Shared(id) if id.sequence <= self.last_sequence => shared.push(id),
                Listed::Base {
                    generation,
                    partition,
                } if !is_kept(partition.0) => {
                    directories.push(self.names.base_directory(generation, partition));
                }
                Listed::Shared(_)
                | Listed::Base { .. }
                | Listed::Plan(_)
                | Listed::Restore { .. } => {}
            }
        }
        for directory in &directories {
            self.erase_directory(directory).await?;
        }
        self.redact_all(shared).await?;
        let end = format!("{:016x}", self.last_sequence + 1);
        let remove = async || {
            store
                .remove_unfinished(self.names.directory(), end.clone())
                .await
        };
        self.persist(remove).await?;
        self.check_store().await?;
        let finished = BackupChange::FinishPurges(self.topics.iter().copied().collect());
        context
            .peers
            .call_controller(ChangeBackup(finished))
            .await?;
        tracing::info!(
            topics = self.topics.len(),
            "erased purged topics from the object store"
        );
        Ok(())
    }

    /// A pass may take many thousands of requests, so it must outlast the failure of one.
    async fn persist<T>(
        &self,
        request: impl AsyncFn() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let io = &self.context.io;
        for _ in 1..ATTEMPTS_MAX {
            match request().await {
                Err(error) if error.cause == Cause::Unavailable && !self.context.stopping.get() => {
                }
                result => return result,
            }
            io.sleep_until(io.now().after_ms(RETRY_MS)).await;
        }
        request().await
    }

    /// Fails unless the store's newest snapshot is this broker's. Two brokers that rewrote an object
    /// for different purges could each put back what the other has erased.
    async fn check_store(&self) -> Result<()> {
        let context = self.context;
        for _ in 0..ATTEMPTS_MAX {
            let state = self
                .persist(async || self.purger.ownership.check().await)
                .await?;
            let own = self.purger.sequence.get();
            ensure!(
                self.registration == context.metadata.registration()
                    && self.topics.iter().all(|it| self.purger.is_due(*it)),
                "the controllers or the backup's coordinator have changed"
            );
            match state {
                StoreState::Owned(newest) if newest.claim.sequence == own => return Ok(()),
                StoreState::Owned(newest) if newest.claim.sequence > own + 1 => break,
                // This broker may be storing its next snapshot.
                StoreState::Owned(_) | StoreState::Unclaimed | StoreState::Unknown => {}
            }
            context
                .io
                .sleep_until(context.io.now().after_ms(RETRY_MS / 4))
                .await;
        }
        bail!("another broker stores the snapshots")
    }

    async fn erase_directory(&self, directory: &Directory) -> Result<()> {
        let tier = &self.context.partitions.remote;
        let names = (self.persist(async || list_dead_directory(tier, directory).await)).await?;
        for batch in names.chunks(NAMES_PER_BATCH) {
            self.check_store().await?;
            self.persist(async || tier.store.delete(batch.to_vec()).await)
                .await?;
        }
        Ok(self
            .persist(async || tier.store.remove_directory(directory.name()).await)
            .await?)
    }

    async fn redact_all(&self, mut objects: Vec<ObjectId>) -> Result<()> {
        if objects.is_empty() {
            return Ok(());
        }
        let (kept, first_sequence) = self.find_kept_ranges().await?;
        objects.retain(|it| it.sequence >= first_sequence);
        for batch in objects.chunks(OBJECTS_IN_FLIGHT) {
            let rewrites = batch
                .iter()
                .map(|id| self.persist(async || self.redact(*id, &kept).await));
            let rewrites = Vec::from_iter(try_join_all(rewrites).await?.into_iter().flatten());
            if !rewrites.is_empty() {
                self.store_all(&rewrites).await?;
            }
        }
        Ok(())
    }

    /// Each attempt has its own check, because another broker may take over during an outage.
    async fn store_all(&self, rewrites: &[Rewrite]) -> Result<()> {
        let io = &self.context.io;
        let mut attempts = 0;
        loop {
            attempts += 1;
            self.check_store().await?;
            match try_join_all(rewrites.iter().map(|it| self.store(it))).await {
                Err(error) if error.cause == Cause::Unavailable && attempts < ATTEMPTS_MAX => {}
                stored => return Ok(stored.map(drop)?),
            }
            io.sleep_until(io.now().after_ms(RETRY_MS)).await;
        }
    }

    /// What any snapshot in the store needs for other topics, and the sequence number before which
    /// no object has records of these.
    async fn find_kept_ranges(&self) -> Result<(KeptRanges, u64)> {
        let store = &self.context.partitions.remote.store;
        let mut kept = KeptRanges::default();
        // Every later catalog continues this one, or takes pieces from a snapshot in the listing.
        let catalog = self.purger.catalog.borrow().clone();
        kept.add(&catalog, &self.topics).await;
        let directory = (self.context).with_image(|it| snapshots_directory(&it.cluster_id));
        let mut names = self
            .persist(async || store.list(directory.clone()).await)
            .await?;
        names.retain(|it| it.ends_with(".0"));
        names.sort_by_key(|it| parse_sequence(it));
        let newest = names.last().and_then(|it| parse_sequence(it));
        ensure!(
            newest >= Some(self.last_sequence),
            "the store lists no current snapshot"
        );
        let mut first_sequence = 0;
        for batch in names.rchunks(OBJECTS_IN_FLIGHT) {
            let reads = batch
                .iter()
                .map(|name| self.read_snapshot(format!("{directory}/{name}")));
            let snapshots = batch.iter().zip(try_join_all(reads).await?);
            for (name, snapshot) in snapshots.rev() {
                let sequence = parse_sequence(name).unwrap_or(0);
                if sequence < first_sequence {
                    return Ok((kept, first_sequence));
                }
                let Some((image, catalog)) = snapshot else {
                    continue;
                };
                kept.add(&catalog, &self.topics).await;
                if !self.topics.iter().any(|it| image.knows_topic(*it)) {
                    first_sequence = sequence;
                }
            }
        }
        Ok((kept, first_sequence))
    }

    /// `None` if it has expired or is lost. No restore can use it then.
    async fn read_snapshot(&self, name: String) -> Result<Option<(MetadataImage, Catalog)>> {
        let store = &self.context.partitions.remote.store;
        let decode = |bytes: &[u8]| {
            let stored = StoredImage::decode(bytes)?;
            let catalog = stored.backup.map(|it| Catalog::decode(&it.catalog));
            anyhow::Ok((stored.image, catalog.transpose()?.unwrap_or_default()))
        };
        let read =
            async || read_patiently(&self.context.io, || store.find(name.clone(), decode)).await;
        match self.persist(read).await {
            Err(error) if is_lost(&error) => Ok(None),
            found => Ok(found?),
        }
    }

    /// `None` if the object has nothing to erase.
    async fn redact(&self, id: ObjectId, kept: &KeptRanges) -> Result<Option<Rewrite>, StoreError> {
        let store = &self.context.partitions.remote.store;
        let name = self.names.shared(id);
        if !kept.has_object(id) {
            return Ok(Some(Rewrite::Delete(name)));
        }
        let copy = |bytes: &[u8]| anyhow::Ok(bytes.to_vec());
        let Some(mut bytes) = store.find(name.clone(), copy).await? else {
            return Ok(None);
        };
        let crc = crc32c::crc32c(&bytes);
        if !kept.redact(id, &mut bytes) {
            return Ok(None);
        }
        // A response that was corrupted on its way must not replace other topics' records.
        match store
            .find(name.clone(), |it| anyhow::Ok(crc32c::crc32c(it)))
            .await?
        {
            Some(again) if again == crc => Ok(Some(Rewrite::Replace(name, Arc::new(bytes)))),
            Some(_) => Err(Cause::Unavailable.error(format!("two reads of {name} differ"))),
            None => Ok(None),
        }
    }

    async fn store(&self, rewrite: &Rewrite) -> Result<(), StoreError> {
        let store = &self.context.partitions.remote.store;
        match rewrite {
            Rewrite::Delete(name) => store.delete(vec![name.clone()]).await,
            Rewrite::Replace(name, bytes) => {
                store.put(name.clone(), bytes.clone()).await?;
                // Afterwards, so that the write follows its check at once.
                store.admit_upload(bytes.len()).await;
                Ok(())
            }
        }
    }
}

/// What becomes of a shared object with this name.
enum Rewrite {
    Delete(String),
    Replace(String, Arc<Vec<u8>>),
}
