//! Moves a tiered log's producer state to and from the object store.
//!
//! A retried batch may be in the remote tier only. A log that has lost the state of its earlier batches has a marker file until it has
//! that state back.

use std::io;

use crate::io::Io;
use crate::log::format::checkpoint::Checkpoint;
use crate::log::format::codec::CodecError;
use crate::log::handle::Log;
use crate::log::producers::Producers;
use crate::log::recovery::loss::{MISSING_PRODUCERS, mark_missing_producers};
use crate::log::segments::segment::ignore_missing;
use crate::log::types::{LogError, Offset};

pub fn decode_producers(bytes: &[u8]) -> Result<Producers, CodecError> {
    Checkpoint::decode(bytes).map(|it| it.producers)
}

impl<I: Io> Log<I> {
    /// Whether it may not know of producers whose batches lie before the log start.
    pub fn lacks_producers(&self) -> bool {
        self.0.lacks_producers.get()
    }

    /// Call it before the log start moves past batches that the log never had.
    pub async fn mark_lacking_producers(&self) -> io::Result<()> {
        self.0.lacks_producers.set(true);
        mark_missing_producers(&self.0.state.io, &self.0.state.directory).await
    }

    /// The state at `offset` of the producers that may still retry a batch before it. `None` if there are none.
    pub fn encode_producers(&self, offset: Offset) -> Option<Vec<u8>> {
        let checkpoint = Checkpoint {
            producers: self.0.producers.borrow().sequences_before(offset),
            ..Checkpoint::of_start(offset, offset)
        };
        (checkpoint.producers.len() > 0).then(|| checkpoint.encode())
    }

    /// Takes what `stored` has about the batches before the log start. After an error the state is complete only in memory.
    pub async fn add_earlier_producers(&self, stored: &Producers) -> Result<(), LogError> {
        self.cut_has_ended().await;
        let (state, mut earlier) = (&self.0.state, stored.sequences_before(self.log_start()));
        earlier.expire(
            state.io.wall_clock_ms(),
            self.config().producer_expiration_ms,
        );
        self.0.producers.borrow_mut().add_earlier(&earlier);
        self.0.producer_account.update();
        self.0.lacks_producers.set(false);
        // Such a log stores no checkpoint.
        if self.needs_rescan() || state.is_closed() {
            return Ok(());
        }
        self.store_checkpoint(false).await?;
        // A truncation has found the marker, and recovered without the state.
        if self.lacks_producers() || self.is_being_cut() {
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
