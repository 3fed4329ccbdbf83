//! The one member of a classic group. Like Kafka's consumers, it asks for its offsets only when it
//! joins, and otherwise goes on from its positions, whichever log has the name.

use std::rc::Rc;

use control_api::ids::BrokerId;
use wire::messages::AnyRequest;
use wire::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse,
};
use wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse};
use wire::{ApiKey, Array, ErrorCode};

use super::model::{Model, prefix};
use super::{NAME, PARTITIONS};
use crate::cluster::client::{Client, answer_reader};
use crate::cluster::customer::Customer;
use crate::cluster::transactional::calls::CoordinatorType;

pub(super) const GROUP: &str = "billing";
const JOIN_VERSION: i16 = 9;
const SYNC_VERSION: i16 = 5;
const HEARTBEAT_VERSION: i16 = 4;
const COMMIT_VERSION: i16 = 8;
const FETCH_VERSION: i16 = 7;

struct Member {
    model: Rc<Model>,
    customer: Customer,
    coordinator: Option<BrokerId>,
    id: String,
    generation: i32,
    /// By partition. Empty until it has joined.
    positions: Vec<i64>,
    /// That of the model when it joined.
    life: u32,
}

pub(super) async fn consume(model: Rc<Model>, customer: Customer) {
    let mut member = Member {
        model,
        customer,
        coordinator: None,
        id: String::new(),
        generation: -1,
        positions: Vec::new(),
        life: 0,
    };
    loop {
        // It is often far behind.
        let pause_ms = member.customer.draw(3_000) >> member.customer.draw(8);
        member.customer.pause(10 + pause_ms).await;
        if member.model.wants_rejoin.take() {
            member.rejoin_with_positions().await;
        }
        let result = if member.positions.is_empty() || member.life != member.model.life.get() {
            member.join().await
        } else {
            member.poll().await
        };
        match result {
            Err(ErrorCode::UnknownMemberId) => {
                member.id.clear();
                member.positions.clear();
            }
            Err(ErrorCode::IllegalGeneration | ErrorCode::RebalanceInProgress) => {
                member.positions.clear();
            }
            Err(_) => member.coordinator = None,
            Ok(()) => {}
        }
    }
}

fn check(code: i16) -> Result<(), ErrorCode> {
    match ErrorCode::from_i16(code).unwrap() {
        ErrorCode::None => Ok(()),
        error => Err(error),
    }
}

/// The beginning of both a `ConsumerProtocolSubscription` and a `ConsumerProtocolAssignment`.
fn subscription() -> Vec<u8> {
    [&[0, 0, 0, 0, 0, 1, 0, NAME.len() as u8], NAME.as_bytes()].concat()
}

/// All partitions, or in odd generations none. The member reads them all the same, as kafka-python
/// does if it misses the end of its rebalance.
fn assignment(generation: i32) -> Vec<u8> {
    if generation % 2 == 1 {
        return vec![0; 6];
    }
    let mut bytes = subscription();
    bytes.extend(PARTITIONS.to_be_bytes());
    bytes.extend((0..PARTITIONS).flat_map(i32::to_be_bytes));
    bytes
}

impl Member {
    async fn ask(&mut self, request: AnyRequest<'_>, version: i16) -> Result<Vec<u8>, ErrorCode> {
        if self.coordinator.is_none() {
            self.coordinator = (self
                .customer
                .find_coordinator(CoordinatorType::Group, GROUP))
            .await;
        }
        let coordinator = self.coordinator.ok_or(ErrorCode::CoordinatorNotAvailable)?;
        let exchange = async |client: &mut Client| client.exchange(request, version).await;
        let response = self.customer.ask(coordinator, exchange).await;
        response.ok_or(ErrorCode::RequestTimedOut)
    }

    async fn join(&mut self) -> Result<(), ErrorCode> {
        self.positions.clear();
        self.life = self.model.life.get();
        self.join_group().await?;
        self.positions = self.fetch_offsets().await?;
        Ok(())
    }

    async fn join_group(&mut self) -> Result<(), ErrorCode> {
        let subscription = subscription();
        let protocols = [JoinGroupRequestProtocol {
            name: "range",
            metadata: &subscription,
        }];
        let id = self.id.clone();
        let request = AnyRequest::JoinGroup(JoinGroupRequest {
            group_id: GROUP,
            session_timeout_ms: 30_000,
            rebalance_timeout_ms: 1_000,
            member_id: &id,
            protocol_type: "consumer",
            protocols: Array::from(&protocols[..]),
            ..Default::default()
        });
        let response = self.ask(request, JOIN_VERSION).await?;
        let mut reader = answer_reader(&response, ApiKey::JoinGroup, JOIN_VERSION);
        let joined = JoinGroupResponse::decode(&mut reader, JOIN_VERSION).unwrap();
        if !joined.member_id.is_empty() {
            joined.member_id.clone_into(&mut self.id);
        }
        check(joined.error_code)?;
        self.generation = joined.generation_id;
        self.sync().await
    }

    async fn rejoin_with_positions(&mut self) {
        let positions = self.positions.clone();
        while let Err(error) = self.join_group().await {
            match error {
                ErrorCode::UnknownMemberId => self.id.clear(),
                _ => self.coordinator = None,
            }
            self.customer.pause(10).await;
        }
        self.positions = positions;
    }

    async fn sync(&mut self) -> Result<(), ErrorCode> {
        let id = self.id.clone();
        let assignment = assignment(self.generation);
        let assignments = [SyncGroupRequestAssignment {
            member_id: &id,
            assignment: &assignment,
        }];
        let request = AnyRequest::SyncGroup(SyncGroupRequest {
            group_id: GROUP,
            generation_id: self.generation,
            member_id: &id,
            protocol_type: Some("consumer"),
            protocol_name: Some("range"),
            assignments: Array::from(&assignments[..]),
            ..Default::default()
        });
        let response = self.ask(request, SYNC_VERSION).await?;
        let mut reader = answer_reader(&response, ApiKey::SyncGroup, SYNC_VERSION);
        check(
            SyncGroupResponse::decode(&mut reader, SYNC_VERSION)
                .unwrap()
                .error_code,
        )
    }

    async fn fetch_offsets(&mut self) -> Result<Vec<i64>, ErrorCode> {
        let partitions = Vec::from_iter(0..PARTITIONS);
        let topics = [OffsetFetchRequestTopic {
            name: NAME,
            partition_indexes: Array::from(&partitions[..]),
        }];
        let request = AnyRequest::OffsetFetch(OffsetFetchRequest {
            group_id: GROUP,
            topics: Some(Array::from(&topics[..])),
            ..Default::default()
        });
        let response = self.ask(request, FETCH_VERSION).await?;
        let mut reader = answer_reader(&response, ApiKey::OffsetFetch, FETCH_VERSION);
        let fetched = OffsetFetchResponse::decode(&mut reader, FETCH_VERSION).unwrap();
        check(fetched.error_code)?;
        let mut positions = vec![0; PARTITIONS as usize];
        for found in fetched.topics.iter().flat_map(|it| it.partitions.iter()) {
            check(found.error_code)?;
            positions[found.partition_index as usize] = found.committed_offset.max(0);
        }
        Ok(positions)
    }

    async fn poll(&mut self) -> Result<(), ErrorCode> {
        for partition in 0..PARTITIONS {
            let Some((place, leader)) = self.model.leader(partition) else {
                continue;
            };
            let position = self.positions[partition as usize];
            let fetch = async |it: &mut Client| it.fetch_from(&place, leader.epoch, position).await;
            let Some(fetched) = self.customer.ask(leader.broker, fetch).await else {
                continue;
            };
            // Markers have other values.
            for record in fetched.records {
                let text = String::from_utf8_lossy(&record.value);
                let is_erased = (0..self.life).any(|it| text.starts_with(&prefix(it)));
                assert!(!is_erased, "{text} is served although it was purged");
                self.model.note_delivered(record.value);
            }
            let is_beyond = fetched.error == ErrorCode::OffsetOutOfRange;
            self.positions[partition as usize] = if is_beyond { 0 } else { fetched.next_offset };
        }
        // A restored topic waits for it. Without it, the coordinator's deadline decides.
        if self.customer.draw(8) > 0 {
            self.heartbeat().await?;
        }
        // Its positions must not be committed in the name's next life.
        if self.life == self.model.life.get() {
            self.commit().await?;
        }
        Ok(())
    }

    async fn heartbeat(&mut self) -> Result<(), ErrorCode> {
        let id = self.id.clone();
        let request = AnyRequest::Heartbeat(HeartbeatRequest {
            group_id: GROUP,
            generation_id: self.generation,
            member_id: &id,
            ..Default::default()
        });
        let response = self.ask(request, HEARTBEAT_VERSION).await?;
        let mut reader = answer_reader(&response, ApiKey::Heartbeat, HEARTBEAT_VERSION);
        let response = HeartbeatResponse::decode(&mut reader, HEARTBEAT_VERSION).unwrap();
        check(response.error_code)
    }

    async fn commit(&mut self) -> Result<(), ErrorCode> {
        let partitions = (0..).zip(&self.positions);
        let partitions = Vec::from_iter(partitions.map(|(partition_index, position)| {
            OffsetCommitRequestPartition {
                partition_index,
                committed_offset: *position,
                ..Default::default()
            }
        }));
        let topics = [OffsetCommitRequestTopic {
            name: NAME,
            partitions: Array::from(&partitions[..]),
            ..Default::default()
        }];
        let id = self.id.clone();
        let request = AnyRequest::OffsetCommit(OffsetCommitRequest {
            group_id: GROUP,
            generation_id_or_member_epoch: self.generation,
            member_id: &id,
            topics: Array::from(&topics[..]),
            ..Default::default()
        });
        let response = self.ask(request, COMMIT_VERSION).await?;
        let mut reader = answer_reader(&response, ApiKey::OffsetCommit, COMMIT_VERSION);
        let committed = OffsetCommitResponse::decode(&mut reader, COMMIT_VERSION).unwrap();
        let mut results = committed.topics.iter().flat_map(|it| it.partitions.iter());
        results.try_for_each(|it| check(it.error_code))
    }
}
