//! Limits the connections of an HTTP port, and evicts the one that has been idle longest when another needs its slot.
//!
//! Received bytes are not activity: a client that sends its request slowly is as idle as one that sends nothing.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Context;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout};

/// Time for a new connection to send its request. It is short, because a probe may be queued behind many silent connections.
const IDLE_TIME_MIN: Duration = Duration::from_millis(20);

pub(super) struct Slots {
    free: Arc<Semaphore>,
    open: Vec<Activity>,
}

pub(super) struct Slot {
    pub(super) activity: Activity,
    /// `None` after the eviction.
    eviction: Option<oneshot::Receiver<()>>,
    _permit: OwnedSemaphorePermit,
}

#[derive(Clone)]
pub(super) struct Activity {
    state: Arc<Mutex<State>>,
    free: Arc<Semaphore>,
}

struct State {
    /// `None` while the client waits for the server.
    idle_since: Option<Instant>,
    has_request: bool,
    /// Dropping it evicts the connection.
    evict: Option<oneshot::Sender<()>>,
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
            self.open.retain(Activity::is_open);
            if self.free.available_permits() == 0 {
                self.evict_idlest();
            }
            if let Ok(Ok(permit)) = timeout(IDLE_TIME_MIN, self.free.clone().acquire_owned()).await
            {
                break permit;
            }
        };
        let (evict, eviction) = oneshot::channel();
        let state = State {
            idle_since: Some(Instant::now()),
            has_request: false,
            evict: Some(evict),
        };
        let activity = Activity {
            state: Arc::new(Mutex::new(state)),
            free: self.free.clone(),
        };
        self.open.push(activity.clone());
        Slot {
            activity,
            eviction: Some(eviction),
            _permit: permit,
        }
    }

    fn evict_idlest(&mut self) {
        let open = self.open.iter().enumerate();
        let idle = open.filter_map(|(index, it)| Some((it.idle_since()?, index)));
        if let Some((since, index)) = idle.min()
            && since.elapsed() >= IDLE_TIME_MIN
        {
            tracing::debug!("closing an idle connection: the metrics port is at its limit");
            self.open.swap_remove(index).evict();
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
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_open(&self) -> bool {
        self.lock().evict.as_ref().is_some_and(|it| !it.is_closed())
    }

    pub(super) fn evict(&self) {
        self.lock().evict = None;
    }

    pub(super) fn idle_since(&self) -> Option<Instant> {
        self.lock().idle_since
    }

    pub(super) fn set_busy(&self) {
        self.lock().idle_since = None;
    }

    pub(super) fn set_has_request(&self, has_request: bool) {
        self.lock().has_request = has_request;
    }

    pub(super) fn has_request(&self) -> bool {
        self.lock().has_request
    }

    /// The connection is idle from now on.
    pub(super) fn touch(&self) {
        self.lock().idle_since = Some(Instant::now());
    }

    pub(super) fn is_at_limit(&self) -> bool {
        self.free.available_permits() == 0
    }
}
