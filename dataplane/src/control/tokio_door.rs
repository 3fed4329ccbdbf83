//! The control link's door to real controllers: its clients, its files, and tokio, which nothing else of the link knows.

use super::checkpointer::CHECKPOINT_FILE;
use super::controllers_file::{load_controllers, store_controllers};
use super::disk_file::{mark_boot, mark_clean, replace};
use super::door::{Door, Failure};
use super::image_file::store_image;
use super::security_report;
use super::stray_report::StrayReporter;
use crate::io::Instant;
use crate::io::ring::RingIo;
use control_api::calls::DescribeQuorum;
use control_api::client::{CALL_ROUND_TRIPS, ClientError, ControlClient};
use control_api::frame::META_GROUP;
use control_api::handshake::{Party, Role};
use control_api::ids::{BrokerId, Position};
use control_api::image::MetadataImage;
use control_api::latency;
use control_api::level::{ClusterLevel, Level};
use control_api::message::{ControlError, MetadataUpdate, Request, Response};
use control_api::metadata_stream::MetadataStream;
use control_api::secured::Credentials;
use process_support::data_files::PinnedPath;
use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{spawn_blocking, spawn_local};
use tokio::time::sleep;

const CALL_DEADLINE: Duration = Duration::from_secs(15);
const REGISTER_DEADLINE: Duration = Duration::from_secs(5);
const HEARTBEAT_DEADLINE: Duration = Duration::from_millis(600);
/// How often the broker asks who the controllers are, and how long one may take to say so.
const CONTROLLERS_LOOK: Duration = Duration::from_secs(5);
const CONTROLLERS_DEADLINE: Duration = Duration::from_secs(2);

/// What the way to the controllers is found with.
pub struct Controllers {
    /// HOST:PORT of each, as the broker was told.
    pub addresses: Vec<String>,
    pub credentials: Credentials,
    /// Empty when the broker has never seen a cluster.
    pub cluster_id: String,
    /// The broker's data directory.
    pub data: PathBuf,
    /// Which boot of the host this is.
    pub boot: String,
    /// The file that identifies the data directory.
    pub disk_file: Arc<PinnedPath>,
}

pub struct TokioDoor {
    client: Rc<ControlClient>,
    /// For heartbeats alone, which no other call may delay.
    beats: Rc<ControlClient>,
    /// At which both speak.
    level: ClusterLevel,
    data: PathBuf,
    boot: String,
    disk_file: Arc<PinnedPath>,
}

impl TokioDoor {
    /// To be called on the link's thread, within its `LocalSet`.
    pub fn open(controllers: Controllers) -> TokioDoor {
        let Controllers {
            addresses,
            credentials,
            cluster_id,
            data,
            boot,
            disk_file,
        } = controllers;
        let party = Party::client(credentials, cluster_id);
        let learnt = load_controllers(&data);
        let level = ClusterLevel::default();
        let client = || {
            let client = ControlClient::new(addresses.clone(), party.clone(), Role::Broker);
            client.learn(learnt.clone());
            Rc::new(client.at(level.clone()))
        };
        let door = TokioDoor {
            client: client(),
            beats: client(),
            level: level.clone(),
            data,
            boot,
            disk_file,
        };
        let clients = [door.client.clone(), door.beats.clone()];
        spawn_local(learn_controllers(clients, door.data.clone(), learnt));
        door
    }

    pub(crate) fn report_security(&self, broker: BrokerId, only_audits: bool) {
        let client = self.client.clone();
        spawn_local(security_report::run(
            client,
            self.level.clone(),
            broker,
            only_audits,
        ));
    }

    pub(crate) fn report_strays(&self, reporter: StrayReporter) {
        spawn_local(reporter.run(self.client.clone(), self.level.clone()));
    }
}

impl Door for TokioDoor {
    type Io = RingIo;
    type Updates = MetadataStream;

    fn now(&self) -> Instant {
        crate::io::ring::now()
    }

    fn host_clock_ms(&self) -> i64 {
        crate::io::ring::host_clock_ms()
    }

    async fn sleep_ms(&self, ms: u64) {
        sleep(Duration::from_millis(ms)).await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        spawn_local(task);
    }

    async fn call(&self, mut request: Request) -> Result<Response, Failure> {
        let mut heartbeat_deadline = HEARTBEAT_DEADLINE;
        if let Request::Heartbeat(heartbeat) = &mut request {
            let mut round_trip = self.beats.leader_round_trip(META_GROUP);
            // The first heartbeat must find the leader, whose distance the registration has measured.
            if round_trip.is_zero() {
                round_trip = self.client.leader_round_trip(META_GROUP);
                heartbeat_deadline += round_trip * CALL_ROUND_TRIPS;
            }
            heartbeat.round_trip_micros = latency::micros(round_trip);
        }
        let (client, deadline) = match &request {
            Request::Heartbeat(_) => (&self.beats, heartbeat_deadline),
            Request::RegisterBroker(_) => (&self.client, REGISTER_DEADLINE),
            _ => (&self.client, CALL_DEADLINE),
        };
        let answer = client.call(request, deadline).await;
        answer.map_err(|error| match error {
            ClientError::Refused(refusal) => Failure::Refused(refusal),
            ClientError::TooLarge(bytes) => Failure::Refused(ControlError::InvalidRequest(
                format!("a request of {bytes} bytes is too large"),
            )),
            ClientError::Unavailable(_) | ClientError::StreamEnded(_) => Failure::Unreachable,
        })
    }

    async fn watch(&self, from: Position) -> Result<MetadataStream, String> {
        let stream = self.client.watch(from).await;
        stream.map_err(|error| error.to_string())
    }

    async fn next(&self, updates: &mut MetadataStream) -> Result<MetadataUpdate, String> {
        updates.next().await.map_err(|error| error.to_string())
    }

    fn speak_at(&self, level: Level) {
        self.level.raise(level);
    }

    async fn check_directory(&self) -> Result<(), String> {
        let file = self.disk_file.clone();
        if spawn_blocking(move || file.is_gone())
            .await
            .unwrap_or(false)
        {
            return Err(self.disk_file.path().display().to_string());
        }
        Ok(())
    }

    async fn mark_disk(&self, unflushed: bool) -> io::Result<()> {
        let (data, boot) = (self.data.clone(), self.boot.clone());
        aside(move || match unflushed {
            true => mark_boot(&data, &boot),
            false => mark_clean(&data, &boot),
        })
        .await
    }

    /// Nothing else runs on this thread yet.
    async fn load_checkpoint(&self) -> io::Result<Option<Vec<u8>>> {
        match std::fs::read(self.data.join(CHECKPOINT_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        }
    }

    async fn store_checkpoint(&self, bytes: Vec<u8>) -> io::Result<()> {
        let data = self.data.clone();
        aside(move || replace(&data, CHECKPOINT_FILE, bytes)).await
    }

    async fn store(&self, image: Arc<MetadataImage>) -> io::Result<()> {
        let data = self.data.clone();
        aside(move || store_image(&data, &image)).await
    }
}

/// On a thread of its own, because a slow disk must not delay a heartbeat.
async fn aside(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    let done = spawn_blocking(work).await;
    done.unwrap_or_else(|panic| Err(io::Error::other(panic)))
}

/// Keeps up with who the controllers are, and remembers them for the next start.
async fn learn_controllers(clients: [Rc<ControlClient>; 2], data: PathBuf, mut known: Vec<String>) {
    let mut newest = (0, 0);
    loop {
        let request = DescribeQuorum {
            group: META_GROUP,
            by_leader: false,
        };
        let asked = clients[0].call(request, CONTROLLERS_DEADLINE).await;
        // Whoever answers may be behind what another has said.
        if let Ok(quorum) = asked
            && quorum.changed_at >= newest
        {
            newest = quorum.changed_at;
            let members = quorum.members.into_iter();
            let controllers: Vec<String> = members.map(|member| member.address).collect();
            if controllers != known && !controllers.is_empty() {
                for client in &clients {
                    client.learn(controllers.clone());
                }
                let (data, to_store) = (data.clone(), controllers.clone());
                known = controllers;
                let stored = aside(move || store_controllers(&data, &to_store)).await;
                if let Err(error) = stored {
                    tracing::warn!(%error, "cannot store the controller addresses in the data directory");
                }
            }
        }
        known
            .iter()
            .for_each(|it| control_api::resolver::prefetch(it));
        sleep(CONTROLLERS_LOOK).await;
    }
}
