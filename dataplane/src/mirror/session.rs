//! The client's side of a fetch session (KIP-227): after the first request, only partitions that have changed are sent.

use super::cursor::SourceKey;
use std::collections::BTreeSet;
use std::mem::take;

const NO_SESSION: i32 = 0;
const FULL: i32 = 0;

#[derive(Default)]
pub(super) struct Session {
    id: i32,
    epoch: i32,
    changed: BTreeSet<SourceKey>,
    forgotten: BTreeSet<SourceKey>,
    /// A source that grants no session fills each response from the front, so full requests take turns in starting.
    turn: usize,
}

/// What a request says about its partitions.
#[derive(Debug, PartialEq)]
pub(super) struct Contents {
    pub(super) id: i32,
    pub(super) epoch: i32,
    pub(super) partitions: Vec<SourceKey>,
    pub(super) forgotten: Vec<SourceKey>,
}

impl Contents {
    /// A request outside any session.
    pub(super) fn single(key: SourceKey) -> Contents {
        Contents {
            id: NO_SESSION,
            epoch: -1,
            partitions: vec![key],
            forgotten: Vec::new(),
        }
    }
}

impl Session {
    /// The partition is new, or its position has moved.
    pub(super) fn note_changed(&mut self, key: SourceKey) {
        // One request cannot both remove and add a partition, and only a new entry is sure to be described in the response.
        if self.forgotten.contains(&key) {
            self.restart();
        }
        self.changed.insert(key);
    }

    pub(super) fn forget(&mut self, key: SourceKey) {
        self.changed.remove(&key);
        self.forgotten.insert(key);
    }

    /// The next request is a full one, and closes this session.
    pub(super) fn restart(&mut self) {
        self.epoch = FULL;
    }

    pub(super) fn next(&mut self, all: impl Iterator<Item = SourceKey>) -> Contents {
        let (changed, forgotten) = (take(&mut self.changed), take(&mut self.forgotten));
        let (id, epoch) = (self.id, self.epoch);
        if epoch != FULL {
            return Contents {
                id,
                epoch,
                partitions: Vec::from_iter(changed),
                forgotten: Vec::from_iter(forgotten),
            };
        }
        let mut partitions = Vec::from_iter(all);
        let first = self.turn % partitions.len().max(1);
        partitions.rotate_left(first);
        Contents {
            id,
            epoch,
            partitions,
            forgotten: Vec::new(),
        }
    }

    /// The response to `sent` has arrived, and had records for `served` partitions.
    pub(super) fn note_response(&mut self, sent: &Contents, id: i32, served: usize) {
        (self.id, self.turn) = (id, self.turn.wrapping_add(served));
        self.epoch = match id {
            NO_SESSION => FULL,
            _ => sent.epoch.checked_add(1).unwrap_or(1),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::TopicId;

    const ALL: [SourceKey; 3] = [
        (TopicId([1; 16]), 0),
        (TopicId([1; 16]), 1),
        (TopicId([1; 16]), 2),
    ];

    /// The session epoch, and the numbers of the sent and the forgotten partitions.
    fn exchange(session: &mut Session, id: i32) -> (i32, Vec<i32>, Vec<i32>) {
        let sent = session.next(ALL.into_iter());
        session.note_response(&sent, id, 1);
        let numbers = |keys: &[SourceKey]| keys.iter().map(|it| it.1).collect();
        (
            sent.epoch,
            numbers(&sent.partitions),
            numbers(&sent.forgotten),
        )
    }

    #[test]
    fn only_changes_are_sent_until_a_partition_returns_too_soon() {
        let mut session = Session::default();
        assert_eq!(exchange(&mut session, 5), (0, vec![0, 1, 2], vec![]));
        session.note_changed(ALL[1]);
        session.forget(ALL[2]);
        assert_eq!(exchange(&mut session, 5), (1, vec![1], vec![2]));
        session.forget(ALL[0]);
        session.note_changed(ALL[0]);
        assert_eq!(exchange(&mut session, 6), (0, vec![2, 0, 1], vec![]));
    }

    #[test]
    fn without_a_session_each_partition_comes_first_in_turn() {
        let mut session = Session::default();
        assert_eq!([0; 3].map(|id| exchange(&mut session, id).1[0]), [0, 1, 2]);
    }
}
