//! Socket operations as non-blocking system calls on the ring's thread.

use std::io;
use std::os::fd::{AsRawFd, RawFd};

use super::Operations;
use super::poller::Interest;
use super::system_call::SystemCall;
use crate::operation::{Completion, InFlight};
use crate::receive_buffers::ReceiveBuffers;
use crate::request::Request;
use crate::slots::Key;

/// What one socket gets in a turn. It stays ready, so it continues in the next one.
const ACCEPTS_PER_TURN_MAX: usize = 32;
const BUFFERS_PER_TURN_MAX: usize = 8;

pub(super) enum Progress {
    Waiting,
    Ended,
}

/// What the operation waits for. `None` for a file operation.
pub(super) fn interest(operation: &InFlight) -> Option<Interest> {
    let (socket, events) = match operation {
        InFlight::Accept(listener) => (listener.descriptor(), libc::EPOLLIN),
        InFlight::Receive(socket) => (socket.descriptor(), libc::EPOLLIN),
        InFlight::Single {
            request: Request::Receive { socket, .. },
            ..
        } => (socket.as_raw_fd(), libc::EPOLLIN),
        InFlight::Single {
            request: Request::Send { socket, .. } | Request::Connect { socket, .. },
            ..
        } => (socket.as_raw_fd(), libc::EPOLLOUT),
        InFlight::Single { .. } => return None,
        InFlight::ZeroCopy(_) | InFlight::RemoteWake { .. } => {
            unreachable!("only io_uring has this operation")
        }
    };
    let events = events as u32;
    Some(Interest { socket, events })
}

/// `accept` and `connect` have no flag like MSG_DONTWAIT, so their sockets are made non-blocking.
pub(super) fn prepare(operation: &InFlight) -> io::Result<()> {
    let socket = if let InFlight::Accept(listener) = operation {
        listener.descriptor()
    } else if let InFlight::Single {
        request: Request::Connect { socket, .. },
        ..
    } = operation
    {
        socket.as_raw_fd()
    } else {
        return Ok(());
    };
    // SAFETY: a plain system call on a descriptor that the operation keeps open.
    match unsafe { libc::fcntl(socket, libc::F_SETFL, libc::O_NONBLOCK) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Does as much of a socket operation as is possible now, and adds its completions.
pub(super) fn attempt(key: Key, operations: &mut Operations<'_>) -> Progress {
    let completed = &mut *operations.completed;
    let result = match operations.in_flight.get_mut(key) {
        Some(InFlight::Accept(listener)) => accept(key, listener.descriptor(), completed),
        Some(InFlight::Receive(socket)) => receive(
            key,
            socket.descriptor(),
            socket.limit.current(),
            operations.receive_buffers,
            completed,
        ),
        // SAFETY: the call points into the request, which is borrowed until it returns.
        Some(InFlight::Single { request, .. }) => unsafe { SystemCall::of(request).run() },
        Some(InFlight::ZeroCopy(_) | InFlight::RemoteWake { .. }) | None => {
            unreachable!("not a socket operation in flight")
        }
    };
    // A repeated `connect` reports how the first one ended.
    if let libc::EAGAIN | libc::EINPROGRESS | libc::EALREADY = -result {
        return Progress::Waiting;
    }
    completed.push(Completion::last(key, result));
    Progress::Ended
}

/// Returns the error that stopped it.
fn accept(key: Key, listener: RawFd, completed: &mut Vec<Completion>) -> i32 {
    for _ in 0..ACCEPTS_PER_TURN_MAX {
        // SAFETY: the call has no pointers.
        match unsafe { SystemCall::accept(listener).run() } {
            socket @ 0.. => completed.push(Completion::partial(key, socket, None)),
            error => return error,
        }
    }
    -libc::EAGAIN
}

/// Returns the error that stopped it, or 0 at the end of the stream.
fn receive(
    key: Key,
    socket: RawFd,
    bytes_max: Option<usize>,
    buffers: &mut ReceiveBuffers,
    completed: &mut Vec<Completion>,
) -> i32 {
    for _ in 0..BUFFERS_PER_TURN_MAX {
        let Some(buffer) = buffers.next_empty() else {
            return -libc::ENOBUFS;
        };
        let capacity = buffer.remaining().min(bytes_max.unwrap_or(usize::MAX));
        // SAFETY: the call points into the buffer, which is borrowed until it returns.
        let result = unsafe { SystemCall::receive(socket, buffer, capacity).run() };
        if result <= 0 {
            return result;
        }
        completed.push(Completion::partial(key, result, buffers.mark_filled()));
        // A limited receive completes once.
        if bytes_max.is_some() {
            return -libc::ECANCELED;
        }
        if (result as usize) < capacity {
            break;
        }
    }
    -libc::EAGAIN
}
