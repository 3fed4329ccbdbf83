//! Replication connections in the simulated world: silence, slow peers, replaced streams and hosts with several addresses.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;

use control_api::ids::{BrokerEpoch, BrokerId, Incarnation};
use control_api::image::PartitionRecord;
use control_api::secured::SecretSource;
use dataplane::connection::stream::Stream;
use dataplane::io::{Buffer, Gather, Io};
use dataplane::replica::dial::{Dialer, Target, race};
use dataplane::replica::handshake::{self, Admission, HandshakeError, Hello, Purpose};
use dataplane::replica::link::{Link, Role};
use dataplane::replica::protocol::{Slot, ToFollower};
use dataplane::replica::receiver::StreamError;
use dataplane::task::select;
use millrace_tests::cluster::broker::{PORT, address};
use millrace_tests::cluster::by_id::Place;
use millrace_tests::cluster::client::Client;
use millrace_tests::cluster::{Cluster, host, port, stored};
use millrace_tests::sim::{SimIo, SimOptions, SimSocket, Simulation};
use millrace_tests::sweep::for_each_seed;
use wire::{BatchBuilder, ErrorCode};

const TOPIC: &str = "t";

/// Two brokers with one partition that needs both for a write.
struct Pair {
    cluster: Cluster,
    place: Place,
    leader: BrokerId,
    follower: BrokerId,
}

impl Pair {
    fn new(seed: u64) -> Pair {
        let cluster = Cluster::new(SimOptions::seeded(seed), 2, 1);
        cluster.pass(3_000);
        let mut client = Client::new(cluster.clients.clone());
        let configs = [("min.insync.replicas", "2")];
        let created = cluster.run(client.try_create_topic_with(TOPIC, 1, 2, &configs));
        assert_eq!(created, Some(ErrorCode::None));
        cluster.pass(3_000);
        let id = cluster.control.borrow().image().topic(TOPIC).unwrap().id;
        let leader = partition(&cluster).leader.unwrap();
        Pair {
            place: Place {
                id,
                topic: TOPIC.into(),
                partition: 0,
            },
            follower: cluster.brokers().find(|id| *id != leader).unwrap(),
            leader,
            cluster,
        }
    }

    /// Starts an `acks=all` write; the counter rises when it is acknowledged.
    fn produce(&self, bytes: usize, acknowledged: &Rc<Cell<usize>>) {
        let mut batch = BatchBuilder::new(0);
        batch.record(0, None, Some(&vec![7; bytes]), &[]);
        let mut client = Client::of(self.cluster.clients.clone(), port(self.leader));
        let (place, acknowledged) = (self.place.clone(), acknowledged.clone());
        self.cluster.clients.spawn(async move {
            if let Some((ErrorCode::None, _)) = client.produce_to(&place, &batch.build()).await {
                acknowledged.set(acknowledged.get() + 1);
            }
        });
    }

    /// Failures with this cause that the leader and the follower have counted.
    fn failures(&self, cause: &str) -> [u64; 2] {
        let ends = [
            (self.leader, "leader", self.follower),
            (self.follower, "follower", self.leader),
        ];
        ends.map(|(broker, role, peer)| {
            let shards = self.cluster.processes.borrow()[&broker].shards.clone();
            let families = shards.borrow()[0].shard.metrics.families.clone();
            let labels = [role, &peer.to_string(), cause];
            families
                .replicas
                .connection_failures
                .with_label_values(&labels)
                .get()
        })
    }

    fn silence(&self) {
        let simulation = &self.cluster.simulation;
        assert_eq!(
            simulation.silence_connections(&host(self.leader), &host(self.follower)),
            1
        );
    }

    /// Opens a stream to the follower in its leader's name, and opens the partition on it.
    async fn open_stream(&self) -> SimSocket {
        let (io, to) = (&self.cluster.clients, address(port(self.follower)));
        let hello = Hello {
            purpose: Purpose::Replication,
            uses_tls: false,
            from: self.leader,
            from_epoch: BrokerEpoch(u64::MAX),
            to: self.follower,
            to_shard: 0,
            cluster_id: self.cluster.control.borrow().image().cluster_id.clone(),
            nonce: [1; 32],
        };
        let socket = io.connect(to).await.unwrap();
        let admission = Admission::new(SecretSource::None, to);
        handshake::offer(io, &Stream::plain(socket.clone()), &hello, &admission)
            .await
            .unwrap();
        let open = ToFollower::Open {
            slot: Slot(1),
            topic: self.place.id,
            partition: 0,
            leader_epoch: partition(&self.cluster).leader_epoch,
        };
        let mut frame = Vec::new();
        open.write(&mut frame);
        io.send(&socket, Gather::of(frame)).await.0.unwrap();
        socket
    }
}

fn partition(cluster: &Cluster) -> PartitionRecord {
    let control = cluster.control.borrow();
    control
        .image()
        .topic(TOPIC)
        .unwrap()
        .partitions
        .first()
        .unwrap()
        .clone()
}

#[test]
fn an_idle_stream_that_goes_silent_is_closed_on_both_ends_and_replaced() {
    for_each_seed(3, |seed| {
        let pair = Pair::new(seed);
        pair.cluster.pass(20_000);
        assert_eq!(
            [pair.failures("silent"), pair.failures("closed")],
            [[0, 0]; 2]
        );
        for round in 1..=5 {
            pair.silence();
            pair.cluster.pass(7_000);
            let [silent, replaced] = [pair.failures("silent"), pair.failures("closed")];
            assert_eq!([silent[0], silent[1] + replaced[1]], [round, round]);
            let acknowledged = Rc::default();
            pair.produce(10, &acknowledged);
            pair.cluster.pass(1_000);
            assert_eq!(acknowledged.get(), 1);
        }
    });
}

#[test]
fn a_stream_that_goes_silent_under_a_blocked_send_is_replaced() {
    for_each_seed(3, |seed| {
        let (pair, acknowledged) = (Pair::new(seed), Rc::default());
        pair.silence();
        pair.produce(600_000, &acknowledged);
        pair.cluster.pass(10_000);
        assert_eq!(acknowledged.get(), 1);
    });
}

#[test]
fn a_follower_that_is_blocked_on_its_disk_keeps_its_connection() {
    let (pair, acknowledged) = (Pair::new(1), Rc::default());
    pair.cluster
        .simulation
        .hang_disk(&host(pair.follower), true);
    // More than the follower's tail buffers hold, so it stops reading.
    (0..20).for_each(|_| pair.produce(900_000, &acknowledged));
    pair.cluster.pass(25_000);
    assert_eq!(
        [pair.failures("silent"), pair.failures("closed")],
        [[0, 0]; 2]
    );
}

/// A truncation that arrived late on the older stream would remove what the newer one has acknowledged.
#[test]
fn opening_a_partition_fences_the_leaders_older_stream() {
    let pair = Pair::new(1);
    let older = pair.cluster.run(pair.open_stream());
    // The real leader's slot is fenced, so it opens the partition again.
    pair.cluster.pass(100);
    let replica = stored::replica(&pair.cluster, pair.follower, &pair.place).unwrap();
    let to = replica.log_end();
    let acknowledged = Rc::default();
    pair.produce(10, &acknowledged);
    // The leader replicates the record, but cannot commit it before its own flush.
    pair.cluster.simulation.hang_disk(&host(pair.leader), true);
    pair.cluster.pass(100);
    assert_eq!(replica.log_end().0, to.0 + 1);
    assert_eq!(
        replica.high_watermark(),
        to,
        "nothing else protects the record"
    );
    let mut frame = Vec::new();
    ToFollower::Cut { slot: Slot(1), to }.write(&mut frame);
    let sending = pair.cluster.clients.send(&older, Gather::of(frame));
    pair.cluster.run(sending).0.unwrap();
    pair.cluster.pass(100);
    assert_eq!(replica.log_end().0, to.0 + 1);
}

/// How a link ends within a minute if its peer, which has no heartbeats, runs `peer` on the other end.
fn link_end(
    role: Role,
    patience: u64,
    peer: impl AsyncFnOnce(&Simulation, &SimIo, SimSocket),
) -> Option<StreamError> {
    let simulation = Simulation::seeded(1);
    let (io, other) = (simulation.boot("link"), simulation.boot("peer"));
    let listener = other.listen(address(PORT)).unwrap();
    let run = simulation.run(async {
        let socket = io.connect(address(PORT)).await.unwrap();
        let (accepted, _) = other.accept(&listener).await.unwrap();
        let link = Link::new(io.clone(), Stream::plain(socket), Rc::default(), role);
        let receiving = async {
            let frames = &mut link.reader();
            while let Ok(Some(_)) = link.receive(frames).await {}
            StreamError::Closed
        };
        let peer = async {
            peer(&simulation, &other, accepted.clone()).await;
            pending().await
        };
        select::until(
            &io,
            io.now().after_ms(60_000),
            select::either(link.run(patience, receiving), peer),
        )
        .await
    });
    run.unwrap()
}

#[test]
fn a_follower_keeps_an_idle_leader_without_heartbeats_until_the_connection_is_silent() {
    assert!(link_end(Role::Follower, 1, async |_, _, _| {}).is_none());
    let end = link_end(Role::Follower, 1, async |simulation, _, _| {
        simulation.silence_connections("link", "peer");
    });
    assert!(matches!(end, Some(StreamError::Silent(4))), "{end:?}");
}

#[test]
fn a_leader_keeps_a_follower_without_heartbeats_while_it_refuses_the_probes() {
    let end = link_end(Role::Leader, 1, async |_, io, socket| {
        loop {
            let (_, probe) = io
                .receive_into(&socket, Buffer::allocate(33).unwrap(), 33)
                .await;
            let probe = probe.as_slice();
            assert_eq!(probe[..5], [0, 0, 0, 29, 1], "an Open");
            let refused = [&[0, 0, 0, 9, 68], &probe[5..9], &[0, 0, 0, 1]].concat();
            io.send(&socket, Gather::of(refused)).await.0.unwrap();
        }
    });
    assert!(end.is_none(), "{end:?}");
    let end = link_end(Role::Leader, 4, async |_, _, _| {});
    assert!(matches!(end, Some(StreamError::Silent(16))), "{end:?}");
}

#[test]
fn a_frame_that_arrives_slowly_is_not_silence() {
    let end = link_end(Role::Leader, 1, async |_, io, socket| {
        let mut bytes = 1_000_000u32.to_be_bytes().to_vec();
        loop {
            io.send(&socket, Gather::of(bytes)).await.0.unwrap();
            io.sleep_until(io.now().after_ms(2_000)).await;
            bytes = vec![0; 1000];
        }
    });
    assert!(end.is_none(), "{end:?}");
}

#[test]
fn addresses_that_hang_or_refuse_do_not_hide_one_that_works() {
    const HANGS: u16 = 1;
    const REFUSES: u16 = 2;
    const IMPOSTOR: u16 = 3;
    const WORKS: u16 = 4;
    let simulation = Simulation::seeded(1);
    let io = simulation.boot("leader");
    let attempt = |to: std::net::SocketAddr| async move {
        match to.port() {
            HANGS => pending().await,
            REFUSES => Err(HandshakeError::Connect(
                to,
                std::io::ErrorKind::ConnectionRefused.into(),
            )),
            IMPOSTOR => Err(HandshakeError::Secret),
            port => Ok(port),
        }
    };
    let dial = |ports: &[u16]| {
        let addresses: Vec<_> = ports.iter().copied().map(address).collect();
        let racing = select::until(
            &io,
            io.now().after_ms(5_000),
            race(&io, &addresses, attempt),
        );
        simulation.run(racing).unwrap().unwrap()
    };
    assert!(matches!(
        dial(&[HANGS, HANGS, REFUSES, IMPOSTOR, HANGS, WORKS]),
        Ok(WORKS)
    ));
    assert!(matches!(
        dial(&[REFUSES, IMPOSTOR, HANGS]),
        Err(HandshakeError::Secret)
    ));
    assert!(matches!(dial(&[]), Err(HandshakeError::NoAddress)));
}

#[test]
fn streams_share_the_probe_of_a_dead_peer_and_connect_together_when_it_returns() {
    const STREAMS: usize = 100;
    let simulation = Simulation::seeded(1);
    let io = simulation.boot("leader");
    let dialer = Dialer::default();
    let target = Target {
        broker: BrokerId(2),
        incarnation: Incarnation([1; 16]),
        host: address(PORT).ip().to_string(),
        port: PORT,
    };
    let dial = || dialer.dial(&io, &target, |_, _| async { Ok(()) });
    let dial_all_later = || {
        let dialing = async {
            io.sleep_until(io.now().after_ms(1_000)).await;
            futures::future::join_all((0..STREAMS).map(|_| dial())).await
        };
        simulation.run(dialing).unwrap()
    };
    assert!(simulation.run(dial()).unwrap().is_err());

    // Each attempt makes an error of its own.
    let errors = Vec::from_iter(dial_all_later().into_iter().map(|result| match result {
        Err(HandshakeError::Unreachable(error)) => error,
        other => panic!("{other:?}"),
    }));
    assert!(errors.iter().all(|it| Arc::ptr_eq(it, &errors[0])));

    let _listener = simulation.boot("follower").listen(address(PORT)).unwrap();
    assert!(dial_all_later().iter().all(Result::is_ok));

    // A handshake that hangs, as with one stuck shard, is no outage of the peer.
    let hanging = dialer.dial(&io, &target, |_, _| pending::<Result<(), _>>());
    let error = simulation.run(hanging).unwrap().unwrap_err();
    assert!(!matches!(error, HandshakeError::Unreachable(_)), "{error}");
}
