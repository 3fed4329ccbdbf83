//! Writes the objects that hold pieces of many partitions.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;

use control_api::tiering::ObjectId;

use crate::io::Io;
use crate::io::objects::StoreError;
use crate::log::remote::tier::RemoteTier;
use crate::messages::backup::catalog::{BackupNames, Piece};

pub(super) struct SharedWriter<'a, I: Io> {
    tier: &'a RemoteTier<I>,
    names: &'a BackupNames,
    id: Cell<ObjectId>,
    bytes: RefCell<Vec<u8>>,
    /// The objects that could not be stored, and why the last one failed.
    lost: RefCell<BTreeSet<ObjectId>>,
    failure: RefCell<Option<StoreError>>,
}

impl<'a, I: Io> SharedWriter<'a, I> {
    pub(super) fn new(tier: &'a RemoteTier<I>, names: &'a BackupNames, sequence: u64) -> Self {
        SharedWriter {
            tier,
            names,
            id: Cell::new(tier.new_id(sequence)),
            bytes: RefCell::default(),
            lost: RefCell::default(),
            failure: RefCell::default(),
        }
    }

    /// The piece counts only if [`SharedWriter::is_lost`] is false after the last flush.
    pub(super) async fn add(&self, batches: Vec<u8>, end: i64, level: u8) -> Piece {
        let position = self.bytes.borrow().len();
        self.bytes.borrow_mut().extend_from_slice(&batches);
        let piece = Piece {
            object: self.id.get(),
            position: position as u32,
            bytes: batches.len() as u32,
            crc: crc32c::crc32c(&batches),
            end,
            level,
        };
        let is_full = position + batches.len() >= self.tier.object_bytes() / 2;
        drop(batches);
        if is_full {
            self.flush().await;
        }
        self.tier.store.admit_upload(piece.bytes as usize).await;
        piece
    }

    pub(super) async fn flush(&self) {
        let bytes = self.bytes.take();
        if bytes.is_empty() {
            return;
        }
        let id = self.id.replace(self.tier.new_id(self.id.get().sequence));
        let name = self.names.shared(id);
        if let Err(error) = self.tier.put_records(name, Arc::new(bytes)).await {
            self.lost.borrow_mut().insert(id);
            self.failure.replace(Some(error));
        }
    }

    pub(super) fn is_lost(&self, piece: &Piece) -> bool {
        self.lost.borrow().contains(&piece.object)
    }

    pub(super) fn failure(&self) -> Option<StoreError> {
        self.failure.borrow().clone()
    }
}
