//! Which topics may have acknowledged records that a power loss would take.
//!
//! A topic's records are acknowledged before their flush only while a marker file says so
//! (`shard/storage/unflushed.rs` in the broker). Until that file is durable, they wait for the flush.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use control_api::ids::TopicId;

use crate::task::event::Event;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MarkerState {
    #[default]
    Absent,
    Wanted,
    Stored,
}

/// One topic's marker on one shard.
#[derive(Default)]
pub struct Marker {
    pub state: Cell<MarkerState>,
    /// A batch has relied on it since the shard last looked.
    pub is_used: Cell<bool>,
}

impl Marker {
    /// Whether a batch may be acknowledged before its flush.
    #[inline]
    pub(crate) fn covers_batch(&self) -> bool {
        self.is_used.set(true);
        self.state.get() == MarkerState::Stored
    }
}

/// The markers that a shard has yet to store.
#[derive(Default)]
pub struct WantedMarkers {
    /// False while the controllers could not record a loss. Nothing waits for a marker then.
    pub is_enabled: Cell<bool>,
    pub queue: RefCell<Vec<(TopicId, Rc<Marker>)>>,
    pub changed: Event,
}

impl WantedMarkers {
    pub(crate) fn add(&self, topic: TopicId, marker: &Rc<Marker>) {
        if marker.state.get() == MarkerState::Absent {
            marker.state.set(MarkerState::Wanted);
            self.queue.borrow_mut().push((topic, marker.clone()));
            self.changed.notify();
        }
    }
}
