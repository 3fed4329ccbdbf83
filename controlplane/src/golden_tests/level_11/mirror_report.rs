//! The report of a mirror.

use super::{LEVEL, assert_old_form, assert_rewritten, old_bytes};
use crate::golden_tests::mirror;
use crate::golden_tests::values::TOPIC;
use control_api::codec;
use control_api::ids::TopicId;
use control_api::message::{Request, Response};

#[test]
fn notes_are_waiting_lines_and_total_lags_are_topics() {
    let request = Request::ReportMirror {
        name: "kafka".to_owned(),
        report: mirror::report(),
    };
    let lags = vec![
        (TOPIC, 40_u64),
        (TopicId([0xff; 16]), 12),
        (TopicId([0xfe; 16]), 4_096),
    ];
    let problems = vec!["denied".to_owned()];
    let waiting = vec!["members".to_owned(), "note: quotas".to_owned()];
    let report = (Some((lags, Some(3_u64))), problems, waiting);
    assert_old_form(&request, &old_bytes(64, &("kafka".to_owned(), report)));
    assert_rewritten::<Request>("request-ReportMirror.1");

    assert_rewritten::<Response>("response-Mirrors.1");
    let bytes = codec::encode_at(LEVEL, &mirror::response());
    assert_eq!(codec::decode(&bytes), Ok(mirror::response()));
}
