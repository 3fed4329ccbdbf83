//! What coordinators of consumer groups have kept.

use super::{TOPIC, configs, image, text};
use crate::command::{Expiry, OffsetsCommand, UnsubscribedOffsets};
use control_api::groups::parts::{
    ConsumerUpdate, ConsumersUpdate, GenerationAmendment, GroupPage, PageStart,
};
use control_api::groups::{
    Authority, ConsumersChange, CoordinatorClaim, GroupAction, GroupChange, PartitionOffset,
    StoredConsumer, StoredConsumers, StoredGeneration, StoredMember, StoredMembers,
};
use control_api::image::{MetadataEvent, MetadataImage, coordinator_shard};
use control_api::map::Map;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource, Request, Response};

pub(super) fn claim() -> CoordinatorClaim {
    CoordinatorClaim {
        shard: coordinator_shard("billing"),
        epoch: 9,
    }
}

pub(super) fn generation() -> StoredGeneration {
    StoredGeneration {
        number: 6,
        protocol_type: Some(text("consumer")),
        protocol: Some(text("range")),
        leader: Some(text("reader-1")),
        members: vec![StoredMember {
            id: text("reader-1"),
            instance_id: Some(text("reader")),
            client_id: text("client"),
            client_host: text("/127.0.0.1"),
            session_ms: 45_000,
            rebalance_ms: 300_000,
            metadata: b"topics"[..].into(),
            assignment: b"partitions"[..].into(),
        }],
        timestamp_ms: 1_700_000_000_000,
    }
}

fn consumers_change() -> ConsumersChange {
    ConsumersChange {
        epoch: 7,
        members: vec![StoredConsumer {
            id: text("reader-2"),
            instance_id: Some(text("reader")),
            rack: Some(text("a")),
            client_id: text("client"),
            client_host: text("/127.0.0.1"),
            rebalance_ms: 300_000,
            topics: [text("orders")].into(),
            regex: Some(text("o.*")),
            assignor: Some(text("uniform")),
            epoch: 7,
            previous_epoch: 6,
            assigned: vec![(TOPIC, 2)],
            revoking: vec![(TOPIC, 3)],
            assignment_epochs: Vec::new(),
        }],
        removed: vec![text("reader-1")],
        timestamp_ms: 1_700_000_000_000,
    }
}

/// One of each action.
pub(super) fn group_changes() -> Vec<GroupChange> {
    let offset = PartitionOffset {
        topic: TOPIC,
        partition: 2,
        offset: 42,
        leader_epoch: 3,
        metadata: text("note"),
        timestamp_ms: 1_700_000_000_000,
        retention_ms: 60_000,
    };
    let actions = [
        GroupAction::Delete,
        GroupAction::Complete(generation()),
        GroupAction::Commit(vec![offset]),
        GroupAction::DeleteOffsets(vec![(TOPIC, 7)]),
        GroupAction::ChangeConsumers(consumers_change()),
    ];
    let changes = (1..).zip(actions).map(|(number, action)| GroupChange {
        group: text("billing"),
        by: Authority { epoch: 9, number },
        action,
    });
    changes.collect()
}

fn consumer_with_epochs() -> StoredConsumer {
    StoredConsumer {
        assignment_epochs: vec![5, 6],
        ..consumers_change().members.remove(0)
    }
}

/// One of each action of feature level 9.
pub(crate) fn changes_in_parts() -> OffsetsCommand {
    let amendment = GenerationAmendment {
        number: 6,
        leader: Some(text("reader-1")),
        members: generation().members,
    };
    let update = ConsumersUpdate {
        epoch: 7,
        members: [false, true]
            .map(|keeps_topics| ConsumerUpdate::new(consumer_with_epochs(), keeps_topics))
            .into(),
        removed: vec![text("reader-1")],
        timestamp_ms: 1_700_000_000_000,
    };
    let actions = [
        GroupAction::AmendGeneration(Box::new(amendment)),
        GroupAction::UpdateConsumers(Box::new(update)),
    ];
    let changes = (6..).zip(actions).map(|(number, action)| GroupChange {
        group: text("billing"),
        by: Authority { epoch: 9, number },
        action,
    });
    OffsetsCommand::ChangeGroups(changes.collect())
}

fn page_start() -> PageStart {
    PageStart {
        group: text("billing"),
        member: 1,
    }
}

pub(super) fn page_request() -> Request {
    Request::LoadGroupPage {
        shards: vec![claim().shard],
        start: page_start(),
    }
}

pub(super) fn page_response() -> Response {
    let consumers = StoredConsumers {
        epoch: 7,
        members: vec![consumer_with_epochs()],
        timestamp_ms: 1_700_000_000_000,
    };
    let mut page = GroupPage::default();
    page.push("audit", StoredMembers::Classic(generation()));
    page.push("billing", StoredMembers::Consumer(consumers));
    page.next = Some(page_start());
    Response::GroupPage(page)
}

pub(super) fn expire_unsubscribed() -> OffsetsCommand {
    OffsetsCommand::ExpireUnsubscribed(UnsubscribedOffsets {
        expiry: Expiry {
            now_ms: 1_700_000_000_000,
            retention_ms: 60_000,
        },
        group: text("billing"),
        members_by: Authority {
            epoch: 9,
            number: 5,
        },
        partitions: vec![(TOPIC, 2)],
    })
}

/// Since feature level 6.
pub(crate) fn group_event() -> MetadataEvent {
    MetadataEvent::GroupConfigsChanged {
        group: text("billing"),
        configs: configs(),
    }
}

pub(crate) fn image_with_groups() -> MetadataImage {
    MetadataImage {
        group_configs: Map::from_iter([(text("billing"), configs())]),
        ..image()
    }
}

pub(crate) fn group_config_change() -> Request {
    Request::AlterConfigs {
        changes: vec![ConfigChange {
            resource: ConfigResource::Group(text("billing")),
            operations: vec![ConfigOperation::Delete(text("consumer.session.timeout.ms"))],
            replace_all: false,
        }],
        validate_only: false,
    }
}
