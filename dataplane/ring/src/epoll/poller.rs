//! The epoll instance, and the operations that wait for each socket.
//!
//! A socket is registered, level-triggered, exactly while an operation waits for it. The operation keeps the descriptor open, so no
//! registration outlives its descriptor or follows a socket to another ring.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::ptr;

use crate::slots::Key;

const EVENTS_PER_TURN_MAX: usize = 256;
const FAILED: u32 = (libc::EPOLLERR | libc::EPOLLHUP) as u32;

#[derive(Clone, Copy)]
pub(super) struct Interest {
    pub(super) socket: RawFd,
    pub(super) events: u32,
}

pub(super) struct Poller {
    epoll: OwnedFd,
    waiting: BTreeMap<RawFd, Vec<(Key, u32)>>,
    events: Vec<libc::epoll_event>,
    /// `epoll_pwait2` needs Linux 5.11 and a seccomp profile that knows it. Without it, timeouts are rounded up to milliseconds.
    has_precise_wait: bool,
}

impl Poller {
    pub(super) fn new(eventfd: RawFd) -> io::Result<Poller> {
        // SAFETY: a plain system call without pointers.
        let epoll = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        if epoll < 0 {
            return Err(io::Error::last_os_error());
        }
        let poller = Poller {
            // SAFETY: the call above succeeded, so the descriptor is ours alone.
            epoll: unsafe { OwnedFd::from_raw_fd(epoll) },
            waiting: BTreeMap::new(),
            events: vec![libc::epoll_event { events: 0, u64: 0 }; EVENTS_PER_TURN_MAX],
            has_precise_wait: true,
        };
        // Each write to an eventfd is an edge, so it never has to be read.
        poller.change(eventfd, 0, (libc::EPOLLIN | libc::EPOLLET) as u32)?;
        Ok(poller)
    }

    pub(super) fn add(
        &mut self,
        key: Key,
        Interest { socket, events }: Interest,
    ) -> io::Result<()> {
        let before = self.waiting.get(&socket).map_or(0, |it| events_of(it));
        self.change(socket, before, before | events)?;
        self.waiting.entry(socket).or_default().push((key, events));
        Ok(())
    }

    /// Returns whether the operation was waiting.
    pub(super) fn remove(&mut self, key: Key, socket: RawFd) -> bool {
        let Some(waiting) = self.waiting.get_mut(&socket) else {
            return false;
        };
        let Some(index) = waiting.iter().position(|(known, _)| *known == key) else {
            return false;
        };
        let (_, events) = waiting.remove(index);
        let left = events_of(waiting);
        if left == 0 {
            self.waiting.remove(&socket);
        }
        let changed = self.change(socket, left | events, left);
        changed.expect("narrowing an existing registration allocates nothing");
        true
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = Key> {
        self.waiting.values().flatten().map(|(key, _)| *key)
    }

    /// Adds the operations that can continue to `ready`.
    pub(super) fn wait(&mut self, timeout_nanos: Option<u64>, ready: &mut Vec<Key>) {
        let count = match self.wait_for_events(timeout_nanos) {
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => 0,
            Err(_) if std::mem::take(&mut self.has_precise_wait) => 0,
            Err(error) => panic!("epoll_wait failed unexpectedly: {error}"),
        };
        for event in &self.events[..count] {
            let waiting = self
                .waiting
                .get(&(event.u64 as RawFd))
                .into_iter()
                .flatten();
            let woken = waiting.filter(|(_, events)| event.events & (events | FAILED) != 0);
            ready.extend(woken.map(|(key, _)| *key));
        }
    }

    fn wait_for_events(&mut self, timeout_nanos: Option<u64>) -> io::Result<usize> {
        let (epoll, events) = (self.epoll.as_raw_fd(), self.events.as_mut_ptr());
        let capacity = self.events.len() as libc::c_int;
        let count = match timeout_nanos {
            Some(nanos @ 1..) if self.has_precise_wait => {
                // The kernel's `__kernel_timespec`.
                let time: [u64; 2] = [nanos / 1_000_000_000, nanos % 1_000_000_000];
                let no_mask = ptr::null::<libc::sigset_t>();
                // SAFETY: the kernel writes at most `capacity` events, and the time outlives the call.
                unsafe {
                    libc::syscall(
                        libc::SYS_epoll_pwait2,
                        epoll,
                        events,
                        capacity,
                        time.as_ptr(),
                        no_mask,
                        0_usize,
                    )
                }
            }
            _ => {
                let ms = timeout_nanos.map_or(-1, |nanos| {
                    i32::try_from(nanos.div_ceil(1_000_000)).unwrap_or(i32::MAX)
                });
                // SAFETY: the kernel writes at most `capacity` events.
                unsafe { libc::epoll_wait(epoll, events, capacity, ms) }.into()
            }
        };
        usize::try_from(count).map_err(|_| io::Error::last_os_error())
    }

    fn change(&self, descriptor: RawFd, before: u32, events: u32) -> io::Result<()> {
        let operation = match (before, events) {
            (0, _) => libc::EPOLL_CTL_ADD,
            (_, 0) => libc::EPOLL_CTL_DEL,
            _ => libc::EPOLL_CTL_MOD,
        };
        let mut event = libc::epoll_event {
            events,
            u64: descriptor as u64,
        };
        // SAFETY: the kernel reads one event, which outlives the call.
        match unsafe { libc::epoll_ctl(self.epoll.as_raw_fd(), operation, descriptor, &mut event) }
        {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

fn events_of(waiting: &[(Key, u32)]) -> u32 {
    waiting.iter().fold(0, |all, (_, events)| all | events)
}
