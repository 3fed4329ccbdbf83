//! Computes the checkpoint and the index of a log as it will be after a truncation, so that reopening it reads next to nothing.

use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use crate::io::Io;
use crate::log::format::checkpoint::{Checkpoint, RecoveryPoint};
use crate::log::limits::SEGMENTS_MAX;
use crate::log::producers::{Producers, Sequenced};
use crate::log::segments::scan::Scanner;
use crate::log::segments::segment::Segment;
use crate::log::truncate::Truncation;
use crate::log::types::Offset;

impl<I: Io> Truncation<'_, I> {
    /// The checkpoint of the log without the batches from `point` on. Everything is flushed, and nothing is appended meanwhile.
    pub(super) async fn checkpoint_at(&self, point: RecoveryPoint) -> io::Result<Checkpoint> {
        let segments = self.state.segments.snapshot();
        let (closed, removed): (Vec<_>, Vec<_>) =
            (segments.into_iter()).partition(|segment| segment.base < point.segment);
        let mut epochs = self.state.epochs.borrow().clone();
        epochs.truncate(point.offset);
        let mut producers = self.log.0.checkpointer.storable(&self.log.0.producers);
        let first_removed = self.first_removed(&producers, &removed, point).await?;
        producers.rewind(point.offset, &first_removed);
        Ok(Checkpoint {
            clean: false,
            log_start: self.log.log_start(),
            high_watermark: self.log.high_watermark().min(point.offset),
            recovery: point,
            epochs,
            segments: (closed.iter().take(SEGMENTS_MAX))
                .map(|segment| segment.summary())
                .collect(),
            producers,
            arrivals: self.state.arrivals.borrow().clone(),
        })
    }

    /// The first removed batch of each producer that loses all of its remembered batches. Reads only what is removed.
    async fn first_removed(
        &self,
        producers: &Producers,
        removed: &[Rc<Segment<I>>],
        point: RecoveryPoint,
    ) -> io::Result<BTreeMap<i64, Sequenced>> {
        let mut wanted = producers.only_from(point.offset);
        let mut found = BTreeMap::new();
        let (mut position, mut next) = (point.position, point.offset);
        for segment in removed.iter().filter(|segment| segment.bytes.get() > 0) {
            if wanted.is_empty() {
                break;
            }
            let mut scanner = Scanner::open(&self.state.io, segment.path()).await?;
            while !wanted.is_empty()
                && let Some(header) = scanner.header(position, next..=next).await?
                && let Ok(bytes) = header.batch_bytes()
            {
                if let Some(batch) = Sequenced::of(&header)
                    && wanted.remove(&batch.producer_id)
                {
                    found.insert(batch.producer_id, batch);
                }
                position += bytes as u64;
                next = Offset(header.last_offset() + 1);
            }
            position = 0;
        }
        Ok(found)
    }
}
