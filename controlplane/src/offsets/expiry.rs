//! Which committed offsets have been kept long enough (`offsets.retention.minutes`).
//!
//! The leader looks through its own state and proposes what it found, with the time by which it judged; `apply` looks again,
//! because an offset may have been committed anew meanwhile. As in Kafka, an offset goes when nothing was committed to its
//! partition for the retention time, or when the time that its client asked for is over, and a group goes with its last
//! offset. A group that has members is left to `unsubscribed.rs`; one that had some is as old as its last generation. Below feature level 5 only
//! its coordinator knows whether a group with generations has members: such a one is left alone too.
//!
//! A share group is never proposed, as in Kafka, because its next members would skip the records that wait. Earlier releases proposed them,
//! so `apply` still removes one.

use super::{Committed, ConsumerGroup, OffsetsState};
use crate::command::{ExpiredGroup, Expiry};
use control_api::level::Level;

/// A reset of a share group has no time. The group stays until members have come and gone.
pub(super) const RESET_TIMESTAMP_MS: i64 = 0;

/// What one command may name, so that it stays far below the longest and is applied in a moment.
const EXPIRED_PER_COMMAND_MAX: usize = 5_000;
const NAME_BYTES_PER_COMMAND_MAX: usize = 256 << 10;

impl Expiry {
    fn is_over(self, group: &ConsumerGroup, committed: &Committed) -> bool {
        if let Some(expires_ms) = committed.expires_ms {
            return self.now_ms >= expires_ms;
        }
        self.has_passed(committed.timestamp_ms) && self.is_long_empty(group)
    }

    /// Whether it has had no members for as long, if it ever had any.
    fn is_long_empty(self, group: &ConsumerGroup) -> bool {
        let emptied = group.completed.as_ref().map(|last| &last.members);
        emptied.is_none_or(|emptied| self.has_passed(emptied.timestamp_ms()))
    }

    fn has_passed(self, since_ms: i64) -> bool {
        self.now_ms.saturating_sub(since_ms) >= self.retention_ms
    }
}

impl OffsetsState {
    /// What has expired, in portions that may be proposed.
    pub fn expired(&self, expiry: Expiry) -> Vec<Vec<ExpiredGroup>> {
        let mut portions = vec![Vec::new()];
        let (mut count, mut bytes) = (0, 0);
        for (name, group) in self
            .groups
            .iter()
            .filter(|(_, group)| !group.is_share_group() && group.may_expire(self.feature_level))
        {
            if self.staged.has_group(name) {
                continue;
            }
            let over = group.offsets.iter();
            let over = over.filter(|(_, committed)| expiry.is_over(group, committed));
            let partitions: Vec<_> = over.map(|(key, _)| *key).collect();
            let nothing_left = group.offsets.is_empty() && expiry.is_long_empty(group);
            if partitions.is_empty() && !nothing_left {
                continue;
            }
            let mut partitions = partitions.as_slice();
            loop {
                if count >= EXPIRED_PER_COMMAND_MAX || bytes >= NAME_BYTES_PER_COMMAND_MAX {
                    portions.push(Vec::new());
                    (count, bytes) = (0, 0);
                }
                let room = EXPIRED_PER_COMMAND_MAX - count;
                let (now, later) = partitions.split_at(room.min(partitions.len()));
                let group = name.to_string();
                count += 1 + now.len();
                bytes += group.len();
                if let Some(portion) = portions.last_mut() {
                    let partitions = now.to_vec();
                    portion.push(ExpiredGroup { group, partitions });
                }
                partitions = later;
                if partitions.is_empty() {
                    break;
                }
            }
        }
        portions.retain(|portion| !portion.is_empty());
        portions
    }

    pub(super) fn expire(&mut self, expiry: Expiry, groups: &[ExpiredGroup]) {
        for ExpiredGroup { group, partitions } in groups {
            let known = self.groups.get(group.as_str());
            let Some(known) = known.filter(|known| {
                known.may_expire(self.feature_level) && !self.staged.has_group(group)
            }) else {
                continue;
            };
            let over = |key| {
                known
                    .offsets
                    .get(key)
                    .is_some_and(|one| expiry.is_over(known, one))
            };
            let keys: Vec<_> = partitions.iter().filter(|key| over(key)).copied().collect();
            let nothing_left = known.offsets.len() == keys.len() && expiry.is_long_empty(known);
            match nothing_left {
                true => self.remove_group(group),
                false => self.remove_offsets(group, &keys),
            }
        }
    }
}

impl ConsumerGroup {
    fn may_expire(&self, level: Level) -> bool {
        match &self.completed {
            Some(last) if self.is_share_group() => {
                level >= Level::SHARE_EXPIRY
                    && last.members.is_empty()
                    && last.members.timestamp_ms() != RESET_TIMESTAMP_MS
            }
            Some(last) => last.members.is_empty(),
            None => self.generation < 0,
        }
    }
}
