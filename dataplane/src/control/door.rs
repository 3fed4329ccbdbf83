//! What the control link needs of the world: the way to the controllers, tasks and a clock on its own thread, and a place for the
//! metadata.
//!
//! `tokio_door.rs` leads to real controllers; the simulator's leads to the control plane's pure state machines.

use crate::io::{Instant, Io};
use control_api::calls::Call;
use control_api::ids::Position;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::{ControlError, MetadataUpdate, Request, Response};
use std::future::Future;
use std::io;
use std::sync::Arc;

/// Why a call to the controllers has no response.
#[derive(Debug)]
pub enum Failure {
    Refused(ControlError),
    /// No controller answered.
    Unreachable,
}

pub trait Door: 'static {
    /// That of the shards whose inboxes the link writes to.
    type Io: Io;
    /// The metadata as one controller sends it.
    type Updates: 'static;

    /// The clock of the shards.
    fn now(&self) -> Instant;
    /// Milliseconds since 1970.
    fn host_clock_ms(&self) -> i64;
    fn sleep_ms(&self, ms: u64) -> impl Future<Output = ()>;
    /// Runs a task beside the link, on the same thread.
    fn spawn(&self, task: impl Future<Output = ()> + 'static);

    /// Asks whoever leads, again and again until somebody answers or it has taken too long: a request may arrive more than once. A
    /// heartbeat waits for no other call.
    fn call(&self, request: Request) -> impl Future<Output = Result<Response, Failure>>;
    /// [`Door::call`] for a call that names its reply.
    fn invoke<C: Call>(&self, call: C) -> impl Future<Output = Result<C::Reply, Failure>> {
        let (request, decoder) = call.prepare();
        async move {
            let response = self.call(request).await?;
            decoder.decode(response).map_err(Failure::Refused)
        }
    }
    /// Begins to follow the metadata after this place. An error is for the broker's log only.
    fn watch(&self, from: Position) -> impl Future<Output = Result<Self::Updates, String>>;
    /// The next update. After an error the stream is of no more use.
    fn next(
        &self,
        updates: &mut Self::Updates,
    ) -> impl Future<Output = Result<MetadataUpdate, String>>;
    /// The cluster's feature level, at which controllers are to be spoken to from now on.
    fn speak_at(&self, level: Level);

    /// The error says which of the data directory's files is gone.
    fn check_directory(&self) -> impl Future<Output = Result<(), String>>;

    /// From now on there may be something unflushed on the disk, and what may have been lost before is known; or nothing is unflushed.
    fn mark_disk(&self, unflushed: bool) -> impl Future<Output = io::Result<()>>;

    /// The bytes of the replica checkpoint, if there is one.
    fn load_checkpoint(&self) -> impl Future<Output = io::Result<Option<Vec<u8>>>>;
    /// Replaces the replica checkpoint atomically.
    fn store_checkpoint(&self, bytes: Vec<u8>) -> impl Future<Output = io::Result<()>>;

    /// Replaces the stored metadata as one step. Never called while it is at it.
    fn store(&self, image: Arc<MetadataImage>) -> impl Future<Output = io::Result<()>>;
}
