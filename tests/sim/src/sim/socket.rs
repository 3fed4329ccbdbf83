//! The handles of simulated sockets and listeners. Dropping one closes it in the simulated network.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use super::network::End;
use super::world::{Incarnation, Shared};

#[derive(Clone)]
pub struct SimSocket(pub(super) Rc<SocketHandle>);

pub(super) struct SocketHandle {
    pub(super) shared: Rc<Shared>,
    /// Empty once it was handed off.
    pub(super) end: Cell<Option<End>>,
}

impl SocketHandle {
    pub(super) fn end(&self) -> End {
        self.end
            .get()
            .expect("a socket is not used after it was handed off")
    }
}

impl Drop for SocketHandle {
    fn drop(&mut self) {
        if let Some(end) = self.end.get() {
            self.shared.world.borrow_mut().network.close(end);
        }
    }
}

/// A socket between two shards. The network closes it when this is dropped and nobody took it over.
pub struct SimHandoff {
    pub(super) end: End,
    pub(super) _held: Arc<()>,
}

pub struct SimListener {
    pub(super) shared: Rc<Shared>,
    pub(super) incarnation: Incarnation,
    pub(super) address: SocketAddr,
}

impl Drop for SimListener {
    fn drop(&mut self) {
        let mut world = self.shared.world.borrow_mut();
        world.network.stop_listening(self.address, self.incarnation);
    }
}
