//! Verifies that a store has every object that a snapshot needs, and optionally their contents.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use control_api::image::MetadataImage;
use control_api::share::PartitionId;
use control_api::tiering::{ObjectId, RemoteLog};
use futures::{StreamExt, TryStreamExt, stream};

use crate::io::objects::{Cause, ObjectStore, StoreError};
use crate::log::Offset;
use crate::log::remote::format::{Directory, Entry, Kind, Manifest};
use crate::messages::backup::catalog::{BackupNames, Catalog, Piece};

const PARTITIONS_IN_FLIGHT: usize = 32;
/// For the partitions, and for the objects of each, if it reads them. Each is held in memory.
const READS_IN_FLIGHT: usize = 4;
/// A response may have been corrupted on its way.
const ATTEMPTS_MAX: usize = 3;

/// Remembers its listings and results, because consecutive snapshots share most objects.
pub(super) struct ObjectCheck<'a> {
    store: &'a dyn ObjectStore,
    listings: RefCell<BTreeMap<String, Rc<BTreeSet<String>>>>,
    /// The data objects, and the pieces by their positions, that it has verified. `None` if it
    /// reads no records.
    intact: Option<RefCell<BTreeSet<(ObjectId, u32)>>>,
    /// The objects that exist and failed their check.
    pub(super) corrupt: RefCell<BTreeSet<String>>,
}

impl<'a> ObjectCheck<'a> {
    pub(super) fn new(store: &'a dyn ObjectStore) -> Self {
        ObjectCheck {
            store,
            listings: RefCell::default(),
            intact: None,
            corrupt: RefCell::default(),
        }
    }

    /// It counts a truncated or corrupt object as missing.
    pub(super) fn reading(store: &'a dyn ObjectStore) -> Self {
        ObjectCheck {
            intact: Some(RefCell::default()),
            ..ObjectCheck::new(store)
        }
    }

    /// For each partition that lacks objects, how many. A lost manifest counts as one.
    pub(super) async fn missing(
        &self,
        image: &MetadataImage,
        catalog: Option<&Catalog>,
    ) -> Result<BTreeMap<PartitionId, usize>, StoreError> {
        let names = BackupNames::new(&image.cluster_id);
        let mut logs = Vec::new();
        let mut shared = BTreeMap::<ObjectId, Vec<(PartitionId, Piece)>>::new();
        for (key, state) in image.replica_states.iter() {
            let located = |it| (*key, Directory::of(&image.cluster_id, &it, key.1), it);
            logs.extend(state.remote.filter(|it| !it.is_empty()).map(located));
        }
        // Lost copies are verified, but they do not decide which snapshot is restored.
        let entries = catalog.iter().flat_map(|it| {
            let lost = it.lost.iter().filter(|_| self.intact.is_some());
            (it.partitions.iter()).chain(lost.map(|it| (&it.partition, &it.entry)))
        });
        for (key, entry) in entries.filter(|(key, _)| image.topics.contains_key(&key.0)) {
            let located = |it: RemoteLog| (*key, names.base(&it, key.1), it);
            logs.extend(entry.copy.base.map(located));
            for piece in &entry.copy.pieces {
                shared.entry(piece.object).or_default().push((*key, *piece));
            }
        }
        let mut missing = BTreeMap::new();
        // One listing then serves all shared objects.
        if let Some((id, _)) = shared.first_key_value().filter(|_| self.intact.is_none()) {
            self.exists(&names.shared(*id)).await?;
        }
        let checks = stream::iter(shared).map(|(id, it)| self.lost_pieces(names.shared(id), it));
        let lost: Vec<_> = checks.buffered(READS_IN_FLIGHT).try_collect().await?;
        for key in lost.into_iter().flatten() {
            *missing.entry(key).or_default() += 1;
        }
        let checks = stream::iter(logs).map(async |(key, directory, remote)| {
            Ok::<_, StoreError>((key, self.missing_of_log(&directory, &remote).await?))
        });
        let in_flight = (self.intact.as_ref()).map_or(PARTITIONS_IN_FLIGHT, |_| READS_IN_FLIGHT);
        let counts: Vec<_> = checks.buffered(in_flight).try_collect().await?;
        for (key, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            *missing.entry(key).or_default() += count;
        }
        Ok(missing)
    }

    /// The partitions whose pieces this shared object lacks.
    async fn lost_pieces(
        &self,
        name: String,
        mut pieces: Vec<(PartitionId, Piece)>,
    ) -> Result<Vec<PartitionId>, StoreError> {
        if let Some(intact) = &self.intact {
            let id = |piece: &Piece| (piece.object, piece.position);
            pieces.retain(|(_, it)| !intact.borrow().contains(&id(it)));
            let is_verified = pieces.is_empty();
            let verify = |object: &[u8]| {
                let found = pieces.extract_if(.., |(_, it)| it.is_intact_in(object));
                intact.borrow_mut().extend(found.map(|(_, it)| id(&it)));
                pieces.is_empty().then_some(())
            };
            if !is_verified {
                self.read(name, verify).await?;
            }
        } else if self.exists(&name).await? {
            pieces.clear();
        }
        Ok(pieces.into_iter().map(|(key, _)| key).collect())
    }

    async fn missing_of_log(
        &self,
        directory: &Directory,
        remote: &RemoteLog,
    ) -> Result<usize, StoreError> {
        let mut manifests = vec![remote.manifest.id];
        let mut missing = 0;
        while let Some(id) = manifests.pop() {
            let name = directory.object(id, Kind::Manifest);
            let Some(manifest) = self.read(name, |it| Manifest::decode(it).ok()).await? else {
                missing += 1;
                continue;
            };
            let start = Offset(remote.start);
            let pages = manifest.pages.iter().filter(|it| it.end() > start);
            manifests.extend(pages.map(|it| it.id));
            let objects = stream::iter(manifest.objects.iter().filter(|it| it.end() > start));
            let checks = objects.map(|it| self.has_data(directory, it, start));
            // Without reads, the first check lists the directory for all.
            let in_flight = self.intact.as_ref().map_or(1, |_| READS_IN_FLIGHT);
            let found: Vec<bool> = checks.buffered(in_flight).try_collect().await?;
            missing += found.into_iter().filter(|is_found| !is_found).count();
        }
        Ok(missing)
    }

    async fn has_data(
        &self,
        directory: &Directory,
        object: &Entry,
        start: Offset,
    ) -> Result<bool, StoreError> {
        let name = directory.object(object.id, Kind::Data);
        let Some(intact) = &self.intact else {
            return self.exists(&name).await;
        };
        if !intact.borrow().contains(&(object.id, 0)) {
            let verify = |bytes: &[u8]| object.is_intact(bytes, start).then_some(());
            if self.read(name, verify).await?.is_none() {
                return Ok(false);
            }
            intact.borrow_mut().insert((object.id, 0));
        }
        Ok(true)
    }

    /// `None` if it is missing, or if `decode` keeps refusing it.
    async fn read<T>(
        &self,
        name: String,
        mut decode: impl FnMut(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, StoreError> {
        for _ in 0..ATTEMPTS_MAX {
            let decoded = match self.store.get(name.clone(), None).await {
                Err(error) if error.cause == Cause::NotFound => return Ok(None),
                Err(error) if error.cause == Cause::Corrupt => None,
                bytes => decode(&bytes?),
            };
            if decoded.is_some() {
                return Ok(decoded);
            }
        }
        self.corrupt.borrow_mut().insert(name);
        Ok(None)
    }

    async fn exists(&self, name: &str) -> Result<bool, StoreError> {
        let (directory, last) = name.rsplit_once('/').unwrap_or(("", name));
        let known = self.listings.borrow().get(directory).cloned();
        let listing = match known {
            Some(listing) => listing,
            None => {
                let names = self.store.list(directory.to_owned()).await?;
                let listing = Rc::new(BTreeSet::from_iter(names));
                (self.listings.borrow_mut()).insert(directory.to_owned(), listing.clone());
                listing
            }
        };
        Ok(listing.contains(last))
    }
}
