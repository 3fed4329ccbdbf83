//! Stores the parts of one snapshot: the pages of the `offsets` state, and then the image.

use std::sync::Arc;

use anyhow::Result;
use control_api::calls::{BeginExport, ReadExport};
use control_api::image::MetadataImage;
use control_api::offsets_export::ExportPage;
use control_api::secured::SecretSource;
use control_api::tiering::StoreClaim;

use crate::io::Io;
use crate::log::remote::snapshot::{BackupParts, SnapshotId, encode_first_part, encode_page};
use crate::messages::backup::catalog::Catalog;
use crate::shard::task_state::TieringContext;

pub(crate) struct PartWriter<'a, I: Io> {
    context: &'a TieringContext<I>,
    claim: StoreClaim,
    image: Arc<MetadataImage>,
    snapshot: SnapshotId,
}

impl<'a, I: Io> PartWriter<'a, I> {
    pub(crate) fn new(
        context: &'a TieringContext<I>,
        claim: StoreClaim,
        image: Arc<MetadataImage>,
        taken_ms: i64,
    ) -> Self {
        let snapshot = SnapshotId {
            id: context.partitions.remote.new_id(claim.sequence),
            offset_pages: 0,
            taken_ms,
        };
        PartWriter {
            context,
            claim,
            image,
            snapshot,
        }
    }

    /// The offsets are read after the image, so a group is not behind the tiered records that a
    /// restore brings back. `paused` is the catalog of a paused backup.
    pub(crate) async fn store_without_cut(
        &mut self,
        paused: Option<Arc<Catalog>>,
    ) -> Result<SnapshotId> {
        let context = self.context;
        let token = context.io.random_u64();
        context.peers.call_controller(BeginExport { token }).await?;
        if let Some(last) = self.store_pages_but_last(token, |_| ()).await? {
            self.store_page(last).await?;
        }
        self.store_image(paused.map(|it| (it, None))).await
    }

    /// `token` names an export that has begun. Returns the last page, if there is any.
    pub(crate) async fn store_pages_but_last(
        &mut self,
        token: u64,
        mut inspect: impl FnMut(&ExportPage),
    ) -> Result<Option<ExportPage>> {
        let mut last: Option<ExportPage> = None;
        for number in 0.. {
            let peers = &self.context.peers;
            let page = peers.call_controller(ReadExport { token, number }).await?;
            if page.is_empty() {
                break;
            }
            inspect(&page);
            if let Some(previous) = last.replace(page) {
                self.store_page(previous).await?;
            }
        }
        Ok(last)
    }

    async fn store_page(&mut self, page: ExportPage) -> Result<()> {
        self.snapshot.offset_pages += 1;
        let level = self.image.feature_level;
        let name = self.part_name(self.snapshot.offset_pages);
        let store = &self.context.partitions.remote.store;
        Ok(store
            .put_encoded(name, Box::new(move || encode_page(level, page)))
            .await?)
    }

    /// The last part. A backup adds its catalog and the last page.
    pub(crate) async fn store_image(
        &self,
        backup: Option<(Arc<Catalog>, Option<ExportPage>)>,
    ) -> Result<SnapshotId> {
        let secret = match &self.context.secret {
            SecretSource::File(secret) => Some(secret.clone()),
            SecretSource::None | SecretSource::Tls(_) => None,
        };
        let name = self.part_name(0);
        let salt = format!("{name} {}", self.claim.token);
        let image = self.image.clone();
        let encode = move || {
            let parts = backup.map(|(catalog, page)| BackupParts {
                catalog: catalog.encode(image.feature_level),
                last_page: page.map_or_else(Vec::new, |it| encode_page(image.feature_level, it)),
            });
            encode_first_part(&image, secret.as_ref(), salt.as_bytes(), parts.as_ref())
        };
        let store = &self.context.partitions.remote.store;
        store.put_encoded(name, Box::new(encode)).await?;
        Ok(self.snapshot)
    }

    /// After a failure. What stays goes with the old snapshots.
    pub(crate) async fn discard(&self) {
        let names = Vec::from_iter((1..=self.snapshot.offset_pages).map(|it| self.part_name(it)));
        if !names.is_empty() {
            let _ = self.context.partitions.remote.store.delete(names).await;
        }
    }

    fn part_name(&self, part: u32) -> String {
        self.snapshot.part_name(&self.image.cluster_id, part)
    }
}
