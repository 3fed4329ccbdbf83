//! The serving end of call streams: runs each request of another broker in a task, and sends the responses as they finish.
//!
//! A request beyond the limit of its class gets a retriable error at once. Waiting for room would stop the stream, and with it the
//! markers that held Admits wait for.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use control_api::codec::{self, Format};
use control_api::level::Level;
use wire::ErrorCode;

use super::call_frame::{self, CallReader, Received};
use super::link::Link;
use super::probe;
use super::receiver::StreamError;
use crate::io::{Gather, Io};
use crate::messages::broker::{BrokerRequest, BrokerResponse};
use crate::partition::admission::checks::Author;
use crate::shard::Shard;
use crate::shard::calls::broker_calls::{CLASSES, CallError, Class};
use crate::shard::calls::internal_client;
use crate::task::event::Event;
use crate::task::select;

/// The memory that the running requests of one class may take on a shard, over all connections.
const RUNNING_BYTES_MAX: usize = 32 * 1024 * 1024;

/// An estimate of a task's memory. A request runs in one, and so does each of its markers.
const TASK_BYTES: usize = 1024;

/// A connection is not read while this many bytes of responses wait to be sent.
const UNSENT_BYTES_MAX: usize = 1024 * 1024;

pub(super) struct Callee<I: Io> {
    shard: Rc<Shard<I>>,
    running_bytes: [Cell<usize>; CLASSES],
}

/// The encoded responses that wait for one connection.
#[derive(Default)]
struct Responses {
    bytes: RefCell<Vec<u8>>,
    added: Event,
    taken: Event,
}

impl<I: Io> Callee<I> {
    pub(super) fn new(shard: Rc<Shard<I>>) -> Rc<Self> {
        let running_bytes = Default::default();
        Rc::new(Callee {
            shard,
            running_bytes,
        })
    }

    /// Serves an authenticated stream until it fails. Requests that have begun run to their end.
    pub(super) async fn serve(self: &Rc<Self>, link: &Link<I>) -> StreamError {
        let responses = Rc::new(Responses::default());
        select::either(self.receive(link, &responses), responses.send(link)).await
    }

    async fn receive(self: &Rc<Self>, link: &Link<I>, responses: &Rc<Responses>) -> StreamError {
        let mut reader = CallReader::new(link);
        loop {
            while responses.bytes.borrow().len() >= UNSENT_BYTES_MAX {
                reader.release_buffers();
                let seen = responses.taken.generation();
                responses.taken.changed_since(seen).await;
            }
            match reader.next().await {
                Ok(request) => self.begin(request, responses),
                Err(error) => return error,
            }
        }
    }

    fn begin(self: &Rc<Self>, request: Received<BrokerRequest>, responses: &Rc<Responses>) {
        let (shard, number) = (&self.shard, request.number);
        let (tasks, refusal) = match &request.message {
            BrokerRequest::Admit(_) => (1, ErrorCode::CoordinatorNotAvailable),
            BrokerRequest::Append { .. }
            | BrokerRequest::ListEnds(_)
            | BrokerRequest::ListSchemas { .. }
            | BrokerRequest::ListSchemaIds { .. } => (1, ErrorCode::BrokerNotAvailable),
            BrokerRequest::WriteMarkers(it) => {
                (1 + it.markers.len(), ErrorCode::BrokerNotAvailable)
            }
            // These are few, and must get their response also from a broker that is busy or stops.
            BrokerRequest::Probe { .. } | BrokerRequest::Backup(_) => {
                return self.run(request, 0, responses);
            }
        };
        let class = Class::of(&request.message) as usize;
        let bytes = request.bytes + tasks * TASK_BYTES;
        let running_bytes = self.running_bytes[class].get() + bytes;
        let is_overloaded = running_bytes > RUNNING_BYTES_MAX;
        if is_overloaded {
            (shard.transaction_router.broker_calls).report(CallError::Overloaded, shard.io.now());
        }
        if is_overloaded || shard.stopping.get() {
            return responses.add(
                number,
                self.level(),
                &BrokerResponse::Failed(refusal as i16),
            );
        }
        self.run(request, bytes, responses);
    }

    /// Counts `bytes` against the request's class until it has its response.
    fn run(
        self: &Rc<Self>,
        request: Received<BrokerRequest>,
        bytes: usize,
        responses: &Rc<Responses>,
    ) {
        let class = Class::of(&request.message) as usize;
        self.running_bytes[class].update(|running| running + bytes);
        let callee = self.clone();
        let responses = Rc::downgrade(responses);
        self.shard.io.spawn(async move {
            let response = handle(&callee.shard, request.message).await;
            let running_bytes = &callee.running_bytes[class];
            running_bytes.set(running_bytes.get() - bytes);
            if let Some(responses) = responses.upgrade() {
                responses.add(request.number, callee.level(), &response);
            }
        });
    }

    /// A call shows that the cluster is serving, even if this broker has no metadata yet.
    fn level(&self) -> Level {
        (self.shard).with_image(|image| image.feature_level.max(Level::SERVING_MIN))
    }
}

async fn handle<I: Io>(shard: &Shard<I>, request: BrokerRequest) -> BrokerResponse {
    let router = &shard.transaction_router;
    match request {
        BrokerRequest::Append { partition, batch } => {
            let key = internal_client::key_of(partition);
            match internal_client::append_here(shard, key, Author::Client, batch).await {
                Ok(()) => BrokerResponse::Appended,
                Err(error) => BrokerResponse::Failed(error as i16),
            }
        }
        BrokerRequest::ListEnds(partitions) => {
            let ends = internal_client::list_ends_here(shard, &partitions).await;
            BrokerResponse::Ends(
                ends.into_iter()
                    .map(|it| it.map_err(ErrorCode::code))
                    .collect(),
            )
        }
        BrokerRequest::ListSchemaIds {
            topic,
            name,
            is_prefix,
        } => match crate::shard::schemas::schema_ids::list_here(shard, topic, &name, is_prefix)
            .await
        {
            Ok(schemas) => {
                let mut ids = Vec::from_iter(schemas.iter().map(|it| it.0));
                ids.sort_unstable();
                BrokerResponse::SchemaIds(ids)
            }
            Err(error) => BrokerResponse::Failed(error.code()),
        },
        BrokerRequest::ListSchemas {
            topic,
            name,
            is_prefix,
        } => match crate::shard::schemas::schema_ids::list_here(shard, topic, &name, is_prefix)
            .await
        {
            Ok(schemas) => BrokerResponse::Schemas(schemas),
            Err(error) => BrokerResponse::Failed(error.code()),
        },
        BrokerRequest::Probe { broker, topics } => {
            BrokerResponse::Probed(probe::respond(&shard.services, broker, &topics))
        }
        BrokerRequest::Backup(request) => {
            BrokerResponse::Backup(shard.tiering.backup.ask_shards(&request).await)
        }
        BrokerRequest::Admit(request) => match router.admit_here(request).await {
            Ok(admitted) => BrokerResponse::Admitted(admitted),
            Err(error) => BrokerResponse::Failed(error as i16),
        },
        BrokerRequest::WriteMarkers(request) => {
            let results = router
                .write_markers_here(request.markers, request.safety)
                .await;
            let results = results.into_iter();
            BrokerResponse::MarkersWritten(results.map(|it| it.map_err(|it| it as i16)).collect())
        }
    }
}

impl Responses {
    fn add(&self, number: u64, level: Level, response: &impl Format) {
        let body = codec::encode_at(level, response);
        call_frame::write(number, &body, &mut self.bytes.borrow_mut());
        self.added.notify();
    }

    async fn send<I: Io>(&self, link: &Link<I>) -> StreamError {
        loop {
            let seen = self.added.generation();
            let bytes = self.bytes.take();
            if bytes.is_empty() {
                self.added.changed_since(seen).await;
                continue;
            }
            self.taken.notify();
            if let (Err(error), _) = link.send(Gather::of(bytes)).await {
                return error.into();
            }
        }
    }
}
