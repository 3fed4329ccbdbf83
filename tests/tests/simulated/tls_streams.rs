//! TLS streams on the simulator's sockets: frames, key updates, cancelled reads, hand-offs, slow peers and failed handshakes.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

use std::fs::{self, Permissions};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dataplane::connection::frame::{FrameError, FrameMemory, FrameReader};
use dataplane::connection::stream::{Stream, TlsError};
use dataplane::io::{Buffer, Gather, GatherPart, Io};
use dataplane::limits::{FRAME_BYTES_HELD_MAX, MOVED_FRAME_BYTES_MAX, RECEIVE_BUFFERS};
use dataplane::metrics::tls::TlsMetrics;
use dataplane::replica::link::{Link, Role};
use dataplane::replica::receiver::StreamError;
use dataplane::security::tls::{ClientTls, ServerTls, TlsSettings};
use dataplane::task::lasting::Started;
use dataplane::task::select;
use millrace_tests::sim::{SimIo, SimListener, SimSocket, Simulation};
use rustls::ClientConnection;

const HOST: &str = "broker.test";
const RECORD_BYTES: usize = 16 * 1024;

/// Around the limits of small, pooled and large frames, and of a record.
const LENGTHS: [usize; 13] = [
    1, 4096, 4097, 16_380, 16_381, 40_000, 262_144, 262_145, 1_300_000, 7, 300_000, 9_000, 3,
];

struct World {
    simulation: Simulation,
    io: SimIo,
    listener: SimListener,
    /// The server's. Clients have their own.
    memory: Rc<FrameMemory>,
    client_memory: Rc<FrameMemory>,
    server: Arc<ServerTls>,
    client: Arc<ClientTls>,
    metrics: TlsMetrics,
}

impl World {
    fn new(seed: u64) -> World {
        World::with(seed, TlsSettings::default())
    }

    fn with(seed: u64, mut settings: TlsSettings) -> World {
        static FILES: AtomicUsize = AtomicUsize::new(0);
        let number = FILES.fetch_add(1, Ordering::Relaxed);
        let name = format!("millrace-tls-{}-{number}.pem", std::process::id());
        let path = std::env::temp_dir().join(name);
        let made = rcgen::generate_simple_self_signed([HOST.to_owned()]).unwrap();
        let pem = [made.cert.pem(), made.signing_key.serialize_pem()].concat();
        fs::write(&path, pem).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        settings.ssl_keystore_location = Some(path.clone());
        settings.ssl_truststore_location = Some(path.clone());
        let (server, client) = (ServerTls::load(&settings), ClientTls::load(&settings));
        fs::remove_file(path).unwrap();
        let simulation = Simulation::seeded(seed);
        let io = simulation.boot("broker");
        World {
            listener: io.listen(address()).unwrap(),
            simulation,
            io,
            memory: Rc::default(),
            client_memory: Rc::default(),
            server: server.unwrap(),
            client: client.unwrap(),
            metrics: TlsMetrics::new(&prometheus::Registry::new()).unwrap(),
        }
    }

    fn run<T>(&self, test: impl Future<Output = T>) -> T {
        self.simulation.run(test).unwrap()
    }

    /// A client's socket, and the server's handshake on the other end.
    async fn dial(&self) -> (SimSocket, Started<Result<Stream<SimIo>, TlsError>>) {
        let client = self.io.connect(address()).await.unwrap();
        let (socket, _) = self.io.accept(&self.listener).await.unwrap();
        let (io, tls) = (self.io.clone(), self.server.clone());
        let (memory, metrics) = (self.memory.clone(), self.metrics.clone());
        let accepting = async move {
            let accepting = Stream::accept(&io, socket, &tls, &memory, &metrics);
            let accepted = select::until(&io, io.now().after_ms(10_000), accepting).await;
            Ok(accepted.ok_or(TlsError::Closed)??.0)
        };
        (client, Started::new(&self.io, accepting))
    }

    async fn connect_to(&self, host: &str) -> Result<(Stream<SimIo>, Stream<SimIo>), TlsError> {
        let (socket, accepting) = self.dial().await;
        let connecting = Stream::connect(&self.io, socket, &self.client, host, &self.client_memory);
        Ok((connecting.await?, accepting.finish().await?))
    }

    /// The client's end and the server's.
    async fn connect(&self) -> (Stream<SimIo>, Stream<SimIo>) {
        self.connect_to(HOST).await.unwrap()
    }

    /// A client whose records the test controls, and the server's end.
    async fn connect_raw(&self) -> (RawClient, Stream<SimIo>) {
        let (socket, accepting) = self.dial().await;
        let mut tls =
            ClientConnection::new(self.client.config(), HOST.try_into().unwrap()).unwrap();
        tls.set_buffer_limit(None);
        let io = self.io.clone();
        let mut client = RawClient { io, socket, tls };
        while client.tls.is_handshaking() {
            client.flush().await;
            client.receive().await;
        }
        client.flush().await;
        (client, accepting.finish().await.unwrap())
    }

    fn reader(&self, stream: &Stream<SimIo>) -> FrameReader<SimIo> {
        FrameReader::new(self.io.clone(), stream.clone(), self.memory.clone())
    }

    /// Sends in the background. A stream takes one send at a time, and the peer may have the bytes before the send has ended.
    fn send(&self, stream: &Stream<SimIo>, bytes: Vec<u8>) {
        let (io, stream) = (self.io.clone(), stream.clone());
        (self.io).spawn(async move { drop(stream.send(&io, Gather::of(bytes)).await) });
    }

    async fn pass(&self, ms: u64) {
        self.io.sleep_until(self.io.now().after_ms(ms)).await;
    }

    fn failures(&self, reason: &str) -> u64 {
        let failures = &self.metrics.handshake_failures;
        failures.with_label_values(&[reason]).get()
    }

    fn assert_nothing_is_held(&self) {
        let memory = &self.memory;
        let held = [
            memory.large_bytes(),
            memory.moved_bytes(),
            memory.tls_bytes(),
        ];
        assert_eq!(held, [0; 3]);
        assert_eq!(self.io.receive_buffers_available(), RECEIVE_BUFFERS);
    }
}

struct RawClient {
    io: SimIo,
    socket: SimSocket,
    tls: ClientConnection,
}

impl RawClient {
    fn records(&mut self) -> Vec<u8> {
        let mut records = Vec::new();
        while self.tls.write_tls(&mut records).unwrap() > 0 {}
        records
    }

    async fn flush(&mut self) {
        let records = self.records();
        send_raw(&self.io, &self.socket, records).await;
    }

    /// Returns the plaintext bytes that are ready, and whether `close_notify` has arrived.
    async fn receive(&mut self) -> (usize, bool) {
        let slice = self.io.receive(&self.socket).await.unwrap();
        let mut input = &slice[..];
        loop {
            assert!(self.tls.read_tls(&mut input).unwrap() > 0);
            let state = self.tls.process_new_packets().unwrap();
            if input.is_empty() {
                return (state.plaintext_bytes_to_read(), state.peer_has_closed());
            }
        }
    }
}

async fn send_raw(io: &SimIo, socket: &SimSocket, bytes: Vec<u8>) {
    io.send(socket, Gather::of(bytes)).await.0.unwrap();
}

fn address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 9093))
}

/// A frame with its length prefix.
fn frame(bytes: usize) -> Vec<u8> {
    let content = (0..bytes).map(|at| ((at + bytes) % 251) as u8);
    (bytes as u32)
        .to_be_bytes()
        .into_iter()
        .chain(content)
        .collect()
}

async fn expect_frame(reader: &mut FrameReader<SimIo>, bytes: usize) {
    let mut content = Vec::new();
    reader.next().await.unwrap().unwrap().copy_to(&mut content);
    assert!(content == frame(bytes)[4..], "a frame of {bytes} bytes");
}

#[test]
fn frames_of_all_sizes_cross_in_both_directions_at_once() {
    for (seed, version) in [(1, "TLSv1.2"), (2, "TLSv1.3"), (3, "TLSv1.3")] {
        let settings = TlsSettings {
            ssl_enabled_protocols: Some(version.to_owned()),
            ..TlsSettings::default()
        };
        let world = World::with(seed, settings);
        world.run(async {
            let (client, server) = world.connect().await;
            let mut readers = [&client, &server].map(|end| world.reader(end));
            for end in [&client, &server] {
                world.send(end, LENGTHS.map(frame).concat());
            }
            for bytes in LENGTHS {
                for reader in &mut readers {
                    expect_frame(reader, bytes).await;
                }
            }
            client.close(&world.io).await;
            assert!(readers[1].next().await.unwrap().is_none());
            world.assert_nothing_is_held();
        });
        assert_eq!(world.metrics.handshakes.get(), 1);
    }
}

#[test]
fn a_message_of_many_parts_is_sent_in_full_records() {
    let world = World::new(1);
    world.run(async {
        let (client, server) = world.connect().await;
        let whole = frame(4 * RECORD_BYTES - 4);
        let mut shared = Buffer::allocate(whole.len()).unwrap();
        shared.extend_from_slice(&whole);
        let mut message = Gather::default();
        for start in (0..whole.len()).step_by(1024) {
            message.parts.extend([
                GatherPart::Inline(start..start + 24),
                GatherPart::Inline(0..0),
                GatherPart::Shared(shared.slice(start + 24..start + 1024)),
            ]);
        }
        message.inline = whole;
        let (sent, returned) = server.send(&world.io, message).await;
        sent.unwrap();
        assert_eq!(returned.bytes(), 4 * RECORD_BYTES);
        assert_eq!(
            server.encrypted_bytes(),
            Some(4 * (RECORD_BYTES as u64 + 22))
        );
        expect_frame(&mut world.reader(&client), 4 * RECORD_BYTES - 4).await;
    });
}

#[test]
fn key_updates_and_tiny_records_do_not_disturb_either_direction() {
    let world = World::new(1);
    world.run(async {
        let (mut client, server) = world.connect_raw().await;
        let mut reader = world.reader(&server);
        for (round, (bytes, record_bytes)) in [(3_000, 1), (300_000, 100), (9_000, 7)]
            .into_iter()
            .enumerate()
        {
            for (number, piece) in frame(bytes).chunks(record_bytes).enumerate() {
                if number % 500 == 2 {
                    client.tls.refresh_traffic_keys().unwrap();
                }
                client.tls.writer().write_all(piece).unwrap();
            }
            let (io, socket, records) = (world.io.clone(), client.socket.clone(), client.records());
            world
                .io
                .spawn(async move { send_raw(&io, &socket, records).await });
            expect_frame(&mut reader, bytes).await;
            world.send(&server, frame(6));
            while client.receive().await.0 < 10 * (round + 1) {}
        }
        world.pass(100).await;
        server.close(&world.io).await;
        while !client.receive().await.1 {}
    });
}

#[test]
fn a_cancelled_read_loses_nothing_or_ends_the_stream() {
    let world = World::new(1);
    world.run(async {
        let (client, server) = world.connect().await;
        let mut reader = world.reader(&server);
        for (bytes, cut) in [(100, 2), (100, 50), (50_000, 20_000), (300_000, 20_000)] {
            let whole = frame(bytes);
            world.send(&client, whole[..cut].to_vec());
            let deadline = world.io.now().after_ms(1_000);
            assert!(
                select::until(&world.io, deadline, reader.next())
                    .await
                    .is_none()
            );
            world.send(&client, whole[cut..].to_vec());
            match bytes <= FRAME_BYTES_HELD_MAX {
                true => expect_frame(&mut reader, bytes).await,
                false => assert!(matches!(reader.next().await, Err(FrameError::Io(_)))),
            }
            world.pass(100).await;
        }
    });
}

#[test]
fn a_hand_off_carries_the_session_and_what_was_not_read() {
    let world = World::new(1);
    world.run(async {
        let (client, mut server) = world.connect().await;
        world.send(&client, LENGTHS.map(frame).concat());
        let mut responses = world.reader(&client);
        for bytes in LENGTHS {
            expect_frame(&mut world.reader(&server), bytes).await;
            server
                .send(&world.io, Gather::of(frame(5)))
                .await
                .0
                .unwrap();
            expect_frame(&mut responses, 5).await;
            let handoff = server.hand_off(&world.io).await.unwrap();
            assert!(
                server
                    .send(&world.io, Gather::of(frame(5)))
                    .await
                    .0
                    .is_err()
            );
            server = Stream::take_over(&world.io, handoff, &world.memory);
        }
    });
}

#[test]
fn peers_that_stall_use_bounded_memory_and_do_not_stop_others() {
    let world = World::new(1);
    world.run(async {
        let (response, start) = (
            frame(400_000),
            frame(FRAME_BYTES_HELD_MAX)[..5_000].to_vec(),
        );
        let large_start = frame(1_000_000)[..5_000].to_vec();
        let mut stalled = Vec::new();
        for number in 0..300 {
            let (client, server) = world.connect().await;
            world.send(&server, response.clone());
            world.send(
                &client,
                if number < 40 { &large_start } else { &start }.clone(),
            );
            let mut reader = world.reader(&server);
            world.io.spawn(async move { drop(reader.next().await) });
            stalled.push((client, server));
        }
        world.pass(100).await;
        assert_eq!(world.memory.moved_bytes(), MOVED_FRAME_BYTES_MAX);
        assert!((32 << 20..=72 << 20).contains(&world.memory.tls_bytes()));
        assert_eq!(world.io.receive_buffers_available(), RECEIVE_BUFFERS);
        let (client, server) = world.connect().await;
        for (from, to) in [(&client, &server), (&server, &client)] {
            world.send(from, LENGTHS.map(frame).concat());
            let mut reader = world.reader(to);
            for bytes in LENGTHS {
                expect_frame(&mut reader, bytes).await;
            }
        }
        for (_, server) in &stalled {
            world.io.shutdown(server.socket());
        }
        world.pass(1_000).await;
        world.assert_nothing_is_held();
    });
}

#[test]
fn a_corrupt_record_a_truncated_frame_and_a_frame_over_the_limit_are_errors() {
    let world = World::new(1);
    world.run(async {
        let (mut client, server) = world.connect_raw().await;
        client.tls.writer().write_all(&frame(100)).unwrap();
        let mut records = client.records();
        records[50] ^= 1;
        send_raw(&world.io, &client.socket, records).await;
        assert!(matches!(
            world.reader(&server).next().await,
            Err(FrameError::Io(_))
        ));
        for bytes in [100, 50_000, 300_000] {
            let (client, server) = world.connect().await;
            let start = Gather::of(frame(bytes)[..60].to_vec());
            client.send(&world.io, start).await.0.unwrap();
            client.close(&world.io).await;
            assert!(matches!(
                world.reader(&server).next().await,
                Err(FrameError::Truncated)
            ));
        }
        let (client, server) = world.connect().await;
        world.send(&client, [frame(64), frame(65)].concat());
        let mut reader = world.reader(&server);
        reader.limit_frames(Some(64));
        expect_frame(&mut reader, 64).await;
        assert!(matches!(reader.next().await, Err(FrameError::BadLength(_))));
        world.assert_nothing_is_held();
    });
}

#[test]
fn a_large_frame_that_is_damaged_or_cut_anywhere_is_an_error() {
    const BYTES: usize = 1_200_000;
    let world = World::new(1);
    world.run(async {
        for at in [40_000, 300_000, 1_050_000, BYTES - 9] {
            for is_damaged in [true, false] {
                let (mut client, server) = world.connect_raw().await;
                let sent = if is_damaged { BYTES + 4 } else { at };
                let content = &frame(BYTES)[..sent];
                client.tls.writer().write_all(content).unwrap();
                client.tls.send_close_notify();
                let mut records = client.records();
                records[at] ^= u8::from(is_damaged);
                let io = world.io.clone();
                world.io.spawn(async move {
                    let _refused = io.send(&client.socket, Gather::of(records)).await;
                    io.shutdown(&client.socket);
                });
                match world.reader(&server).next().await {
                    Err(FrameError::Io(_)) => assert!(is_damaged, "{at}"),
                    Err(FrameError::Truncated) => assert!(!is_damaged, "{at}"),
                    _ => panic!("the frame was not refused at {at}"),
                }
            }
        }
        world.assert_nothing_is_held();
    });
}

#[test]
fn failed_handshakes_are_bounded_and_counted() {
    let world = World::new(1);
    world.run(async {
        let (socket, accepting) = world.dial().await;
        send_raw(&world.io, &socket, frame(20)).await;
        assert!(matches!(accepting.finish().await, Err(TlsError::Plaintext)));

        // A ClientHello of 60,000 bytes that arrives in records of one byte.
        let (socket, accepting) = world.dial().await;
        send_raw(&world.io, &socket, vec![22, 3, 1, 0, 4, 1, 0, 0xea, 0x60]).await;
        for _ in 0..40 {
            world.pass(100).await;
            let _ = world
                .io
                .send(&socket, Gather::of(vec![22, 3, 1, 0, 1, 0]))
                .await;
        }
        assert!(matches!(accepting.finish().await, Err(TlsError::TooLarge)));

        let (_silent, accepting) = world.dial().await;
        assert!(accepting.finish().await.is_err());
    });
    let counts = ["plaintext", "protocol", "timeout"].map(|reason| world.failures(reason));
    assert_eq!((counts, world.metrics.handshakes.get()), ([1; 3], 0));
}

#[test]
fn the_host_name_is_verified_unless_that_is_turned_off() {
    for (algorithm, connects) in [(None, false), (Some(String::new()), true)] {
        let settings = TlsSettings {
            ssl_endpoint_identification_algorithm: algorithm,
            ..TlsSettings::default()
        };
        let mut world = World::with(1, settings);
        assert_eq!(world.run(world.connect_to("other.test")).is_ok(), connects);
        world.server = World::new(1).server;
        let error = world.run(world.connect_to(HOST)).err().unwrap();
        assert!(error.to_string().contains("not signed by a CA"), "{error}");
    }
}

/// The follower's kernel acknowledges the leader's heartbeats, and with them more bytes than their plaintext has.
#[test]
fn tls_overhead_does_not_hide_a_silent_follower() {
    let world = World::new(1);
    let end = world.run(async {
        let (leader, _follower) = world.connect().await;
        let link = Link::new(world.io.clone(), leader, Rc::default(), Role::Leader);
        let running = link.run(1, std::future::pending());
        select::until(&world.io, world.io.now().after_ms(60_000), running).await
    });
    assert!(matches!(end, Some(StreamError::Silent(4))), "{end:?}");
}
