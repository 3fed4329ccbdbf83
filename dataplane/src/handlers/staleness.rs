//! What a broker answers until its metadata is current.
//!
//! It starts from the metadata that it stored, which may lack topics and name it as a coordinator that it no longer is. Clients take
//! "unknown" and "none" for final, so a request first waits for current metadata, and otherwise gets a retriable error in their place.

use super::admin::Refusal;
use crate::io::Io;
use crate::shard::services::Services;
use wire::{ApiKey, ErrorCode};

/// Requests wait until this long after the start. If the controllers are away for longer, stored partitions are served without delay.
const WAIT_MS_MAX: u64 = 5_000;

/// Reads do not wait: what they find in the stored metadata is committed.
pub(crate) async fn wait_for_current_metadata<I: Io>(services: &Services<I>, api: ApiKey) {
    let is_read = matches!(
        api,
        ApiKey::ApiVersions | ApiKey::Fetch | ApiKey::ListOffsets | ApiKey::OffsetForLeaderEpoch
    );
    if !is_read && !services.metadata.is_complete() {
        let deadline = services.started_at.after_ms(WAIT_MS_MAX);
        services
            .metadata
            .wait_until(deadline, || services.metadata.is_complete())
            .await;
    }
}

/// Whether the metadata was stale when a handler looked at it. Take it before or with the metadata, never after an await.
#[derive(Clone, Copy)]
pub(super) struct Staleness {
    is_starting: bool,
    is_replaced: bool,
}

impl Staleness {
    pub(super) fn of<I: Io>(services: &Services<I>) -> Staleness {
        Staleness {
            is_starting: !services.metadata.is_complete(),
            is_replaced: false,
        }
    }

    /// Also asks whether this broker was replaced while cut from the controllers.
    pub(super) fn of_coordinator<I: Io>(services: &Services<I>) -> Staleness {
        Staleness {
            is_replaced: services.lease.is_replaced(),
            ..Staleness::of(services)
        }
    }

    fn replace(self, error: ErrorCode, retriable: ErrorCode) -> ErrorCode {
        match error {
            ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId if self.is_starting => {
                retriable
            }
            error => error,
        }
    }

    /// For requests to a partition's leader.
    pub(super) fn of_partition(self, error: ErrorCode) -> ErrorCode {
        self.replace(error, ErrorCode::NotLeaderOrFollower)
    }

    /// For questions that only the current leader can answer. The stored metadata may name this broker as a leader that it no longer is.
    pub(super) fn check_leader(self) -> Result<(), ErrorCode> {
        match self.is_starting {
            true => Err(ErrorCode::NotLeaderOrFollower),
            false => Ok(()),
        }
    }

    /// For descriptions of topics.
    pub(super) fn of_topic(self, error: ErrorCode) -> ErrorCode {
        self.replace(error, ErrorCode::LeaderNotAvailable)
    }

    /// For a whole administrative request.
    pub(super) fn check_admin(self) -> Result<(), Refusal> {
        if self.is_starting {
            Err(not_current())
        } else {
            Ok(())
        }
    }

    /// For requests to a group's coordinator.
    pub(super) fn check_coordinator(self) -> Result<(), ErrorCode> {
        match self.is_starting {
            true => Err(ErrorCode::CoordinatorLoadInProgress),
            false if self.is_replaced => Err(ErrorCode::CoordinatorNotAvailable),
            false => Ok(()),
        }
    }
}

fn not_current() -> Refusal {
    let text = "The broker has not received current metadata from the controllers yet.";
    Refusal::new(ErrorCode::RequestTimedOut, text)
}
