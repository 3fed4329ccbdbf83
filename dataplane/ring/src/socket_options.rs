//! What the kernel is told of a TCP socket, and what it says of one.

use std::io;
use std::mem::ManuallyDrop;
use std::net::{IpAddr, TcpStream};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

/// A peer is asked after so many seconds of silence whether it is still there, and taken for gone after three more without an answer.
const KEEPALIVE_SILENCE_SECONDS: libc::c_int = 120;
const KEEPALIVE_INTERVAL_SECONDS: libc::c_int = 30;
const KEEPALIVE_PROBES: libc::c_int = 3;

/// Small messages are sent at once, and a peer that has vanished is found out. A listener hands that on to the sockets that it accepts.
pub(crate) fn of_connections(socket: &impl AsRawFd) -> io::Result<()> {
    set(socket, libc::IPPROTO_TCP, libc::TCP_NODELAY, 1)?;
    set(socket, libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1)?;
    let keepalive = [
        (libc::TCP_KEEPIDLE, KEEPALIVE_SILENCE_SECONDS),
        (libc::TCP_KEEPINTVL, KEEPALIVE_INTERVAL_SECONDS),
        (libc::TCP_KEEPCNT, KEEPALIVE_PROBES),
    ];
    keepalive
        .into_iter()
        .try_for_each(|(name, value)| set(socket, libc::IPPROTO_TCP, name, value))
}

/// Whether the peer is on another host, or at least in another network namespace.
pub(crate) fn has_remote_peer(socket: &OwnedFd) -> bool {
    // SAFETY: the descriptor is open while it is borrowed, and the stream is never dropped, so it does not close it.
    let stream = ManuallyDrop::new(unsafe { TcpStream::from_raw_fd(socket.as_raw_fd()) });
    match (stream.local_addr(), stream.peer_addr()) {
        (Ok(local), Ok(peer)) => is_remote(local.ip(), peer.ip()),
        _ => false,
    }
}

fn is_remote(local: IpAddr, peer: IpAddr) -> bool {
    peer != local && !peer.to_canonical().is_loopback()
}

/// Whether closing the socket resets the connection and drops unsent data (SO_LINGER with a timeout of zero).
pub(crate) fn set_reset_on_close(socket: &OwnedFd, resets: bool) -> io::Result<()> {
    let linger = libc::linger {
        l_onoff: resets.into(),
        l_linger: 0,
    };
    set(socket, libc::SOL_SOCKET, libc::SO_LINGER, linger)
}

/// Resets the connection and drops unsent data, without closing the descriptor: Linux does that on a connect to AF_UNSPEC.
pub(crate) fn reset(socket: &OwnedFd) -> io::Result<()> {
    let address = libc::sockaddr {
        sa_family: libc::AF_UNSPEC as libc::sa_family_t,
        sa_data: [0; 14],
    };
    let bytes = size_of_val(&address) as libc::socklen_t;
    // SAFETY: the kernel reads the address, which outlives the call.
    match unsafe { libc::connect(socket.as_raw_fd(), &raw const address, bytes) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

fn set<T>(
    socket: &impl AsRawFd,
    level: libc::c_int,
    name: libc::c_int,
    value: T,
) -> io::Result<()> {
    // SAFETY: the kernel reads the value, which outlives the call.
    let result = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            level,
            name,
            (&raw const value).cast(),
            size_of::<T>() as libc::socklen_t,
        )
    };
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// The start of Linux's `struct tcp_info` as 64-bit words, as far as it is looked at.
const TCP_INFO_WORDS: usize = 17;
const BYTES_ACKED_WORD: usize = 15;
const BYTES_RECEIVED_WORD: usize = 16;

/// Bytes that the peer has taken and bytes that have come from it, together; `None` if the kernel does not say.
pub(crate) fn moved_bytes(socket: &OwnedFd) -> Option<u64> {
    tcp_info(socket).map(|words| words[BYTES_ACKED_WORD].wrapping_add(words[BYTES_RECEIVED_WORD]))
}

/// Bytes that the peer has acknowledged; `None` if the kernel does not say.
pub(crate) fn acked_bytes(socket: &OwnedFd) -> Option<u64> {
    tcp_info(socket).map(|words| words[BYTES_ACKED_WORD])
}

fn tcp_info(socket: &OwnedFd) -> Option<[u64; TCP_INFO_WORDS]> {
    let mut words = [0u64; TCP_INFO_WORDS];
    let mut bytes = size_of_val(&words) as libc::socklen_t;
    // SAFETY: the kernel writes at most `bytes` bytes of plain numbers into the words, and says in `bytes` how many.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            words.as_mut_ptr().cast(),
            &raw mut bytes,
        )
    };
    let whole = result == 0 && bytes as usize == size_of_val(&words);
    whole.then_some(words)
}
