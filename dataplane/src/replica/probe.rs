//! The probe that a broker sends to the other brokers while it reaches no controller.
//!
//! The response says whether the sender was fenced, so that it stops coordinating. The receiver
//! learns that the sender is alive, and keeps naming it as the leader of its sole replicas.

use std::rc::Rc;

use control_api::codec::{self, CodecError, Format, Kind, Tag};
use control_api::ids::{BrokerId, RegisteredBroker, TopicId};
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::level::Level;
use control_api::transactions::calls::{BrokerRequest, BrokerResponse};
use wire::ErrorCode;

use crate::io::Io;
use crate::partition::cut_off_peers::CutOffPeer;
use crate::partition::lease::LeaseState;
use crate::shard::broker_calls::Class;
use crate::shard::services::Services;
use crate::task::select;

const PAUSE_MS: u64 = 250;
const RESPONSE_MS_MAX: u64 = 1_000;
/// How long a probe counts. One lost probe does not end it.
const VALID_MS: u64 = 3_000;
/// Keeps a probe within a frame.
const TOPICS_MAX: usize = 50_000;

const FENCED: BrokerResponse = BrokerResponse::Failed(ErrorCode::StaleBrokerEpoch as i16);
const NOT_KNOWN_AS_FENCED: BrokerResponse = BrokerResponse::Failed(ErrorCode::None as i16);

/// The requests between brokers that are not in [`BrokerRequest`], which is released and cannot
/// grow. They are sent from feature level 11 on.
#[derive(Debug, PartialEq)]
pub(super) enum ExtraRequest {
    Probe {
        broker: RegisteredBroker,
        topics: Vec<TopicId>,
    },
}

control_api::formats! {
    enum ExtraRequest {
        182 Probe { broker: RegisteredBroker, topics: Vec<TopicId> },
    }
}

/// Any request on a call stream.
#[derive(Debug, PartialEq)]
pub(super) enum AnyRequest {
    Released(BrokerRequest),
    Extra(ExtraRequest),
}

impl Format for AnyRequest {
    const KINDS: &'static [Kind] = BrokerRequest::KINDS;

    fn write(&self, level: Level, bytes: Vec<u8>) -> Vec<u8> {
        match self {
            Self::Released(request) => request.write(level, bytes),
            Self::Extra(request) => request.write(level, bytes),
        }
    }

    fn read(tag: Tag, archive: &[u8]) -> Result<Self, CodecError> {
        match ExtraRequest::KINDS.iter().any(|it| it.kind == tag.kind) {
            true => ExtraRequest::read(tag, archive).map(Self::Extra),
            false => BrokerRequest::read(tag, archive).map(Self::Released),
        }
    }
}

pub(super) fn respond<I: Io>(services: &Services<I>, request: ExtraRequest) -> BrokerResponse {
    let ExtraRequest::Probe { broker, mut topics } = request;
    let image = services.image();
    let record = image.brokers.get(&broker.id);
    let Some(record) = record.filter(|it| it.epoch == broker.epoch) else {
        return NOT_KNOWN_AS_FENCED;
    };
    let now = services.io.now();
    topics.truncate(TOPICS_MAX);
    topics.sort_unstable();
    let peer = CutOffPeer {
        broker,
        topics,
        expires: now.after_ms(VALID_MS),
    };
    services.lease.cut_off_peers().record(peer, now);
    // If this broker is cut off too, its metadata may be older than the sender's.
    match record.fenced && !services.lease.is_cut_off(now) {
        true => FENCED,
        false => NOT_KNOWN_AS_FENCED,
    }
}

/// Probes whenever this broker is cut off. One shard runs it.
pub(crate) async fn run<I: Io>(services: Rc<Services<I>>) {
    let io = &services.io;
    let lease = &services.lease;
    loop {
        let earliest = io.now().after_ms(PAUSE_MS);
        io.sleep_until(earliest.max(lease.cut_off_at())).await;
        let is_fenced = lease.is_cut_off(io.now())
            && services.metadata.is_complete()
            && probe_all(&services).await
            && lease.is_cut_off(io.now());
        let was_fenced = lease.set_reported_fenced(is_fenced);
        if is_fenced && !was_fenced {
            tracing::warn!(
                "this broker reaches no controller and was fenced; it stops coordinating, and still serves partitions that have one replica"
            );
        }
    }
}

/// Whether a peer knows that this broker is fenced.
async fn probe_all<I: Io>(services: &Services<I>) -> bool {
    let image = services.image();
    let own = image.brokers.get(&services.broker);
    let Some(own) = own.filter(|_| image.feature_level >= Level::PARTIAL_FAILURES) else {
        return false;
    };
    let now = services.io.now();
    let can_serve = services.lease.state(now) == LeaseState::Held;
    let request = ExtraRequest::Probe {
        broker: RegisteredBroker {
            id: own.id,
            epoch: own.epoch,
        },
        topics: match can_serve {
            true => topics_with_sole_replica(&image, own.id),
            false => Vec::new(),
        },
    };
    let body = codec::encode_at(image.feature_level, &request);
    let calls = &services.transaction_router.broker_calls;
    let peers = image.live_brokers().filter(|it| it.id != own.id);
    let pending = peers.filter_map(|it| calls.enqueue(it.id, Class::Markers, body.clone()).ok());
    let deadline = now.after_ms(RESPONSE_MS_MAX);
    let mut is_fenced = false;
    for mut call in Vec::from_iter(pending) {
        let response = select::until(&services.io, deadline, call.response()).await;
        is_fenced |= response == Some(Ok(FENCED));
    }
    is_fenced
}

fn topics_with_sole_replica(image: &MetadataImage, broker: BrokerId) -> Vec<TopicId> {
    let is_sole_leader = |it: &PartitionRecord| it.replicas == [broker] && it.leader.is_some();
    let topics = image.topics.values();
    let topics = topics.filter(|topic| topic.partitions.iter().any(is_sole_leader));
    topics.map(|topic| topic.id).take(TOPICS_MAX).collect()
}
