//! Moves a tiered log's producer state to and from the object store.
//!
//! A retried batch may be in the remote tier only. A log that has lost the state of its earlier batches has a marker file until it has
//! that state back.

use std::cell::{Cell, RefCell};
use std::io;

use crate::io::Io;
use crate::log::checkpointer::Checkpointer;
use crate::log::checkpoints::Checkpoints;
use crate::log::format::checkpoint::Checkpoint;
use crate::log::format::codec::CodecError;
use crate::log::producer_budget::ProducerAccount;
use crate::log::producers::Producers;
use crate::log::recovery::loss::{MISSING_PRODUCERS, mark_missing_producers};
use crate::log::segments::segment::ignore_missing;
use crate::log::state::LogState;
use crate::log::types::{LogError, Offset};

pub fn decode_producers(bytes: &[u8]) -> Result<Producers, CodecError> {
    Checkpoint::decode(bytes).map(|it| it.producers)
}

#[derive(Default)]
pub(crate) struct TieredProducersState {
    /// The state of the batches before the log start offset is missing.
    lacks_producers: Cell<bool>,
}

/// Saves and restores the producer state of batches in the remote tier.
pub struct TieredProducers<'a, I: Io> {
    pub(crate) state: &'a LogState<I>,
    pub(crate) producers: &'a RefCell<Producers>,
    pub(crate) checkpointer: &'a Checkpointer<I>,
    pub(crate) producer_account: &'a ProducerAccount,
    pub(crate) checkpoints: Checkpoints<'a, I>,
    pub(crate) own: &'a TieredProducersState,
}

impl<I: Io> TieredProducers<'_, I> {
    /// Whether it may not know of producers whose batches lie before the log start.
    pub fn lacks_producers(&self) -> bool {
        self.own.lacks_producers.get()
    }

    /// Records whether recovery found the marker file.
    pub(super) fn note_recovery(&self, found_marker: bool) {
        self.own.lacks_producers.update(|it| it || found_marker);
    }

    /// Call it before the log start moves past batches that the log never had.
    pub async fn mark_lacking_producers(self) -> io::Result<()> {
        self.own.lacks_producers.set(true);
        mark_missing_producers(&self.state.io, &self.state.directory).await
    }

    /// The state at `offset` of the producers that may still retry a batch before it. `None` if there are none.
    pub fn encode_producers(&self, offset: Offset) -> Option<Vec<u8>> {
        let checkpoint = Checkpoint {
            producers: self.producers.borrow().sequences_before(offset),
            ..Checkpoint::of_start(offset, offset)
        };
        (checkpoint.producers.len() > 0).then(|| checkpoint.encode())
    }

    /// Takes what `stored` has about the batches before the log start. After an error the state is complete only in memory.
    pub async fn add_earlier_producers(self, stored: &Producers) -> Result<(), LogError> {
        self.state.truncation_ended().await;
        let (state, mut earlier) = (
            self.state,
            stored.sequences_before(self.state.progress.log_start()),
        );
        earlier.expire(
            state.io.clock().latest_ms,
            self.state.config.get().producer_expiration_ms,
        );
        self.producers.borrow_mut().add_earlier(&earlier);
        self.producer_account.update();
        self.own.lacks_producers.set(false);
        // Such a log stores no checkpoint.
        if self.checkpointer.is_held() || state.is_closed() {
            return Ok(());
        }
        self.checkpoints.store_checkpoint(false).await?;
        // A truncation has found the marker, and recovered without the state.
        if self.lacks_producers() || self.state.is_truncating() {
            return Ok(());
        }
        Ok(ignore_missing(
            state
                .io
                .remove_file(&state.directory.join(MISSING_PRODUCERS))
                .await,
        )?)
    }
}
