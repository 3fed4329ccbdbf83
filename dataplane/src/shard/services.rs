//! The part of a shard that gives no access to its logs. Handlers and tasks that need no more take
//! only this.

use crate::io::{Instant, Io};
use crate::metrics::ShardMetrics;
use crate::partition::admission::lease::Lease;
use crate::security::Security;
use crate::settings::ShardSettings;
use crate::shard::calls::peers::Peers;
use crate::shard::calls::transaction_router::TransactionRouter;
use crate::shard::metadata::ready::Readiness;
use crate::shard::metadata::view::MetadataView;
use crate::shard::owner_reports::OwnerReports;
use crate::shard::schemas::schema_cache::SchemaCache;
use crate::shard::schemas::schema_index::SchemaIndex;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::secured::SecretSource;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

/// The metadata, and the ways to call coordinators and controllers.
pub struct Services<I: Io> {
    pub broker: BrokerId,
    pub io: I,
    pub(crate) metadata: Rc<MetadataView<I>>,
    pub(crate) lease: Lease,
    pub(crate) peers: Rc<Peers<I>>,
    pub(crate) transaction_router: Rc<TransactionRouter<I>>,
    pub(super) owner_reports: Rc<OwnerReports>,
    pub(super) schema_cache: SchemaCache,
    pub(super) schema_index: SchemaIndex,
    pub(crate) readiness: Readiness<I>,
    pub security: Arc<Security>,
    /// Authenticates replication streams.
    pub(crate) secret: SecretSource,
    pub metrics: Rc<ShardMetrics>,
    pub settings: ShardSettings,
    pub(crate) started_at: Instant,
    pub(crate) stopping: Cell<bool>,
}

impl<I: Io> Services<I> {
    pub fn image(&self) -> Arc<MetadataImage> {
        self.metadata.image()
    }

    /// Unlike [`Self::image`], it does not write to the reference count that all shards share.
    #[inline]
    pub fn with_image<R>(&self, read: impl FnOnce(&MetadataImage) -> R) -> R {
        self.metadata.with_image(read)
    }
}
