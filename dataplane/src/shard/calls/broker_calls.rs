//! The calls that one shard has open to other brokers: queued requests, and the task that awaits each response.
//!
//! It knows no sockets; `replica/caller.rs` sends what is queued here. Admits and markers have separate limits, because a coordinator
//! holds an Admit until earlier markers are written.

use crate::io::Instant;
use crate::messages::broker::{BrokerRequest, BrokerResponse};
use crate::task::calls::{Call, CallId, Calls, OpenCount};
use crate::task::event::Event;
use crate::task::log_limit::LogLimit;
use config_tables::topic_config::BATCH_BYTES_MAX;
use control_api::codec::{self};
use control_api::ids::BrokerId;
use control_api::level::Level;
use prometheus::IntCounterVec;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The largest encoded response, or request without a batch.
pub(crate) const BODY_BYTES_MAX: usize = 1024 * 1024;

/// An upper bound of an encoded Append without its batch.
const APPEND_OVERHEAD_BYTES: usize = 256;

/// The largest encoded Append.
pub(crate) const APPEND_BYTES_MAX: usize = BATCH_BYTES_MAX + APPEND_OVERHEAD_BYTES;

/// Bytes of unsent requests of one class that a shard may hold for one broker. A single request
/// may be larger.
const QUEUED_BYTES_MAX: usize = 8 * BODY_BYTES_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    #[error("the broker is unreachable")]
    Unreachable,
    #[error("too many calls are open")]
    Overloaded,
    #[error("the request is too large")]
    TooLarge,
    #[error("the broker did not respond in time")]
    TimedOut,
}

type Outcome = Result<BrokerResponse, CallError>;

/// Requests that share limits. Markers are sent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    Markers,
    Admit,
    ShareGroups,
}

pub(crate) const CLASSES: usize = Class::ShareGroups as usize + 1;

impl Class {
    pub(crate) fn of(request: &BrokerRequest) -> Class {
        match request {
            BrokerRequest::WriteMarkers(_) | BrokerRequest::Probe { .. } => Class::Markers,
            BrokerRequest::Admit(_) => Class::Admit,
            BrokerRequest::Append { .. }
            | BrokerRequest::ListEnds(_)
            | BrokerRequest::ListSchemaIds { .. }
            | BrokerRequest::ListSchemas { .. }
            | BrokerRequest::Backup(_) => Class::ShareGroups,
        }
    }
}

pub(crate) struct BrokerCalls {
    tables: [Rc<Calls<Outcome>>; CLASSES],
    queues: RefCell<BTreeMap<BrokerId, Rc<CallQueue>>>,
    /// Queues that no task serves yet.
    new_queues: RefCell<Vec<(BrokerId, Rc<CallQueue>)>>,
    queue_added: Event,
    is_closed: Cell<bool>,
    failures: IntCounterVec,
    failure_lines: LogLimit,
}

type Caller = (Rc<Calls<Outcome>>, CallId<Outcome>);

/// The open calls to one broker.
#[derive(Default)]
pub(crate) struct CallQueue {
    next_number: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, Caller>>,
    unsent: RefCell<BTreeMap<(Class, u64), Vec<u8>>>,
    unsent_bytes: [Cell<usize>; CLASSES],
    queued: Event,
}

/// Dropping it gives the call up, and withdraws the request unless it was sent.
pub(crate) struct PendingCall {
    queue: Rc<CallQueue>,
    class: Class,
    number: u64,
    call: Call<Outcome>,
}

impl BrokerCalls {
    /// `failures` has the label `cause`.
    pub(crate) fn new(failures: IntCounterVec) -> BrokerCalls {
        BrokerCalls {
            tables: std::array::from_fn(|_| Calls::new(&OpenCount::default())),
            queues: RefCell::default(),
            new_queues: RefCell::default(),
            queue_added: Event::default(),
            is_closed: Cell::new(false),
            failures,
            failure_lines: LogLimit::default(),
        }
    }

    /// Queues a request, encoded for the cluster's feature level.
    pub(crate) fn begin(
        &self,
        broker: BrokerId,
        level: Level,
        request: &BrokerRequest,
    ) -> Result<PendingCall, CallError> {
        let body = codec::encode_at(level, request);
        let fits = match request {
            BrokerRequest::Append { batch, .. } => batch.len() <= BATCH_BYTES_MAX,
            _ => body.len() <= BODY_BYTES_MAX,
        };
        if !fits {
            return Err(CallError::TooLarge);
        }
        self.enqueue(broker, Class::of(request), body)
    }

    /// Queues an encoded request.
    pub(crate) fn enqueue(
        &self,
        broker: BrokerId,
        class: Class,
        body: Vec<u8>,
    ) -> Result<PendingCall, CallError> {
        if self.is_closed.get() {
            return Err(CallError::Unreachable);
        }
        let queue = self.queue(broker);
        let unsent_bytes = &queue.unsent_bytes[class as usize];
        if unsent_bytes.get() > 0 && unsent_bytes.get() + body.len() > QUEUED_BYTES_MAX {
            return Err(CallError::Overloaded);
        }
        let table = &self.tables[class as usize];
        let call = table.open().ok_or(CallError::Overloaded)?;
        let number = queue.next_number.replace(queue.next_number.get() + 1);
        unsent_bytes.set(unsent_bytes.get() + body.len());
        queue.unsent.borrow_mut().insert((class, number), body);
        (queue.waiting.borrow_mut()).insert(number, (table.clone(), call.id()));
        queue.queued.notify();
        Ok(PendingCall {
            queue,
            class,
            number,
            call,
        })
    }

    /// The next broker that is called for the first time.
    pub(crate) async fn next_queue(&self) -> (BrokerId, Rc<CallQueue>) {
        loop {
            let seen = self.queue_added.generation();
            if let Some(new) = self.new_queues.borrow_mut().pop() {
                return new;
            }
            self.queue_added.changed_since(seen).await;
        }
    }

    /// Fails every open call and all later ones.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
        self.queues.borrow().values().for_each(|it| it.fail_all());
    }

    /// Counts a failed call. Why a broker is unreachable is logged with its connection.
    pub(crate) fn report(&self, error: CallError, now: Instant) {
        let cause = match error {
            CallError::Unreachable => "unreachable",
            CallError::Overloaded => "overloaded",
            CallError::TooLarge => "too_large",
            CallError::TimedOut => "timeout",
        };
        self.failures.with_label_values(&[cause]).inc();
        if error != CallError::Unreachable
            && let Some(suppressed) = self.failure_lines.allow(now)
        {
            tracing::warn!(%error, suppressed, "a call between brokers failed");
        }
    }

    fn queue(&self, broker: BrokerId) -> Rc<CallQueue> {
        let new = || {
            let queue = Rc::new(CallQueue::default());
            self.new_queues.borrow_mut().push((broker, queue.clone()));
            self.queue_added.notify();
            queue
        };
        let mut queues = self.queues.borrow_mut();
        queues.entry(broker).or_insert_with(new).clone()
    }
}

impl CallQueue {
    /// Resolves once there is a request to send.
    pub(crate) async fn wait_for_request(&self) {
        loop {
            let seen = self.queued.generation();
            if !self.unsent.borrow().is_empty() {
                return;
            }
            self.queued.changed_since(seen).await;
        }
    }

    /// The number and the body of the next request to send.
    pub(crate) fn take_request(&self) -> Option<(u64, Vec<u8>)> {
        let (class, number) = *self.unsent.borrow().first_key_value()?.0;
        Some((number, self.remove_unsent(class, number)?))
    }

    /// Delivers a response. One for a call that was given up is dropped.
    pub(crate) fn complete(&self, number: u64, response: BrokerResponse) {
        let waiting = self.waiting.borrow_mut().remove(&number);
        if let Some((table, id)) = waiting {
            table.complete(id, Ok(response));
        }
    }

    /// Fails every open call, sent or not.
    pub(crate) fn fail_all(&self) {
        self.unsent.take();
        self.unsent_bytes.iter().for_each(|bytes| bytes.set(0));
        for (table, id) in self.waiting.take().into_values() {
            table.complete(id, Err(CallError::Unreachable));
        }
    }

    fn remove_unsent(&self, class: Class, number: u64) -> Option<Vec<u8>> {
        let body = self.unsent.borrow_mut().remove(&(class, number))?;
        let bytes = &self.unsent_bytes[class as usize];
        bytes.set(bytes.get() - body.len());
        Some(body)
    }
}

impl PendingCall {
    pub(crate) async fn response(&mut self) -> Result<BrokerResponse, CallError> {
        (&mut self.call).await
    }
}

impl Drop for PendingCall {
    fn drop(&mut self) {
        self.queue.waiting.borrow_mut().remove(&self.number);
        self.queue.remove_unsent(self.class, self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::CALLS_MAX;
    use control_api::transactions::Producer;
    use control_api::transactions::calls::{
        AdmitMode, AdmitRequest, MarkerSafety, WriteMarkersRequest,
    };

    const PEER: BrokerId = BrokerId(2);

    fn calls() -> BrokerCalls {
        let options = prometheus::Opts::new("failures", "Failures.");
        BrokerCalls::new(IntCounterVec::new(options, &["cause"]).unwrap())
    }

    fn admit(calls: &BrokerCalls, id_bytes: usize) -> Result<PendingCall, CallError> {
        let request = BrokerRequest::Admit(AdmitRequest {
            transactional_id: "x".repeat(id_bytes),
            producer: Producer { id: 1, epoch: 0 },
            partitions: Vec::new(),
            mode: AdmitMode::Verify,
        });
        calls.begin(PEER, Level::NEWEST, &request)
    }

    fn markers(calls: &BrokerCalls) -> Result<PendingCall, CallError> {
        let request = BrokerRequest::WriteMarkers(WriteMarkersRequest {
            markers: Vec::new(),
            safety: MarkerSafety::Visible,
        });
        calls.begin(PEER, Level::NEWEST, &request)
    }

    #[test]
    fn responses_reach_their_calls_in_any_order_and_only_once() {
        let calls = calls();
        let (first, second) = (admit(&calls, 1).unwrap(), admit(&calls, 1).unwrap());
        let queue = calls.queue(PEER);
        queue.complete(second.number, BrokerResponse::Failed(2));
        queue.complete(second.number, BrokerResponse::Failed(3));
        assert!(!first.call.is_ready());
        queue.complete(first.number, BrokerResponse::Failed(1));
        assert_eq!(first.call.take(), Some(Ok(BrokerResponse::Failed(1))));
        assert_eq!(second.call.take(), Some(Ok(BrokerResponse::Failed(2))));
    }

    #[test]
    fn admits_at_their_limits_do_not_hold_up_markers() {
        for (id_bytes, fitting) in [(1, CALLS_MAX), (BODY_BYTES_MAX - 100, 8)] {
            let calls = calls();
            let held: Vec<_> = std::iter::from_fn(|| admit(&calls, id_bytes).ok()).collect();
            assert_eq!(held.len(), fitting);
            let markers = markers(&calls).unwrap();
            assert_eq!(calls.queue(PEER).take_request().unwrap().0, markers.number);
        }
    }

    #[test]
    fn a_call_that_was_given_up_is_not_sent_and_holds_nothing() {
        let calls = calls();
        drop(admit(&calls, 1).unwrap());
        let queue = calls.queue(PEER);
        assert_eq!(queue.take_request(), None);
        assert!(queue.waiting.borrow().is_empty());
        assert_eq!(queue.unsent_bytes[Class::Admit as usize].get(), 0);
    }

    #[test]
    fn closing_fails_sent_unsent_and_later_calls() {
        let calls = calls();
        let open = [markers(&calls).unwrap(), admit(&calls, 1).unwrap()];
        calls.queue(PEER).take_request().unwrap();
        calls.close();
        for pending in open {
            assert_eq!(pending.call.take(), Some(Err(CallError::Unreachable)));
        }
        assert_eq!(markers(&calls).err(), Some(CallError::Unreachable));
    }

    #[test]
    fn a_request_that_the_peer_would_refuse_is_not_queued() {
        let error = admit(&calls(), BODY_BYTES_MAX).err();
        assert_eq!(error, Some(CallError::TooLarge));
    }
}
