//! Verifies that a store has every object that a snapshot needs.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use control_api::image::MetadataImage;
use control_api::share::PartitionId;
use control_api::tiering::{ObjectId, RemoteLog};
use futures::{StreamExt, TryStreamExt, stream};

use crate::io::objects::{Cause, ObjectStore, StoreError};
use crate::log::remote::format::{Directory, Kind, Manifest};
use crate::log::remote::store::corrupt;
use crate::messages::catalog::{BackupNames, Catalog};

const PARTITIONS_IN_FLIGHT: usize = 32;

/// Remembers its listings, because consecutive snapshots share most objects.
pub(super) struct ObjectCheck<'a> {
    store: &'a dyn ObjectStore,
    listings: RefCell<BTreeMap<String, Rc<BTreeSet<String>>>>,
}

impl<'a> ObjectCheck<'a> {
    pub(super) fn new(store: &'a dyn ObjectStore) -> Self {
        ObjectCheck {
            store,
            listings: RefCell::default(),
        }
    }

    /// For each partition that lacks objects, how many. A lost manifest counts as one.
    pub(super) async fn missing(
        &self,
        image: &MetadataImage,
        catalog: Option<&Catalog>,
    ) -> Result<BTreeMap<PartitionId, usize>, StoreError> {
        let names = BackupNames::new(&image.cluster_id);
        let mut missing = BTreeMap::new();
        let mut logs = Vec::new();
        for (key, state) in image.replica_states.iter() {
            let located = |it| (*key, Directory::of(&image.cluster_id, &it, key.1), it);
            logs.extend(state.remote.filter(|it| !it.is_empty()).map(located));
        }
        for (key, entry) in catalog.iter().flat_map(|it| &it.partitions) {
            let located = |it: RemoteLog| (*key, names.base(it.generation, *key), it);
            logs.extend(entry.copy.base.map(located));
            for piece in &entry.copy.pieces {
                if !self.exists(&names.shared(piece.object)).await? {
                    *missing.entry(*key).or_default() += 1;
                }
            }
        }
        let checks = stream::iter(logs).map(async |(key, directory, remote)| {
            Ok::<_, StoreError>((key, self.missing_of_log(&directory, &remote).await?))
        });
        let counts: Vec<_> = checks.buffered(PARTITIONS_IN_FLIGHT).try_collect().await?;
        for (key, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            *missing.entry(key).or_default() += count;
        }
        Ok(missing)
    }

    async fn missing_of_log(
        &self,
        directory: &Directory,
        remote: &RemoteLog,
    ) -> Result<usize, StoreError> {
        let mut manifests = vec![remote.manifest.id];
        let mut missing = 0;
        while let Some(id) = manifests.pop() {
            let Some(manifest) = self.read_manifest(directory, id).await? else {
                missing += 1;
                continue;
            };
            let pages = manifest.pages.iter().filter(|it| it.end().0 > remote.start);
            manifests.extend(pages.map(|it| it.id));
            for object in manifest
                .objects
                .iter()
                .filter(|it| it.end().0 > remote.start)
            {
                let name = directory.object(object.id, Kind::Data);
                missing += usize::from(!self.exists(&name).await?);
            }
        }
        Ok(missing)
    }

    /// `None` if it is missing or corrupt.
    async fn read_manifest(
        &self,
        directory: &Directory,
        id: ObjectId,
    ) -> Result<Option<Manifest>, StoreError> {
        let name = directory.object(id, Kind::Manifest);
        let bytes = self.store.get(name.clone(), None).await;
        match bytes.and_then(|it| Manifest::decode(&it).map_err(|error| corrupt(&name, error))) {
            Err(error) if matches!(error.cause, Cause::NotFound | Cause::Corrupt) => Ok(None),
            read => read.map(Some),
        }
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
