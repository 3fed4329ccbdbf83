//! The probe between brokers.
//!
//! A broker probes the others while it reaches no controller. The response says whether the sender
//! was fenced, so that it stops coordinating, and which of the topics that it leads were deleted, so
//! that it stops accepting records for them. Without enough responses it accepts none
//! ([`control_api::isolation`]).

use std::rc::Rc;

use control_api::codec;
use control_api::ids::{BrokerId, RegisteredBroker, TopicId};
use control_api::image::MetadataImage;
use control_api::isolation::is_majority;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::io::{Instant, Io};
use crate::messages::broker::{BrokerRequest, ProbeResponse};
use crate::shard::calls::broker_calls::{Class, PendingCall};
use crate::shard::services::Services;
use crate::task::select;

const PAUSE_MS: u64 = 250;
const RESPONSE_MS_MAX: u64 = 1_000;
/// Keeps a probe and its response within a frame.
const TOPICS_MAX: usize = 50_000;

pub(super) fn respond<I: Io>(
    services: &Services<I>,
    broker: RegisteredBroker,
    topics: &[TopicId],
) -> ProbeResponse {
    let image = services.image();
    let record = image.brokers.get(&broker.id);
    let record = record.filter(|it| it.epoch == broker.epoch);
    let is_cut_off = services.lease.is_cut_off(services.io.now());
    if record.is_some_and(|it| !it.fenced) {
        return if is_cut_off {
            ProbeResponse::Supported
        } else {
            ProbeResponse::Unfenced
        };
    }
    // If this broker is cut off too, its metadata may be older than the sender's.
    if record.is_none() || is_cut_off {
        return ProbeResponse::Unsupported;
    }
    let exists = |topic| image.topics.contains_key(topic);
    ProbeResponse::Fenced {
        topics_exist: topics.iter().take(TOPICS_MAX).map(exists).collect(),
    }
}

/// Probes whenever this broker is cut off. One shard runs it.
pub(crate) async fn run<I: Io>(services: Rc<Services<I>>) {
    let io = &services.io;
    let lease = &services.lease;
    let mut was_isolated = false;
    loop {
        let earliest = io.now().after_ms(PAUSE_MS);
        io.sleep_until(earliest.max(lease.cut_off_at())).await;
        let asked_at = io.now();
        let mut fenced = None;
        if lease.is_cut_off(asked_at) && services.metadata.is_complete() {
            fenced = probe_all(&services, asked_at).await;
        }
        let is_isolated =
            fenced.is_none() && services.metadata.is_registered() && lease.is_isolated(io.now());
        if is_isolated && !was_isolated {
            tracing::error!(
                "this broker reaches neither the controllers nor enough other brokers; until it does, it refuses acks=all, and all writes to partitions without a follower"
            );
        }
        was_isolated = is_isolated;
        // A controller may have responded meanwhile.
        if !lease.is_cut_off(io.now()) {
            lease.deleted_topics().replace(Vec::new());
            fenced = None;
        }
        let was_fenced = lease.set_reported_fenced(fenced.is_some());
        let Some(Fenced { deleted_topics }) = fenced else {
            continue;
        };
        lease.deleted_topics().replace(deleted_topics);
        lease.support(asked_at);
        if !was_fenced {
            tracing::warn!(
                "other brokers report that this broker was fenced; it stops coordinating until it reaches a controller"
            );
        }
    }
}

struct Fenced {
    deleted_topics: Vec<TopicId>,
}

/// The first report that this broker is fenced. Meanwhile it extends the lease if a majority supports it.
async fn probe_all<I: Io>(services: &Services<I>, asked_at: Instant) -> Option<Fenced> {
    let image = services.image();
    let own = image.brokers.get(&services.broker)?;
    let topics = led_topics(&image, own.id);
    let request = BrokerRequest::Probe {
        broker: RegisteredBroker {
            id: own.id,
            epoch: own.epoch,
        },
        topics: topics.clone(),
    };
    let body = codec::encode_at(image.feature_level, &request);
    let calls = &services.transaction_router.broker_calls;
    let peers = image.live_brokers().filter(|it| it.id != own.id);
    let pending = peers.filter_map(|it| calls.enqueue(it.id, Class::Markers, body.clone()).ok());
    let respond = |mut call: PendingCall| async move { call.response().await };
    let mut responses = FuturesUnordered::from_iter(pending.map(respond));
    let deadline = asked_at.after_ms(RESPONSE_MS_MAX);
    let brokers = image.live_brokers().count();
    let mut supporters = 1;
    let topics_exist = loop {
        let response = select::until(&services.io, deadline, responses.next()).await??;
        match response.ok().and_then(ProbeResponse::decode) {
            Some(ProbeResponse::Fenced { topics_exist }) => break topics_exist,
            Some(ProbeResponse::Supported) => supporters += 1,
            Some(ProbeResponse::Unfenced) => services.lease.continue_support(asked_at),
            Some(ProbeResponse::Unsupported) | None => {}
        }
        if is_majority(supporters, brokers) {
            services.lease.support(asked_at);
        }
    };
    let topics = topics.into_iter().zip(topics_exist);
    let deleted = topics.filter_map(|(id, exists)| (!exists).then_some(id));
    Some(Fenced {
        deleted_topics: deleted.collect(),
    })
}

fn led_topics(image: &MetadataImage, broker: BrokerId) -> Vec<TopicId> {
    let topics = image.topics.values();
    let led = topics.filter(|topic| topic.partitions.iter().any(|it| it.leader == Some(broker)));
    led.map(|topic| topic.id).take(TOPICS_MAX).collect()
}
