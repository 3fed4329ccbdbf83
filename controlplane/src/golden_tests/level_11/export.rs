//! Exports of the `offsets` state.

use super::{LEVEL, assert_old_form, old_bytes};
use crate::golden_tests::values::TOPIC;
use control_api::calls::Reply;
use control_api::codec;
use control_api::ids::TopicId;
use control_api::message::{CommittedOffset, Request, Response};
use control_api::offsets_export::{Decision, ExportBegun, ExportPage, ShareStart};
use control_api::tiering::OffsetPage;

pub(crate) fn requests() -> Vec<Request> {
    let token = 77;
    vec![
        Request::BeginExport { token },
        Request::ReadExport { token, number: 2 },
    ]
}

pub(crate) fn responses() -> Vec<Response> {
    vec![Response::ExportBegun, Response::ExportPage(page("billing"))]
}

fn offset(partition: u32, offset: i64, leader_epoch: i32) -> CommittedOffset {
    CommittedOffset {
        topic: TOPIC,
        partition,
        offset,
        leader_epoch,
        metadata: String::new(),
        timestamp_ms: 0,
    }
}

fn page(group: &str) -> ExportPage {
    let decision = |number, is_commit| Decision {
        partition: (TOPIC, 2),
        producer_id: 1_000,
        number,
        is_commit,
    };
    let start = |number| ShareStart {
        partition: (TOPIC, number),
        start: 90,
    };
    ExportPage {
        offsets: OffsetPage(vec![(group.to_owned(), vec![offset(1, 400, 3)])]),
        decisions: vec![decision(5, true), decision(6, false)],
        share_starts: vec![("queue".to_owned(), vec![start(0), start(3)])],
    }
}

#[test]
fn the_token_of_an_export_is_a_group_name() {
    for (request, number) in requests().iter().zip([u32::MAX, 2]) {
        let after = Some(("77".to_owned(), TopicId([0xff; 16]), number));
        assert_old_form(request, &old_bytes(58, &(after,)));
    }
    let begun = codec::encode_at(LEVEL, &Response::ExportBegun);
    assert_eq!(begun, old_bytes(178, &OffsetPage::default()));
    let reply = ExportBegun::from_response(codec::decode(&begun).unwrap());
    assert_eq!(reply, Ok(ExportBegun));
}

#[test]
fn decisions_and_share_starts_are_offsets_with_flags() {
    let committed = vec![offset(1, 400, 3)];
    let decisions = vec![offset(0x4000_0002, 1_000, 5), offset(0xc000_0002, 1_000, 6)];
    let starts = vec![offset(0x8000_0000, 90, -1), offset(0x8000_0003, 90, -1)];
    let starts = ("queue".to_owned(), starts);
    // Decisions have the empty group name, which a real group may have too.
    let merged = vec![
        (String::new(), [&committed[..], &decisions].concat()),
        starts.clone(),
    ];
    let apart = vec![
        ("billing".to_owned(), committed),
        (String::new(), decisions),
        starts,
    ];
    for (page, old) in [(page(""), merged), (page("billing"), apart)] {
        let bytes = codec::encode_at(LEVEL, &Response::ExportPage(page.clone()));
        assert_eq!(bytes, old_bytes(178, &old));
        let reply = ExportPage::from_response(codec::decode(&bytes).unwrap());
        assert_eq!(reply, Ok(page));
    }
}
