//! Reports of log ends.

use super::{assert_old_form, assert_rewritten, old_bytes};
use crate::golden_tests::values::TOPIC;
use control_api::groups::LogEnd;
use control_api::message::Request;

#[test]
fn a_log_start_is_an_entry_before_the_end() {
    let end = |partition, log_start, offset| LogEnd {
        topic: TOPIC,
        partition,
        log_start,
        offset,
        expiring_end: 0,
    };
    let request = Request::ReportLogEnds(vec![end(0, 0, 9), end(1, 7, 42), end(2, 0, 0)]);
    let old = vec![
        (TOPIC, 0_u32, 9_i64),
        (TOPIC, 1, 7),
        (TOPIC, 1, 42),
        (TOPIC, 2, 0),
    ];
    assert_old_form(&request, &old_bytes(45, &old));
    assert_rewritten::<Request>("request-ReportLogEnds.1");
}
