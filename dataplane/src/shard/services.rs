//! The context of the request handlers that read and write no log.

use crate::io::Io;
use crate::metrics::ShardMetrics;
use crate::partition::admission::lease::Lease;
use crate::security::Security;
use crate::shard::metadata_view::MetadataView;
use crate::shard::owner_reports::OwnerReports;
use crate::shard::peers::Peers;
use crate::shard::ready::Readiness;
use crate::shard::transaction_router::TransactionRouter;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use std::rc::Rc;
use std::sync::Arc;

/// The metadata, and the ways to call coordinators and controllers.
pub(crate) struct Services<I: Io> {
    pub(crate) broker: BrokerId,
    pub(crate) io: I,
    pub(crate) metadata: Rc<MetadataView<I>>,
    pub(crate) lease: Lease,
    pub(crate) peers: Rc<Peers<I>>,
    pub(crate) transaction_router: Rc<TransactionRouter<I>>,
    pub(super) owner_reports: Rc<OwnerReports>,
    pub(crate) readiness: Readiness<I>,
    pub(crate) security: Arc<Security>,
    pub(crate) metrics: Rc<ShardMetrics>,
}

impl<I: Io> Services<I> {
    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.metadata.image()
    }

    /// Unlike [`Self::image`], it does not write to the reference count that all shards share.
    #[inline]
    pub(crate) fn with_image<R>(&self, read: impl FnOnce(&MetadataImage) -> R) -> R {
        self.metadata.with_image(read)
    }
}
