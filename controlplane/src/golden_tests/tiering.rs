//! Samples of tiered storage's calls, commands and events (feature level 10).

use super::values::{TOPIC, registered};
use crate::command::MetaCommand;
use control_api::ids::LeaderEpoch;
use control_api::image::MetadataEvent;
use control_api::message::{CommittedOffset, Request, Response};
use control_api::tiering::{
    ClaimRenewal, Extent, ManifestSummary, ObjectId, OffsetPage, RemoteLog, StoreClaim,
    StoreClaims, TierChange, TieredTopic, TopicRestore,
};

pub(super) const IMAGE: &str = "image-MetadataImage-Tiering.3";

const RENEWAL: ClaimRenewal = ClaimRenewal {
    after: 4,
    token: 0x1122_3344_5566_7788,
    interval_ms: 30_000,
    restore_window_ms: 60_000,
};

fn restore() -> TopicRestore {
    TopicRestore {
        name: "orders".to_owned(),
        new_name: "orders-2".to_owned(),
        new_id: TOPIC,
    }
}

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
        producers: Some(ObjectId {
            sequence: 6,
            random: 9,
        }),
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
        Request::ReportFailure {
            broker: broker.id,
            kind: control_api::failures::FailureKind::BackupLoadLostRecords,
            text: "denied".to_owned(),
        },
        Request::DescribeFailures,
        Request::RenewStoreClaim(RENEWAL),
        Request::RestoreTopic(restore()),
        Request::ExportOffsets {
            after: Some(("billing".to_owned(), TOPIC, 2)),
        },
    ]
}

pub(super) fn response() -> Response {
    let offset = CommittedOffset {
        topic: TOPIC,
        partition: 3,
        offset: 400,
        leader_epoch: 2,
        metadata: "note".to_owned(),
        timestamp_ms: 1_700_000_004_000,
    };
    Response::OffsetPage(OffsetPage(vec![("billing".to_owned(), vec![offset])]))
}

pub(super) fn commands() -> Vec<MetaCommand> {
    let (broker, changes) = (registered(), changes());
    vec![
        MetaCommand::ChangeTiers { broker, changes },
        MetaCommand::RenewStoreClaim(RENEWAL),
        MetaCommand::RestoreTopic(restore()),
    ]
}

pub(super) fn events() -> Vec<MetadataEvent> {
    let claim = |sequence| StoreClaim {
        sequence,
        token: sequence << 40,
        index: 100 * sequence,
    };
    let remote = changes()[0]
        .manifest
        .map(|(generation, manifest)| RemoteLog {
            generation,
            origin: TOPIC,
            start: 150,
            manifest,
        });
    let record = TieredTopic {
        name: "orders".to_owned(),
        configs: [("remote.storage.enable".to_owned(), "true".to_owned())].into(),
        replication_factor: 3,
        index: 450,
        deleted_ms: 120_000,
        partitions: vec![(LeaderEpoch(4), remote), (LeaderEpoch(0), None)],
    };
    vec![
        MetadataEvent::StoreClaimsChanged(StoreClaims {
            previous: claim(4),
            current: claim(5),
            elapsed_ms: 150_000,
        }),
        MetadataEvent::DeletedTopicChanged {
            topic: TOPIC,
            record: Some(record),
        },
    ]
}
