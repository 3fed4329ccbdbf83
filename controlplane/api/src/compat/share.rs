//! A delta is a `Write` whose first range is a marker. That starts at `i64::MIN`, and ends at the
//! sequence number of the previous write.

use crate::share::{
    DeliveryState, PartitionId, RangeStatus, ShareAction, ShareChange, StoredRange,
};
use rkyv::{Archive, Deserialize, Serialize};

const MARKER_OFFSET: i64 = i64::MIN;

#[derive(Archive, Serialize, Deserialize)]
pub struct ShareChangesV1(Vec<ChangeV1>);

#[derive(Archive, Serialize, Deserialize)]
struct ChangeV1 {
    group: String,
    partition: PartitionId,
    action: ActionV1,
}

#[derive(Archive, Serialize, Deserialize)]
enum ActionV1 {
    Claim {
        leader_epoch: i32,
        request: u64,
    },
    Write {
        token: u64,
        sequence: u64,
        state: DeliveryState,
    },
    Check {
        token: u64,
    },
}

impl From<&Vec<ShareChange>> for ShareChangesV1 {
    fn from(changes: &Vec<ShareChange>) -> Self {
        let old = changes.iter().map(|change| ChangeV1 {
            group: change.group.clone(),
            partition: change.partition,
            action: downgrade(change.action.clone()),
        });
        ShareChangesV1(old.collect())
    }
}

impl From<ShareChangesV1> for Vec<ShareChange> {
    fn from(ShareChangesV1(old): ShareChangesV1) -> Self {
        let changes = old.into_iter().map(|change| ShareChange {
            group: change.group,
            partition: change.partition,
            action: upgrade(change.action),
        });
        changes.collect()
    }
}

fn downgrade(action: ShareAction) -> ActionV1 {
    match action {
        ShareAction::Claim {
            leader_epoch,
            request,
        } => ActionV1::Claim {
            leader_epoch,
            request,
        },
        ShareAction::Write {
            token,
            sequence,
            state,
        } => ActionV1::Write {
            token,
            sequence,
            state,
        },
        ShareAction::Check { token } => ActionV1::Check { token },
        ShareAction::Delta {
            token,
            sequence,
            base_sequence,
            mut state,
        } => {
            let marker = StoredRange {
                first: MARKER_OFFSET,
                end: base_sequence.cast_signed(),
                status: RangeStatus::Available,
                deliveries: 0,
            };
            state.ranges.insert(0, marker);
            ActionV1::Write {
                token,
                sequence,
                state,
            }
        }
    }
}

fn upgrade(action: ActionV1) -> ShareAction {
    match action {
        ActionV1::Claim {
            leader_epoch,
            request,
        } => ShareAction::Claim {
            leader_epoch,
            request,
        },
        ActionV1::Check { token } => ShareAction::Check { token },
        ActionV1::Write {
            token,
            sequence,
            mut state,
        } => {
            if state
                .ranges
                .first()
                .is_none_or(|it| it.first != MARKER_OFFSET)
            {
                return ShareAction::Write {
                    token,
                    sequence,
                    state,
                };
            }
            let base_sequence = state.ranges.remove(0).end.cast_unsigned();
            ShareAction::Delta {
                token,
                sequence,
                base_sequence,
                state,
            }
        }
    }
}
