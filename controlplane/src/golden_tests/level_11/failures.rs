//! Reports of failures.

use super::{assert_old_form, assert_rewritten, old_bytes};
use crate::golden_tests::values::BROKER;
use control_api::failures::FailureKind;
use control_api::message::Request;

#[test]
fn a_finding_is_a_prefix_of_the_text() {
    for (kind, old_kind, old_text) in [
        (FailureKind::ObjectStore, 0_u8, "a: b"),
        (FailureKind::Mirror, 2, "a: b"),
        (FailureKind::UnreliableStore, 0, "unreliable: a: b"),
        (FailureKind::BackupLate, 0, "backup late: a: b"),
        (FailureKind::BackupCatchingUp, 0, "backup catching up: a: b"),
        (FailureKind::BackupIncomplete, 0, "backup incomplete: a: b"),
        (FailureKind::BackupFailed, 0, "backup failed: a: b"),
        (FailureKind::BackupLoadFailed, 0, "backup restore: a: b"),
        (FailureKind::BackupLoadLostRecords, 0, "backup lost: a: b"),
    ] {
        let request = Request::ReportFailure {
            broker: BROKER,
            kind,
            text: "a: b".to_owned(),
        };
        let old = (BROKER, old_kind, old_text.to_owned());
        assert_old_form(&request, &old_bytes(54, &old));
    }
    assert_rewritten::<Request>("request-ReportFailure.1");
}
