//! Writes the manifest that follows a committed one: without the objects that have expired, and with those that were uploaded.

use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use control_api::tiering::{Extent, ManifestSummary, RemoteLog};

use super::expiry::Expiry;
use super::format::{Directory, Entry, Kind, Manifest};
use super::tier::RemoteTier;
use crate::io::Io;
use crate::io::objects::{Cause, StoreError};
use crate::log::epochs::EpochStart;
use crate::log::types::Offset;

/// One edit reads at most this many pages to expire them.
const EXPIRED_PAGES_MAX: usize = 16;

pub struct ManifestEditor<'a, I: Io> {
    tier: &'a RemoteTier<I>,
    directory: &'a Directory,
    /// Its end and last epoch follow the edits.
    summary: ManifestSummary,
    manifest: Manifest,
    /// What the committed manifest refers to and the new one does not.
    garbage: Vec<String>,
}

/// A manifest that is stored and not committed yet.
pub struct StoredManifest {
    pub summary: ManifestSummary,
    /// Objects to delete once it is committed.
    pub garbage: Vec<String>,
}

impl<'a, I: Io> ManifestEditor<'a, I> {
    pub async fn open(
        tier: &'a RemoteTier<I>,
        directory: &'a Directory,
        remote: &RemoteLog,
    ) -> Result<Self, StoreError> {
        let committed = remote.manifest;
        let loaded = tier.load_manifest(directory, committed.id).await;
        let manifest = unless_lost(loaded, remote.is_empty())?;
        let replaced = Some(committed.id).filter(|id| id.sequence > 0);
        Ok(ManifestEditor {
            tier,
            directory,
            summary: committed,
            manifest: Manifest::clone(&manifest),
            garbage: Vec::from_iter(replaced.map(|id| directory.object(id, Kind::Manifest))),
        })
    }

    /// The sequence number of the new manifest and of its new objects.
    pub fn sequence(&self) -> u64 {
        self.summary.id.sequence + 1
    }

    /// Removes the oldest objects for as long as they are due.
    pub async fn expire(&mut self, expiry: &mut Expiry) -> Result<(), StoreError> {
        for _ in 0..EXPIRED_PAGES_MAX {
            let Some(first) = self.manifest.pages.first().copied() else {
                let objects = std::mem::take(&mut self.manifest.objects);
                self.manifest.objects = self.without_expired(&objects, expiry);
                break;
            };
            let loaded = self.tier.load_manifest(self.directory, first.id).await;
            let page = unless_lost(loaded, first.end() <= expiry.start)?;
            if page.objects.is_empty() {
                expiry.take(first.extent);
            }
            let kept = self.without_expired(&page.objects, expiry);
            if !kept.is_empty() && kept.len() == page.objects.len() {
                break;
            }
            let name = self.directory.object(first.id, Kind::Manifest);
            self.garbage.push(name);
            if let Some(shorter) = self.store_page(kept).await? {
                self.manifest.pages[0] = shorter;
                break;
            }
            self.manifest.pages.remove(0);
        }
        self.manifest.epochs.forget_before(expiry.start);
        Ok(())
    }

    fn without_expired(&mut self, objects: &[Entry], expiry: &mut Expiry) -> Vec<Entry> {
        let due = objects.iter().take_while(|it| expiry.take(it.extent));
        let (expired, kept) = objects.split_at(due.count());
        let name = |it: &Entry| self.directory.object(it.id, Kind::Data);
        self.garbage.extend(expired.iter().map(name));
        kept.to_vec()
    }

    /// `epochs` are those of the log that the object was read from.
    pub fn append(&mut self, object: Entry, epochs: &[EpochStart]) {
        let first = epochs.partition_point(|it| it.start <= object.start);
        let covering = epochs[first.saturating_sub(1)..].iter();
        self.summary.last_epoch = LeaderEpoch(-1);
        for it in covering.take_while(|it| it.start < object.end()) {
            (self.manifest.epochs).begin(it.epoch, it.start.max(object.start));
            self.summary.last_epoch = it.epoch;
        }
        self.summary.all.end = object.extent.end;
        self.manifest.objects.push(object);
    }

    /// Stores the producer state at the end of the last object, from [`crate::log::TieredProducers::encode_producers`].
    pub async fn replace_producers(&mut self, bytes: Option<Vec<u8>>) -> Result<(), StoreError> {
        let name = |id| self.directory.object(id, Kind::Producers);
        self.garbage.extend(self.summary.producers.take().map(name));
        if let Some(bytes) = bytes {
            let id = self.tier.new_id(self.sequence());
            self.tier.store.put(name(id), bytes).await?;
            self.summary.producers = Some(id);
        }
        Ok(())
    }

    pub async fn store(mut self) -> Result<StoredManifest, StoreError> {
        let page_objects = self.tier.sizes.page_objects;
        while self.manifest.objects.len() >= page_objects {
            let objects = self.manifest.objects.drain(..page_objects).collect();
            let page = self.store_page(objects).await?;
            self.manifest.pages.extend(page);
        }
        let oldest = match self.manifest.pages.first() {
            Some(first) => {
                let page = self.tier.load_manifest(self.directory, first.id).await?;
                page.objects.first().copied()
            }
            None => self.manifest.objects.first().copied(),
        };
        let id = self.tier.new_id(self.sequence());
        let all = Entry::sum(id, self.manifest.pages.iter().chain(&self.manifest.objects));
        let nothing = Extent {
            end: self.summary.all.end,
            ..Extent::default()
        };
        let summary = ManifestSummary {
            id,
            all: all.map_or(nothing, |it| it.extent),
            oldest: oldest.map_or(nothing, |it| it.extent),
            last_epoch: self.summary.last_epoch,
            max_timestamp: all.map_or(-1, |it| it.max_timestamp),
            producers: self.summary.producers,
        };
        (self.tier.store_manifest(self.directory, id, self.manifest)).await?;
        let garbage = self.garbage;
        Ok(StoredManifest { summary, garbage })
    }

    /// The end of the last object.
    pub fn end(&self) -> Offset {
        Offset(self.summary.all.end)
    }

    /// `None` if there are no objects.
    async fn store_page(&self, objects: Vec<Entry>) -> Result<Option<Entry>, StoreError> {
        let id = self.tier.new_id(self.sequence());
        let Some(entry) = Entry::sum(id, &objects) else {
            return Ok(None);
        };
        let page = Manifest {
            objects,
            ..Manifest::default()
        };
        self.tier.store_manifest(self.directory, id, page).await?;
        Ok(Some(entry))
    }
}

/// A missing or corrupt manifest counts as empty if all its records are deleted. The sweep then finds its objects.
fn unless_lost(
    loaded: Result<Rc<Manifest>, StoreError>,
    is_deleted: bool,
) -> Result<Rc<Manifest>, StoreError> {
    match loaded {
        Err(error) if is_deleted && matches!(error.cause, Cause::NotFound | Cause::Corrupt) => {
            Ok(Rc::default())
        }
        loaded => loaded,
    }
}
