//! Zero-copy sends against the real kernel, over loopback.
//!
//! The kernel copies loopback data only when it delivers it. A peer with a tiny receive window that does not read therefore keeps most
//! of a send pinned in the socket, as a remote one would.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io::{self, ErrorKind, Read};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use std::thread::JoinHandle;

use ring::memory::{Buffer, Slice};
use ring::{Outgoing, Reservation, Ring, RingConfig, SendCounters, Socket, ZeroCopyConfig};

const RECORD_BYTES: usize = 128 << 10;
const HEADER: &[u8] = b"header";
const MS: u64 = 1_000_000;
/// More than a socket queues.
const HUGE_BYTES: usize = 3 << 20;

fn config() -> ZeroCopyConfig {
    ZeroCopyConfig {
        local_peers: true,
        check_nanos: 10 * MS,
        ..ZeroCopyConfig::default()
    }
}

/// A ring that may pin eight buffers.
fn ring(zero_copy: ZeroCopyConfig) -> Ring {
    Ring::new(RingConfig {
        pool_buffer_bytes: RECORD_BYTES,
        pool_buffers: 64,
        register_memory: false,
        zero_copy,
        ..RingConfig::default()
    })
    .unwrap()
}

fn set_buffer(socket: &impl AsRawFd, option: libc::c_int, bytes: libc::c_int) {
    let (descriptor, value) = (socket.as_raw_fd(), (&raw const bytes).cast());
    // SAFETY: the kernel reads one integer, which outlives the call.
    let result = unsafe { libc::setsockopt(descriptor, libc::SOL_SOCKET, option, value, 4) };
    assert_eq!(result, 0);
}

/// A socket that queues a whole record, and a peer whose window takes a few kilobytes of it.
fn connect(ring: &Ring) -> (Socket, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    set_buffer(&listener, libc::SO_RCVBUF, 8192);
    let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    set_buffer(&stream, libc::SO_SNDBUF, 200_000);
    stream.set_nodelay(true).unwrap();
    (ring.adopt(stream.into()), listener.accept().unwrap().0)
}

fn pattern(bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at % 251) as u8).collect()
}

fn filled(mut buffer: Buffer, bytes: usize) -> Slice {
    buffer.extend_from_slice(&pattern(bytes));
    buffer.slice(0..bytes)
}

fn record(ring: &Ring) -> Slice {
    filled(ring.pool().take().unwrap(), RECORD_BYTES)
}

fn huge() -> Slice {
    filled(Buffer::allocate(HUGE_BYTES).unwrap(), HUGE_BYTES)
}

fn message(ring: &Ring, slices: impl IntoIterator<Item = Slice>) -> Box<Outgoing> {
    let mut message = ring.message(HEADER.to_vec());
    message.allow_zero_copy();
    message.push_inline(0..HEADER.len());
    slices.into_iter().for_each(|it| message.push_shared(it));
    message
}

/// Returns the inline bytes.
fn send(ring: &Ring, socket: &Socket, slices: impl IntoIterator<Item = Slice>) -> Vec<u8> {
    let (result, inline) = ring.block_on(ring.send(socket, message(ring, slices)));
    result.unwrap();
    inline
}

fn expected(record_bytes: usize) -> Vec<u8> {
    [HEADER, &pattern(record_bytes)].concat()
}

#[expect(
    clippy::disallowed_methods,
    reason = "the peer blocks while the ring runs"
)]
fn read_to_end(mut peer: TcpStream) -> JoinHandle<io::Result<Vec<u8>>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        peer.read_to_end(&mut bytes).map(|_| bytes)
    })
}

fn assert_reset(peer: TcpStream) {
    let error = read_to_end(peer).join().unwrap().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

fn sends(ring: &Ring) -> SendCounters {
    ring.counters().sends
}

fn pass_checks(ring: &Ring) {
    for _ in 0..4 {
        ring.block_on(ring.sleep_until(ring.now() + config().check_nanos));
    }
}

/// Drives `future`, which must stay pending, until the condition holds.
fn run_until(ring: &Ring, future: impl Future, condition: impl Fn() -> bool) {
    let (mut future, deadline) = (pin!(future), ring.now() + 60_000 * MS);
    ring.block_on(async {
        while !condition() {
            assert!(ring.now() < deadline, "{:?}", sends(ring));
            let poll = poll_fn(|context| Poll::Ready(future.as_mut().poll(context))).await;
            assert!(poll.is_pending());
            ring.sleep_until(ring.now() + MS).await;
        }
    });
}

fn wait_until_released(ring: &Ring) {
    let idle = std::future::pending::<()>();
    run_until(ring, idle, || sends(ring).pinned_bytes == 0);
    assert_eq!(ring.pool().available(), ring.pool().count());
}

struct Contended(Rc<Cell<bool>>);

impl Reservation for Contended {
    fn is_contended(&self) -> bool {
        self.0.get()
    }
}

/// The flag has a second owner for as long as the ring holds the reservation.
fn reserve(ring: &Ring, socket: &Socket) -> Rc<Cell<bool>> {
    let is_contended = Rc::new(Cell::new(false));
    ring.hold_while_pinned(socket, || Contended(is_contended.clone()));
    is_contended
}

#[test]
fn a_send_returns_before_its_notification_and_its_memory_is_not_reused_until_then() {
    let ring = ring(config());
    let (socket, peer) = connect(&ring);
    // The first record fills the window, so the second header waits in the socket too.
    let short = || record(&ring).slice(0..RECORD_BYTES / 2);
    let mut headers = [(); 2].map(|()| send(&ring, &socket, [short()]));
    let reservation = reserve(&ring, &socket);
    pass_checks(&ring);
    headers.iter_mut().for_each(|header| header.fill(0xff));
    let mut free: Vec<Buffer> = std::iter::from_fn(|| ring.pool().take()).collect();
    for buffer in &mut free {
        buffer.append(RECORD_BYTES, |bytes| bytes.fill(0xff));
    }
    assert_eq!(free.len(), ring.pool().count() - 2);
    assert_eq!(Rc::strong_count(&reservation), 2);
    drop(free);

    let reader = read_to_end(peer);
    wait_until_released(&ring);
    assert_eq!(Rc::strong_count(&reservation), 1);
    drop(socket);
    let received = reader.join().unwrap().unwrap();
    assert!(received == expected(RECORD_BYTES / 2).repeat(2));
    assert_eq!(sends(&ring).resets, 0);
}

#[test]
fn a_connection_copies_once_the_kernel_has_copied_and_tries_again_later() {
    for (retry_nanos, fallbacks) in [(u64::MAX, 1), (0, 2)] {
        let ring = ring(ZeroCopyConfig {
            retry_nanos,
            ..config()
        });
        let (socket, peer) = connect(&ring);
        let reader = read_to_end(peer);
        for _ in 0..2 {
            send(&ring, &socket, [record(&ring)]);
            wait_until_released(&ring);
        }
        drop(socket);
        let received = reader.join().unwrap().unwrap();
        assert!(received == expected(RECORD_BYTES).repeat(2));
        let counted = SendCounters {
            copied_bytes: received.len() as u64,
            fallbacks_kernel_copied: fallbacks,
            ..SendCounters::default()
        };
        assert_eq!(sends(&ring), counted);
    }
}

#[test]
fn a_message_of_several_operations_and_methods_arrives_in_order() {
    let ring = ring(ZeroCopyConfig {
        retry_nanos: 0,
        ..config()
    });
    let (socket, peer) = connect(&ring);
    let (reader, whole) = (read_to_end(peer), huge());
    let (tiny_start, tiny_end) = (1_200_000, 1_500_000);
    let mut slices = vec![whole.slice(0..tiny_start)];
    let tiny = (tiny_start..tiny_end).step_by(100);
    slices.extend(tiny.map(|at| whole.slice(at..at + 100)));
    slices.push(whole.slice(tiny_end..HUGE_BYTES));
    send(&ring, &socket, slices);
    wait_until_released(&ring);
    drop(socket);
    assert!(reader.join().unwrap().unwrap() == expected(HUGE_BYTES));
    assert!(sends(&ring).fallbacks_kernel_copied >= 2);
}

#[test]
fn small_messages_tiny_slices_and_local_peers_are_copied() {
    let cases = [
        (config(), 16 << 10, 1),
        (config(), 1024, 128),
        (ZeroCopyConfig::default(), RECORD_BYTES, 1),
    ];
    for (config, slice_bytes, count) in cases {
        let ring = ring(config);
        let (socket, _peer) = connect(&ring);
        let slice = record(&ring).slice(0..slice_bytes);
        send(&ring, &socket, vec![slice; count]);
        let counted = SendCounters {
            copied_bytes: (HEADER.len() + slice_bytes * count) as u64,
            ..SendCounters::default()
        };
        assert_eq!(sends(&ring), counted);
        assert_eq!(ring.pool().available(), ring.pool().count());
    }
}

#[test]
fn a_socket_without_zero_copy_support_falls_back() {
    let ring = ring(config());
    let (near, mut far) = UnixStream::pair().unwrap();
    let socket = ring.adopt(near.into());
    send(&ring, &socket, [record(&ring)]);
    wait_until_released(&ring);
    drop(socket);
    let mut received = Vec::new();
    far.read_to_end(&mut received).unwrap();
    assert!(received == expected(RECORD_BYTES));
    assert_eq!(sends(&ring).fallbacks_unsupported, 1);
}

#[test]
fn peers_that_do_not_read_pin_at_most_an_eighth_of_the_pool() {
    let ring = ring(config());
    let connections: Vec<_> = (0..10).map(|_| connect(&ring)).collect();
    for (socket, _) in &connections {
        send(&ring, socket, [record(&ring)]);
    }
    assert_eq!(ring.pool().available(), ring.pool().count() - 8);
    assert_eq!(sends(&ring).fallbacks_buffer_limit, 2);
}

#[test]
fn a_peer_that_does_not_read_is_reset_once_its_memory_is_needed_or_its_socket_is_closed() {
    for cause in ["contended", "shut down", "dropped"] {
        let ring = ring(config());
        let (socket, peer) = connect(&ring);
        send(&ring, &socket, [record(&ring)]);
        let reservation = reserve(&ring, &socket);
        pass_checks(&ring);
        assert_eq!(sends(&ring).resets, 0, "{cause}");
        match cause {
            "contended" => reservation.set(true),
            "shut down" => ring.shutdown(&socket),
            _ => drop(socket),
        }
        wait_until_released(&ring);
        assert_eq!(sends(&ring).resets, 1, "{cause}");
        assert_eq!(Rc::strong_count(&reservation), 1, "{cause}");
        assert_reset(peer);
    }
}

#[test]
fn a_send_that_reaches_the_age_limit_fails_its_connection_or_its_handoff() {
    let ring = ring(ZeroCopyConfig {
        pinned_nanos_max: 20 * MS,
        ..config()
    });
    for is_handed_off in [false, true] {
        let (socket, peer) = connect(&ring);
        send(&ring, &socket, [record(&ring)]);
        match is_handed_off {
            true => assert!(ring.block_on(ring.release(socket)).is_err()),
            false => assert!(ring.block_on(ring.receive(&socket)).is_err()),
        }
        wait_until_released(&ring);
        assert_reset(peer);
    }
}

#[test]
fn a_handoff_waits_for_the_notification_and_the_next_ring_closes_gracefully() {
    let (one, other) = (ring(config()), ring(ZeroCopyConfig::default()));
    let (socket, peer) = connect(&one);
    send(&one, &socket, [record(&one)]);
    let mut releasing = pin!(one.release(socket));
    let later = one.now() + 4 * config().check_nanos;
    run_until(&one, releasing.as_mut(), || one.now() > later);
    let reader = read_to_end(peer);
    let (descriptor, _) = one.block_on(releasing).unwrap();
    assert_eq!(one.pool().available(), one.pool().count());
    let socket = other.adopt(descriptor);
    send(&other, &socket, [record(&other)]);
    drop(socket);
    assert!(reader.join().unwrap().unwrap() == expected(RECORD_BYTES).repeat(2));
}

#[test]
fn a_send_that_is_cut_short_releases_its_memory_without_waiting_for_a_check() {
    let ring = ring(ZeroCopyConfig {
        check_nanos: 3_600_000 * MS,
        ..config()
    });
    let (socket, _peer) = connect(&ring);
    let mut sending = pin!(ring.send(&socket, message(&ring, [huge()])));
    run_until(&ring, sending.as_mut(), || sends(&ring).pinned_bytes > 0);
    ring.shutdown(&socket);
    assert!(ring.block_on(sending).0.is_err());
    wait_until_released(&ring);
}

#[test]
fn a_dropped_send_stays_pinned_until_its_connection_is_reset() {
    let ring = ring(config());
    let (socket, peer) = connect(&ring);
    let sending = ring.send(&socket, message(&ring, (0..8).map(|_| record(&ring))));
    run_until(&ring, sending, || sends(&ring).pinned_bytes > 0);
    pass_checks(&ring);
    assert_eq!(ring.pool().available(), ring.pool().count() - 8);
    drop(socket);
    wait_until_released(&ring);
    assert_reset(peer);
}

#[test]
fn a_ring_that_is_dropped_resets_the_connections_that_pin_its_memory() {
    let ring = ring(ZeroCopyConfig {
        check_nanos: 3_600_000 * MS,
        ..config()
    });
    let pool = ring.pool().clone();
    let (socket, peer) = connect(&ring);
    send(&ring, &socket, [record(&ring)]);
    drop((socket, ring));
    assert_eq!(pool.available(), pool.count());
    assert_reset(peer);
}
