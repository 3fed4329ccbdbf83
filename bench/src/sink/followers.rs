//! Other sinks that get every frame too, as a leader's followers do. Each connection of a client has one of its own to each of them.

use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use ring::memory::Slice;
use ring::{Ring, Socket};

use super::ANSWER_BYTES;
use super::log::Log;

pub(super) const FOLLOWERS_MAX: usize = 2;

/// None of them for a sink that stands alone.
pub(super) struct Followers {
    ring: Ring,
    links: Vec<Rc<Link>>,
}

struct Link {
    socket: Socket,
    /// Frames that it has stored.
    stored: Cell<u64>,
    ended: Cell<bool>,
}

impl Followers {
    pub(super) async fn connect(ring: &Ring, ports: &[u16], log: &Rc<Log>) -> Result<Self> {
        let mut links = Vec::with_capacity(ports.len());
        for port in ports {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, *port));
            let socket = ring.connect(address).await;
            let link = Rc::new(Link {
                socket: socket.with_context(|| format!("cannot reach the follower {address}"))?,
                stored: Cell::new(0),
                ended: Cell::new(false),
            });
            ring.spawn(learn(ring.clone(), Rc::clone(&link), Rc::clone(log)));
            links.push(link);
        }
        Ok(Self {
            ring: ring.clone(),
            links,
        })
    }

    pub(super) fn are_none(&self) -> bool {
        self.links.is_empty()
    }

    /// Frames that all of them have stored.
    pub(super) fn stored(&self) -> u64 {
        let stored = self.links.iter().map(|link| link.stored.get());
        stored.min().unwrap_or(u64::MAX)
    }

    /// One of them will store no more.
    pub(super) fn have_ended(&self) -> bool {
        self.links.iter().any(|link| link.ended.get())
    }

    /// Sends whole frames to all of them: `copied` and then `pieces`, from where they lie. Afterwards nothing refers to them.
    pub(super) async fn send(&self, copied: &[u8], pieces: &[Slice]) -> Result<()> {
        let sends = self.links.iter().map(async |link| {
            let mut message = self.ring.message(copied.to_vec());
            if !copied.is_empty() {
                message.push_inline(0..copied.len());
            }
            for piece in pieces {
                message.push_shared(piece.slice(0..piece.len()));
            }
            self.ring.send(&link.socket, message).await.0
        });
        try_join_all(sends)
            .await
            .context("cannot send to a follower")?;
        Ok(())
    }

    /// Their connections end, and with them the tasks that listen there.
    pub(super) fn leave(&self) {
        for link in &self.links {
            self.ring.shutdown(&link.socket);
        }
    }
}

/// Until the connection ends.
async fn learn(ring: Ring, link: Rc<Link>, log: Rc<Log>) {
    let mut answers: Vec<u8> = Vec::new();
    while let Ok(received) = ring.receive(&link.socket).await
        && !received.is_empty()
    {
        answers.extend_from_slice(&received);
        drop(received);
        let (whole, rest) = answers.as_chunks::<ANSWER_BYTES>();
        if let Some(last) = whole.last() {
            link.stored.set(u64::from_le_bytes(*last));
            log.progressed.wake();
        }
        answers.drain(..answers.len() - rest.len());
    }
    link.ended.set(true);
    log.progressed.wake();
}
