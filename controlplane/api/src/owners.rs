//! Tells the controllers which principal uses a group or a transactional id. Needs level 11.
//!
//! The calls and commands are released and cannot grow. So a report is a [`GroupChange`] whose
//! epoch no coordinator has, and whose only offset has the principal as its metadata.

use crate::groups::{Authority, GroupAction, GroupChange, PartitionOffset};
use crate::ids::TopicId;

const REPORT_EPOCH: i32 = i32::MIN;

const NAME_BYTES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Subject<'a> {
    Group(&'a str),
    TransactionalId(&'a str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnerReport<'a> {
    pub subject: Subject<'a>,
    pub principal: &'a str,
}

impl<'a> Subject<'a> {
    pub fn name(self) -> &'a str {
        match self {
            Subject::Group(name) | Subject::TransactionalId(name) => name,
        }
    }

    pub fn is_group(self) -> bool {
        matches!(self, Subject::Group(_))
    }
}

impl<'a> OwnerReport<'a> {
    pub fn new(subject: Subject<'a>, principal: &'a str) -> Self {
        let principal = shortened(principal);
        OwnerReport { subject, principal }
    }

    /// `None` for an ordinary change.
    pub fn of(change: &'a GroupChange) -> Option<Self> {
        let GroupAction::Commit(offsets) = &change.action else {
            return None;
        };
        let subject = match (change.by.epoch, change.by.number) {
            (REPORT_EPOCH, 0) => Subject::Group(&change.group),
            (REPORT_EPOCH, 1) => Subject::TransactionalId(&change.group),
            _ => return None,
        };
        Some(OwnerReport::new(subject, &offsets.first()?.metadata))
    }

    pub fn to_change(self) -> GroupChange {
        GroupChange {
            group: self.subject.name().to_owned(),
            by: Authority {
                epoch: REPORT_EPOCH,
                number: u64::from(!self.subject.is_group()),
            },
            action: GroupAction::Commit(vec![PartitionOffset {
                topic: TopicId([0; 16]),
                partition: 0,
                offset: 0,
                leader_epoch: 0,
                metadata: self.principal.to_owned(),
                timestamp_ms: 0,
                retention_ms: 0,
            }]),
        }
    }
}

/// An owner's name, cut to a length that suits a report, a message or a label.
pub fn shortened(name: &str) -> &str {
    let mut prefixes = (0..=name.len().min(NAME_BYTES_MAX)).rev();
    prefixes.find_map(|end| name.get(..end)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_name_is_cut_between_characters() {
        assert_eq!(shortened("User:alice"), "User:alice");
        assert_eq!(shortened(&"€".repeat(100)), "€".repeat(85));
    }
}
