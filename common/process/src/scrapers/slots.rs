//! Limits the connections of an HTTP port, and evicts the one that has been idle longest when another needs its slot.
//!
//! Received bytes are not activity: a client that sends its request slowly is as idle as one that sends nothing.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout};

/// Time for a new connection to send its request. It is short, because a probe may be queued behind many silent connections.
const IDLE_TIME_MIN: Duration = Duration::from_millis(20);

pub(super) struct Slots {
    free: Arc<Semaphore>,
    /// Dropping the sender evicts the connection.
    open: Vec<(Activity, oneshot::Sender<()>)>,
}

pub(super) struct Slot {
    pub(super) activity: Activity,
    /// `None` after the eviction.
    eviction: Option<oneshot::Receiver<()>>,
    _permit: OwnedSemaphorePermit,
}

#[derive(Clone)]
pub(super) struct Activity {
    /// `None` while a request is being handled.
    idle_since: watch::Sender<Option<Instant>>,
    free: Arc<Semaphore>,
}

impl Slots {
    pub(super) fn new(connections: usize) -> Slots {
        Slots {
            free: Arc::new(Semaphore::new(connections)),
            open: Vec::new(),
        }
    }

    pub(super) async fn acquire(&mut self) -> Slot {
        let permit = loop {
            self.open.retain(|(_, evict)| !evict.is_closed());
            if self.free.available_permits() == 0 {
                self.evict_idlest();
            }
            if let Ok(Ok(permit)) = timeout(IDLE_TIME_MIN, self.free.clone().acquire_owned()).await
            {
                break permit;
            }
        };
        let activity = Activity {
            idle_since: watch::Sender::new(Some(Instant::now())),
            free: self.free.clone(),
        };
        let (evict, eviction) = oneshot::channel();
        self.open.push((activity.clone(), evict));
        Slot {
            activity,
            eviction: Some(eviction),
            _permit: permit,
        }
    }

    fn evict_idlest(&mut self) {
        let open = self.open.iter().enumerate();
        let idle = open.filter_map(|(index, (it, _))| Some(((*it.idle_since.borrow())?, index)));
        if let Some((since, index)) = idle.min()
            && since.elapsed() >= IDLE_TIME_MIN
        {
            tracing::debug!("closing an idle connection: the metrics port is at its limit");
            self.open.swap_remove(index);
        }
    }
}

impl Slot {
    /// If not, the task is woken when it is.
    pub(super) fn is_evicted(&mut self, context: &mut Context<'_>) -> bool {
        self.eviction
            .take_if(|it| Pin::new(it).poll(context).is_ready());
        self.eviction.is_none()
    }
}

impl Activity {
    pub(super) fn set_busy(&self) {
        self.idle_since.send_replace(None);
    }

    pub(super) fn is_busy(&self) -> bool {
        self.idle_since.borrow().is_none()
    }

    /// The connection is idle from now on.
    pub(super) fn touch(&self) {
        self.idle_since.send_replace(Some(Instant::now()));
    }

    pub(super) fn is_at_limit(&self) -> bool {
        self.free.available_permits() == 0
    }
}
