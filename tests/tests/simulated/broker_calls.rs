//! Call streams in the simulated world: a test that acts as one broker sends transaction requests to another.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

use std::rc::Rc;

use control_api::codec;
use control_api::ids::{BrokerEpoch, BrokerId, TopicId};
use control_api::secured::SecretSource;
use control_api::transactions::calls::{
    AdmitMode, AdmitRequest, MarkerSafety, WriteMarkersRequest,
};
use control_api::transactions::{Marker, PartitionId, Producer};
use dataplane::connection::frame::FrameReader;
use dataplane::connection::stream::Stream;
use dataplane::io::{Gather, Io};
use dataplane::messages::broker::{BrokerRequest, BrokerResponse};
use dataplane::replica::handshake::{self, Admission, Hello, Purpose};
use dataplane::replica::link::{Link, Role};
use millrace_tests::cluster::broker::address;
use millrace_tests::cluster::client::Client;
use millrace_tests::cluster::{Cluster, host, port};
use millrace_tests::sim::{SimIo, SimOptions};
use millrace_tests::sweep::for_each_seed;
use wire::ErrorCode;

const PARTITIONS: u32 = 12;
const PRODUCER: Producer = Producer { id: 7, epoch: 0 };

/// Two brokers of three shards with one replicated topic, and a call stream to one of them.
struct World {
    cluster: Cluster,
    topic: TopicId,
    caller: BrokerId,
    callee: BrokerId,
    link: Rc<Link<SimIo>>,
}

impl World {
    fn new(seed: u64) -> (World, FrameReader<SimIo>) {
        let cluster = Cluster::new(SimOptions::seeded(seed), 2, 3);
        cluster.pass(3_000);
        let mut client = Client::new(cluster.clients.clone());
        let created = cluster.run(client.try_create_topic_with("t", PARTITIONS as i32, 2, &[]));
        assert_eq!(created, Some(ErrorCode::None));
        cluster.pass(3_000);
        let topic = cluster.control.borrow().image().topic("t").unwrap().id;
        let brokers: Vec<_> = cluster.brokers().collect();
        let (caller, callee) = (brokers[0], brokers[1]);
        let hello = Hello {
            purpose: Purpose::Calls,
            uses_tls: false,
            from: caller,
            from_epoch: BrokerEpoch(u64::MAX),
            to: callee,
            to_shard: 1,
            cluster_id: cluster.control.borrow().image().cluster_id.clone(),
            nonce: [1; 32],
        };
        let (io, to) = (&cluster.clients, address(port(callee)));
        let link = cluster.run(async {
            let stream = Stream::plain(io.connect(to).await.unwrap());
            let admission = Admission::new(SecretSource::None, to);
            handshake::offer(io, &stream, &hello, &admission)
                .await
                .unwrap();
            Link::new(io.clone(), stream, Rc::default(), Role::Caller)
        });
        let frames = link.reader();
        let world = World {
            cluster,
            topic,
            caller,
            callee,
            link,
        };
        (world, frames)
    }

    fn is_led_by_callee(&self, partition: u32) -> bool {
        let control = self.cluster.control.borrow();
        let image = control.image();
        let record = image.topic("t").unwrap().partitions.get(partition as usize);
        record.unwrap().leader == Some(self.callee)
    }

    fn send(&self, number: u64, body: &[u8]) {
        let length = (8 + body.len() as u32).to_be_bytes();
        let frame = [&length[..], &number.to_be_bytes(), body].concat();
        self.cluster
            .run(self.link.send(Gather::of(frame)))
            .0
            .unwrap();
    }

    /// `None` once the callee has closed the connection.
    fn receive(&self, frames: &mut FrameReader<SimIo>) -> Option<(u64, BrokerResponse)> {
        let frame = self.cluster.run(self.link.receive(frames)).ok()??;
        let mut bytes = Vec::new();
        frame.copy_to(&mut bytes);
        let (number, body) = bytes.split_first_chunk().unwrap();
        Some((u64::from_be_bytes(*number), codec::decode(body).unwrap()))
    }

    /// The sum of the high watermarks of a broker's replicas.
    fn visible_records(&self, broker: BrokerId) -> i64 {
        let servers = self.cluster.processes.borrow()[&broker].shards.clone();
        let servers = servers.borrow();
        let partitions = servers.iter().flat_map(|it| it.shard.open_partitions());
        partitions.map(|it| it.high_watermark().0).sum()
    }
}

fn write_markers(partitions: impl Iterator<Item = PartitionId>) -> Vec<u8> {
    let marker = Marker {
        producer: PRODUCER,
        number: 1,
        commit: false,
    };
    codec::encode(&BrokerRequest::WriteMarkers(WriteMarkersRequest {
        markers: partitions.map(|partition| (partition, marker)).collect(),
        safety: MarkerSafety::Flushed,
    }))
}

#[test]
fn markers_reach_every_shard_once_and_become_visible_on_the_follower() {
    for_each_seed(3, |seed| {
        let (world, mut frames) = World::new(seed);
        let known = (0..PARTITIONS).map(|partition| (world.topic, partition));
        let request = write_markers(known.chain([(TopicId([9; 16]), 0), (world.topic, u32::MAX)]));
        let elsewhere = Err(ErrorCode::NotLeaderOrFollower.code());
        let result = |partition| match world.is_led_by_callee(partition) {
            true => Ok(MarkerSafety::Flushed),
            false => elsewhere,
        };
        let expected: Vec<_> = (0..PARTITIONS).map(result).chain([elsewhere; 2]).collect();
        let written = expected.iter().flatten().count() as i64;
        assert!(written > 3);
        for number in [1, 2] {
            world.send(number, &request);
            let response = BrokerResponse::MarkersWritten(expected.clone());
            assert_eq!(world.receive(&mut frames), Some((number, response)));
            world.cluster.pass(200);
            for broker in [world.callee, world.caller] {
                assert_eq!(world.visible_records(broker), written);
            }
        }
    });
}

#[test]
fn a_call_that_waits_does_not_hold_up_later_ones() {
    let (world, mut frames) = World::new(1);
    let simulation = &world.cluster.simulation;
    simulation.hang_disk(&host(world.caller), true);
    let led = (0..PARTITIONS)
        .find(|it| world.is_led_by_callee(*it))
        .unwrap();
    world.send(1, &write_markers([(world.topic, led)].into_iter()));
    let admit = BrokerRequest::Admit(AdmitRequest {
        transactional_id: "unknown".into(),
        producer: PRODUCER,
        partitions: vec![(world.topic, led)],
        mode: AdmitMode::Verify,
    });
    world.send(2, &codec::encode(&admit));
    let first = world.receive(&mut frames);
    assert!(
        matches!(first, Some((2, BrokerResponse::Failed(_)))),
        "{first:?}"
    );
    simulation.hang_disk(&host(world.caller), false);
    let written = BrokerResponse::MarkersWritten(vec![Ok(MarkerSafety::Flushed)]);
    assert_eq!(world.receive(&mut frames), Some((1, written)));
}

#[test]
fn an_undecodable_request_closes_the_stream_and_is_counted() {
    let (world, mut frames) = World::new(1);
    world.send(1, b"not a request");
    assert_eq!(world.receive(&mut frames), None);
    let servers = world.cluster.processes.borrow()[&world.callee]
        .shards
        .clone();
    let families = servers.borrow()[0].shard.metrics.families.clone();
    let labels = ["callee", &world.caller.to_string(), "protocol"];
    let failures = families.replicas.connection_failures;
    assert_eq!(failures.with_label_values(&labels).get(), 1);
}
