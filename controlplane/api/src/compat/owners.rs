//! An owner is a [`GroupChange`] whose epoch no coordinator has, and whose only offset has the
//! principal as its metadata.

use crate::groups::{Authority, GroupAction, GroupChange, PartitionOffset};
use crate::ids::TopicId;
use crate::message::Request;
use crate::owners::{OwnerReport, Ownership, Subject, SubjectKind};

const REPORT_EPOCH: i32 = i32::MIN;

pub fn to_change(owner: &Ownership) -> GroupChange {
    GroupChange {
        group: owner.name.clone(),
        by: Authority {
            epoch: REPORT_EPOCH,
            number: u64::from(owner.kind == SubjectKind::TransactionalId),
        },
        action: GroupAction::Commit(vec![PartitionOffset {
            topic: TopicId([0; 16]),
            partition: 0,
            offset: 0,
            leader_epoch: 0,
            metadata: owner.principal.clone(),
            timestamp_ms: 0,
            retention_ms: 0,
        }]),
    }
}

/// `None` for an ordinary change.
pub fn report_in(change: &GroupChange) -> Option<OwnerReport<'_>> {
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

pub(super) fn downgrade_request(reports: &[Ownership]) -> Request {
    Request::ChangeGroups(reports.iter().map(to_change).collect())
}

/// `None` for ordinary changes. No broker sends both in one call.
pub(super) fn upgrade_request(changes: &[GroupChange]) -> Option<Request> {
    let reports = changes
        .iter()
        .map(|it| report_in(it).map(OwnerReport::to_ownership));
    let reports: Vec<Ownership> = reports.collect::<Option<_>>()?;
    (!reports.is_empty()).then_some(Request::ReportOwners(reports))
}
