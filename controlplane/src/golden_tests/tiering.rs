//! Samples of tiered storage's calls and its command (feature level 10).

use super::values::{TOPIC, registered};
use crate::command::MetaCommand;
use control_api::ids::LeaderEpoch;
use control_api::message::Request;
use control_api::tiering::{Extent, ManifestSummary, ObjectId, TierChange};

fn changes() -> Vec<TierChange> {
    let extent = |end, bytes, newest_ms| Extent {
        end,
        bytes,
        newest_ms,
    };
    let manifest = ManifestSummary {
        id: ObjectId {
            sequence: 7,
            random: 0x0123_4567_89ab_cdef,
        },
        all: extent(900, 70_000, 1_700_000_002_000),
        oldest: extent(200, 8_000, 1_700_000_001_000),
        last_epoch: LeaderEpoch(3),
        max_timestamp: 1_700_000_001_500,
    };
    vec![TierChange {
        topic: TOPIC,
        partition: 1,
        leader_epoch: LeaderEpoch(4),
        start: 150,
        manifest: Some((60, manifest)),
    }]
}

pub(super) fn requests() -> Vec<Request> {
    let (broker, changes) = (registered(), changes());
    vec![
        Request::ChangeTiers { broker, changes },
        Request::ReportStoreFailure {
            broker: broker.id,
            text: "denied".to_owned(),
        },
        Request::DescribeStoreFailures,
    ]
}

pub(super) fn command() -> MetaCommand {
    let (broker, changes) = (registered(), changes());
    MetaCommand::ChangeTiers { broker, changes }
}
