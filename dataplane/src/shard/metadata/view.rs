//! The cluster metadata as one shard has applied it. Only `reconcile.rs` changes it.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use control_api::ids::BrokerEpoch;
use control_api::image::MetadataImage;

use crate::io::{Instant, Io};
use crate::task::event::Event;
use crate::task::select;

pub(crate) struct MetadataView<I: Io> {
    io: I,
    pub(in crate::shard) image: RefCell<Arc<MetadataImage>>,
    pub(in crate::shard) registered: Cell<bool>,
    pub(in crate::shard) complete: Cell<bool>,
    pub(in crate::shard) registration: Cell<Option<BrokerEpoch>>,
    stored_index: Arc<AtomicU64>,
    /// Notified when the metadata changes, and when a partition opens or closes.
    pub(crate) changed: Event,
}

impl<I: Io> MetadataView<I> {
    pub(in crate::shard) fn new(io: I, stored_index: Arc<AtomicU64>) -> Self {
        MetadataView {
            io,
            image: RefCell::default(),
            registered: Cell::new(false),
            complete: Cell::new(false),
            registration: Cell::new(None),
            stored_index,
            changed: Event::default(),
        }
    }

    pub(crate) fn image(&self) -> Arc<MetadataImage> {
        self.image.borrow().clone()
    }

    /// Unlike [`MetadataView::image`], it does not write to the reference count that all shards share.
    #[inline]
    pub(crate) fn with_image<R>(&self, read: impl FnOnce(&MetadataImage) -> R) -> R {
        read(&self.image.borrow())
    }

    /// Whether the metadata shows this process as a broker in service.
    pub(crate) fn is_registered(&self) -> bool {
        self.registered.get()
    }

    /// Whether the metadata has once known every topic of which this broker had a replica.
    #[inline]
    pub(crate) fn is_complete(&self) -> bool {
        self.complete.get()
    }

    /// The epoch of this process's registration with the controllers, if it has one.
    pub(crate) fn registration(&self) -> Option<BrokerEpoch> {
        self.registration.get()
    }

    /// The index of the metadata that is on the broker's disk.
    pub(crate) fn stored_index(&self) -> u64 {
        self.stored_index.load(Ordering::Acquire)
    }

    /// Waits until the image fulfils `condition`. Returns false if it did not within `wait_ms_max`.
    pub(crate) async fn wait_for_image(
        &self,
        wait_ms_max: u64,
        condition: impl Fn(&MetadataImage) -> bool,
    ) -> bool {
        let deadline = self.io.now().after_ms(wait_ms_max);
        self.wait_until(deadline, || condition(&self.image.borrow()))
            .await
    }

    /// Checks `condition` after each change. Returns false if it did not hold by the deadline.
    pub(crate) async fn wait_until(&self, deadline: Instant, condition: impl Fn() -> bool) -> bool {
        loop {
            let seen = self.changed.generation();
            if condition() {
                return true;
            }
            let timeout = self.io.sleep_until(deadline);
            if !select::first(self.changed.changed_since(seen), timeout).await {
                return false;
            }
        }
    }
}
