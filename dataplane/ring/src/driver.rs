//! The two ways in which a ring talks to the kernel. Both run the same operations and report the same completions.

use std::fmt;

use crate::RingConfig;
use crate::epoll::Epoll;
use crate::error::RingError;
use crate::memory::Pool;
use crate::receive_buffers::ReceiveBuffers;
use crate::uring::Uring;
use crate::wake::RemoteWaker;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    Uring,
    /// epoll for sockets, and a thread pool for files.
    Epoll,
}

impl fmt::Display for Backend {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Backend::Uring => "uring",
            Backend::Epoll => "epoll",
        })
    }
}

pub(crate) enum Driver {
    Uring(Uring),
    Epoll(Epoll),
}

impl Driver {
    /// Also returns the reason if it had to fall back to epoll.
    pub(crate) fn new(
        config: &RingConfig,
        pool: &Pool,
        receive_buffers: &mut ReceiveBuffers,
        remote: &RemoteWaker,
    ) -> Result<(Driver, Option<RingError>), RingError> {
        let mut fallback = None;
        if config.backend != Some(Backend::Epoll) {
            match Uring::new(config, pool, receive_buffers) {
                Ok(uring) => return Ok((Driver::Uring(uring), None)),
                Err(error @ RingError::DescriptorLimit) => return Err(error),
                Err(error) if config.backend.is_some() => return Err(error),
                Err(error) => fallback = Some(error),
            }
        }
        let epoll = Epoll::new(remote).map_err(RingError::other("cannot set up epoll"))?;
        Ok((Driver::Epoll(epoll), fallback))
    }

    pub(crate) fn uring(&self) -> Option<&Uring> {
        match self {
            Driver::Uring(uring) => Some(uring),
            Driver::Epoll(_) => None,
        }
    }
}
