//! Protects the broker's image from controllers that have lost committed metadata, as they have after a restore from an older copy.
//!
//! Restored controllers reuse terms and indexes, so a position does not show that a stream continues the image. The deltas of each
//! new stream are therefore staged on a copy until a keep-alive's digest confirms them. A restore always ends the stream, so later
//! deltas need no check.
//!
//! ```text
//!  evidence of a rollback                                     the halt ends with
//!  the first registration's epoch is within the stored image  a keep-alive whose digest confirms the image
//!  a controller says that its log lacks the image's position  a snapshot that has everything the image has
//!  a staged delta or a snapshot goes back (`regression.rs`)   a snapshot from `millrace restore` in which nothing goes back
//!  the first digest of a stream differs
//! ```
//! A low index in a heartbeat response or a snapshot is no evidence: a deposed leader and a lagging follower send those too.
//! This file decides whether the broker is halted; `machine.rs` acts on it.

use super::image_copy::ImageCopy;
use super::regression::{Checked, check_event, check_nothing_missing, check_snapshot};
use crate::io::Instant;
use crate::shard::calls::message::Changed;
use control_api::ids::{BrokerEpoch, Position, TopicId};
use control_api::image::{MetadataEvent, MetadataImage};
use control_api::message::MetadataUpdate;
use std::collections::VecDeque;
use std::sync::Arc;

/// How long a broker waits before it opens another stream.
pub(super) const WATCH_PAUSE_MS: u64 = 100;
/// How long a halted broker ignores a stream before it tries a new one.
pub(super) const RETRY_PAUSE_MS: u64 = 5_000;
const REPORT_PAUSE_MS: u64 = 60_000;
const DELETED_TOPICS_MAX: usize = 1_024;
/// `millrace restore` adds this to the index of the image that it installs. No log grows by so much.
pub(super) const RESTORE_INDEX_STEP: u64 = 1 << 40;

/// The broker's image, and what has been seen of the stream that claims to continue it.
#[derive(Clone)]
pub(super) struct GuardedImage {
    /// What the shards and the disk get.
    accepted: ImageCopy,
    /// `accepted` plus the deltas that no digest has confirmed yet.
    staged: Option<ImageCopy>,
    stream: Stream,
    /// The index of the image on disk, until the first registration has been compared with it.
    stored_index: Option<u64>,
    /// The topics whose deletion this process saw last, oldest first.
    deleted: VecDeque<TopicId>,
    halt: Option<Halt>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stream {
    Unconfirmed,
    Confirmed,
    /// Its digest differs from that of the staged image: the next stream starts with a snapshot.
    Differs,
    /// It comes from another log: its remaining updates are ignored.
    Rejected,
}

#[derive(Clone)]
struct Halt {
    evidence: String,
    report_at: Instant,
}

/// What the caller does after an update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Outcome {
    /// The image has changed.
    pub(super) changed: bool,
    /// Open another stream after so many milliseconds.
    pub(super) watch_after_ms: Option<u64>,
}

impl GuardedImage {
    /// `stored` is the image that was on disk at the start.
    pub(super) fn new(stored: MetadataImage, now: Instant) -> GuardedImage {
        GuardedImage {
            stored_index: Some(stored.index),
            accepted: ImageCopy::new(stored, now),
            staged: None,
            stream: Stream::Unconfirmed,
            deleted: VecDeque::new(),
            halt: None,
        }
    }

    pub(super) fn image(&self) -> &Arc<MetadataImage> {
        self.accepted.image()
    }

    pub(super) fn is_halted(&self) -> bool {
        self.halt.is_some()
    }

    /// Whether the image is known to be a state of the controllers' log.
    pub(super) fn is_followed(&self) -> bool {
        self.accepted.is_followed() && !self.is_halted()
    }

    pub(super) fn divergences(&self) -> u64 {
        self.accepted.divergences()
    }

    pub(super) fn take_changes(&mut self) -> (Changed, Vec<TopicId>) {
        let (changed, deleted) = self.accepted.take_changes();
        self.deleted.extend(&deleted);
        let excess = self.deleted.len().saturating_sub(DELETED_TOPICS_MAX);
        self.deleted.drain(..excess);
        (changed, deleted)
    }

    /// Returns the position from which to open a new stream.
    pub(super) fn begin_stream(&mut self) -> Position {
        let from = match self.stream {
            Stream::Differs => Position::default(),
            Stream::Unconfirmed | Stream::Confirmed | Stream::Rejected => {
                self.newest().watched_from()
            }
        };
        self.stream = match self.image().index {
            0 => Stream::Confirmed,
            _ => Stream::Unconfirmed,
        };
        from
    }

    /// A process follows no stream before its first registration, so that entry comes after everything that it has stored.
    pub(super) fn registered(&mut self, now: Instant, epoch: BrokerEpoch) {
        if self.stored_index.take().is_some_and(|at| epoch.0 <= at) {
            self.halt(now, format!("they registered it at index {}", epoch.0));
        }
    }

    pub(super) fn take(&mut self, now: Instant, update: MetadataUpdate) -> Outcome {
        let taken = match (self.stream, update) {
            (Stream::Differs | Stream::Rejected, _) => Ok(Outcome::default()),
            (_, MetadataUpdate::Replacement(theirs)) => Err(format!(
                "their log does not contain that entry, and their last change is at term {}, index {}",
                theirs.term, theirs.index
            )),
            (_, MetadataUpdate::Snapshot(theirs)) => self.take_snapshot(theirs),
            (Stream::Confirmed, MetadataUpdate::Delta { at, events }) => Ok(Outcome {
                changed: self.accepted.advance(at, &events),
                watch_after_ms: None,
            }),
            (Stream::Confirmed, MetadataUpdate::KeepAlive { at, digest }) => {
                Ok(self.keep_alive(now, at, digest))
            }
            (Stream::Unconfirmed, MetadataUpdate::Delta { at, events }) => self.stage(at, &events),
            (Stream::Unconfirmed, MetadataUpdate::KeepAlive { at, digest }) => {
                Ok(self.confirm(now, at, digest))
            }
        };
        taken.unwrap_or_else(|evidence| {
            self.halt(now, evidence);
            self.staged = None;
            self.stream = Stream::Rejected;
            Outcome::watch_after(RETRY_PAUSE_MS)
        })
    }

    /// Logs why the broker is halted, once a minute.
    pub(super) fn report(&mut self, now: Instant) {
        let Position { term, index } = self.image().position();
        let Some(halt) = self.halt.as_mut().filter(|halt| halt.report_at <= now) else {
            return;
        };
        halt.report_at = now.after_ms(REPORT_PAUSE_MS);
        tracing::error!(
            "this broker is ahead of the controllers, which were probably restored from an older copy: its metadata is at term {term}, \
             index {index}, but {}. The broker rejects writes and deletes nothing. To recover, stop the controllers and run \
             `millrace restore` with the metadata.image files of all brokers (docs/operate/recovery.md)",
            halt.evidence
        );
    }

    fn newest(&self) -> &ImageCopy {
        self.staged.as_ref().unwrap_or(&self.accepted)
    }

    fn keep_alive(&mut self, now: Instant, at: Position, digest: u64) -> Outcome {
        let changed = self.accepted.advance(at, &[]);
        let differs = self.accepted.comes_to_differ(now, at, digest);
        Outcome {
            changed,
            watch_after_ms: differs.then_some(0),
        }
    }

    fn stage(&mut self, at: Position, events: &[MetadataEvent]) -> Result<Outcome, String> {
        if at.index <= self.newest().image().index {
            return Ok(Outcome::default());
        }
        // One entry may change a partition twice, so each event is compared with the result of those before it.
        let mut image = MetadataImage::clone(self.newest().image());
        for event in events {
            check_event(&image, event)?;
            image.apply(at, std::slice::from_ref(event));
        }
        let staged = self.staged.get_or_insert_with(|| self.accepted.clone());
        staged.advance(at, events);
        Ok(Outcome::default())
    }

    fn confirm(&mut self, now: Instant, at: Position, digest: u64) -> Outcome {
        if at.index < self.newest().image().index {
            // This controller lags. It sends a replacement if the leader does not have the position either.
            return Outcome::default();
        }
        if digest != self.newest().digest() {
            let evidence = format!("their metadata differs at index {}", at.index);
            self.halt(now, evidence);
            self.stream = Stream::Differs;
            return Outcome::watch_after(0);
        }
        let before = self.image().index;
        if let Some(staged) = self.staged.take() {
            self.accepted = staged;
        }
        self.accepted.advance(at, &[]);
        self.accept();
        Outcome {
            changed: self.image().index != before,
            watch_after_ms: None,
        }
    }

    fn take_snapshot(&mut self, theirs: MetadataImage) -> Result<Outcome, String> {
        if theirs.index < self.newest().image().index {
            tracing::debug!(
                "ignoring a metadata snapshot that is older than this broker's metadata"
            );
            return match &self.halt {
                Some(halt) => Err(halt.evidence.clone()),
                None => Ok(Outcome::watch_after(WATCH_PAUSE_MS)),
            };
        }
        self.check(&theirs)?;
        self.staged = None;
        self.accepted.replace(theirs);
        self.accept();
        Ok(Outcome {
            changed: true,
            watch_after_ms: None,
        })
    }

    fn check(&self, theirs: &MetadataImage) -> Checked {
        let ours = self.newest().image();
        check_snapshot(ours, theirs)?;
        // The operator has chosen these topics and configs, from an image that may be newer than ours.
        if theirs.index / RESTORE_INDEX_STEP > ours.index / RESTORE_INDEX_STEP {
            return Ok(());
        }
        let retained = ours.deleted_topics.all_retained().filter(|retained| {
            (theirs.undeletions.get(&retained.record.id)).is_none_or(|it| it.index < retained.index)
        });
        let mut deleted = self.deleted.iter().chain(retained.map(|it| &it.record.id));
        if let Some(topic) = deleted.find_map(|id| theirs.topics.get(id)) {
            return Err(format!("they have the deleted topic {}", topic.name));
        }
        match self.is_halted() {
            true => check_nothing_missing(ours, theirs),
            false => Ok(()),
        }
    }

    fn accept(&mut self) {
        self.stream = Stream::Confirmed;
        if self.halt.take().is_some() {
            tracing::info!("the controllers have caught up with this broker's metadata; resuming");
        }
    }

    fn halt(&mut self, now: Instant, evidence: String) {
        let report_at = self.halt.as_ref().map_or(now, |halt| halt.report_at);
        self.halt = Some(Halt {
            evidence,
            report_at,
        });
    }
}

impl Outcome {
    fn watch_after(ms: u64) -> Outcome {
        Outcome {
            changed: false,
            watch_after_ms: Some(ms),
        }
    }
}
