//! The log start moves only as far as retention or a DeleteRecords request allows, and deleted records do not come back.

use control_api::image::TopicRecord;

use crate::cluster::coverage::Effect;

/// More than a record adds to a log beside its value, even if it is alone in its batch.
const RECORD_OVERHEAD_BYTES: u64 = 80;

/// What may have been deleted from one partition, and what must have been.
#[derive(Clone, Default)]
pub struct LogStart {
    retention_bytes: Option<u64>,
    retention_ms: Option<i64>,
    /// An upper bound of all that producers have added to the log.
    sent_bytes: u64,
    /// The highest log start that was seen and found justified, and the share of `sent_bytes` that lies before it.
    verified: i64,
    deleted_bytes: u64,
    /// The highest offset of any DeleteRecords request, and of those that may take effect after the last unclean election.
    requested_ever: i64,
    requested: i64,
    /// The highest offset of a request without a response. It may arrive at any time.
    unanswered: i64,
    acknowledged: Deletion,
    /// A leader was elected from outside the ISR.
    had_leader_outside_isr: bool,
    /// A replica's stored log start was damaged or restored from a copy.
    may_regress: bool,
    /// A replica that lost a file has no segment below this offset.
    destroyed_before: i64,
    /// The same at the last unclean election, which may have elected that replica without its first segment.
    lost_before: i64,
}

/// A DeleteRecords request that a leader has acknowledged.
#[derive(Clone, Copy, Debug, Default)]
pub struct Deletion {
    pub before: i64,
    pub leader_epoch: i32,
}

/// A record that lies before the log start.
pub struct DeletedRecord {
    pub offset: i64,
    pub value_bytes: usize,
    /// By the clock that is furthest ahead; `None` if the record's timestamp is unknown.
    pub age_ms: Option<i64>,
    /// It was appended after the last unclean election, so earlier requests did not mean it.
    pub is_new: bool,
}

impl LogStart {
    pub fn new(topic: &TopicRecord) -> LogStart {
        let config = |name: &str| topic.configs.get(name);
        LogStart {
            retention_bytes: config("retention.bytes").map(|text| text.parse().unwrap()),
            retention_ms: config("retention.ms").map(|text| text.parse().unwrap()),
            ..LogStart::default()
        }
    }

    pub fn may_move(&self) -> bool {
        self.retention_bytes.is_some() || self.retention_ms.is_some() || self.requested_ever > 0
    }

    /// Whether some replica's log start may ever have been beyond the offset.
    pub fn may_have_passed(&self, offset: i64) -> bool {
        offset < self.highest_possible()
    }

    /// No replica's log start has ever been higher.
    pub fn highest_possible(&self) -> i64 {
        match self.retention_bytes.is_some() || self.retention_ms.is_some() {
            true => i64::MAX,
            false => self.requested_ever,
        }
    }

    /// Whether a leader may have deleted the offset on request, and a later one may have it again.
    pub fn may_have_reappeared(&self, offset: i64) -> bool {
        offset < self.requested_ever && (self.had_leader_outside_isr || self.may_regress)
    }

    pub fn note_missing_file(&mut self, first_base: i64) {
        self.destroyed_before = self.destroyed_before.max(first_base);
    }

    /// The log may start anywhere up to here without any deletion.
    pub fn lost_before(&self) -> i64 {
        self.lost_before
    }

    pub fn verified(&self) -> i64 {
        self.verified
    }

    pub fn note_sent(&mut self, value_bytes: usize) {
        self.sent_bytes += value_bytes as u64 + RECORD_OVERHEAD_BYTES;
    }

    /// A request is about to be sent. Returns what to pass to [`LogStart::note_response`]; there is one request at a time.
    pub fn note_request(&mut self, before: i64) -> i64 {
        self.requested_ever = self.requested_ever.max(before);
        self.requested = self.requested.max(before);
        let earlier = self.unanswered;
        self.unanswered = earlier.max(before);
        earlier
    }

    pub fn note_response(&mut self, earlier: i64, deletion: Deletion) {
        self.unanswered = earlier;
        if deletion.before > self.acknowledged.before {
            self.acknowledged = deletion;
        }
    }

    /// What leaders of that epoch or a later one must not serve any more.
    pub fn acknowledged(&self) -> Deletion {
        match self.may_regress {
            true => Deletion::default(),
            false => self.acknowledged,
        }
    }

    pub fn allow_regress(&mut self) {
        self.may_regress = true;
    }

    /// Such a leader may have missed a deletion that was not acknowledged.
    pub fn note_leader_outside_isr(&mut self) {
        self.had_leader_outside_isr = true;
    }

    /// After an unclean election the offsets are used again, and the new leader may have missed any deletion.
    pub fn note_unclean_election(&mut self) {
        self.requested = self.unanswered;
        self.lost_before = self.destroyed_before;
        self.acknowledged = Deletion::default();
        (self.verified, self.deleted_bytes) = (0, 0);
    }

    /// Takes deleted records in order. Returns which retention rule allowed it, if no request did, or an error if nothing did.
    pub fn justify(&mut self, record: &DeletedRecord) -> Result<Option<Effect>, String> {
        self.verified = record.offset + 1;
        self.deleted_bytes += record.value_bytes as u64 + RECORD_OVERHEAD_BYTES;
        let left_bytes = self.sent_bytes.saturating_sub(self.deleted_bytes);
        let requested = match record.is_new {
            true => self.requested,
            false => self.requested_ever,
        };
        let is_aged = |limit| record.age_ms.is_none_or(|age| age > limit);
        if record.offset < requested {
            Ok(None)
        } else if self.retention_bytes.is_some_and(|min| left_bytes >= min) {
            Ok(Some(Effect::RecordDeletedBySize))
        } else if self.retention_ms.is_some_and(is_aged) {
            Ok(Some(Effect::RecordDeletedByAge))
        } else {
            Err(format!(
                "DeleteRecords asked for {requested}, at most {left_bytes} bytes follow, and its age is {:?} ms",
                record.age_ms
            ))
        }
    }
}
