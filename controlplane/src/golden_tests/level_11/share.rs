//! Deltas of share state.

use super::{assert_old_form, assert_rewritten, old_bytes};
use crate::command::OffsetsCommand;
use crate::golden_tests::values::TOPIC;
use control_api::message::Request;
use control_api::share::{DeliveryState, RangeStatus, ShareAction, ShareChange, StoredRange};

#[test]
fn a_delta_is_a_write_that_starts_with_a_marker() {
    let range = |first, end, status, deliveries| StoredRange {
        first,
        end,
        status,
        deliveries,
    };
    let state = |ranges| DeliveryState {
        start: 40,
        log_epochs: vec![(1, 0)],
        ranges,
    };
    let changed = range(41, 43, RangeStatus::Finished, 1);
    let changes = vec![ShareChange {
        group: "queue".to_owned(),
        partition: (TOPIC, 1),
        action: ShareAction::Delta {
            token: 5,
            sequence: 9,
            base_sequence: 7,
            state: state(vec![changed]),
        },
    }];
    let marker = range(i64::MIN, 7, RangeStatus::Available, 0);
    // `Write` is the second variant, and the largest.
    let write = (1_u8, 5_u64, 9_u64, state(vec![marker, changed]));
    let old = vec![("queue".to_owned(), (TOPIC, 1_u32), write)];
    assert_old_form(
        &Request::ChangeShares(changes.clone()),
        &old_bytes(60, &old),
    );
    assert_old_form(
        &OffsetsCommand::ChangeShares(changes),
        &old_bytes(170, &old),
    );
    assert_rewritten::<Request>("request-ChangeShares.1");
    assert_rewritten::<OffsetsCommand>("offsets-command-ChangeShares.1");
}
