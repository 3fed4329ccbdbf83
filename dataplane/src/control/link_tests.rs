//! The control link's thread against a controller that answers as a test wants, over real sockets.

use super::super::tokio_door::{Controllers, TokioDoor};
use super::*;
use crate::io::ring::RingIo;
use crate::partition::placement::routes::ShardId;
use crate::shard::calls::mesh::inbox;
use crate::shard::calls::question::{ControlAnswer, OpenCalls};
use crate::task::calls::CallId;
use control_api::frame::{self, ControlFrameReader, KIND_REQUEST, KIND_RESPONSE, KIND_UPDATE};
use control_api::handshake::{self, Party};
use control_api::heartbeat::HeartbeatResponse;
use control_api::ids::{BrokerEpoch, BrokerId, Incarnation};
use control_api::level::{Level, Levels};
use control_api::message::MetadataUpdate;
use control_api::secret::Secret;
use control_api::secured::Credentials;
use process_support::data_files::PinnedPath;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::AtomicUsize;
use std::thread;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

/// So many in a row that no session would have ended between them.
const BEATS: usize = 10;
/// Far longer than the beats take, and shorter than a call goes on.
const PATIENCE_MS: u64 = 10_000;

/// A controller that leads, keeps everyone registered and alive, and never answers a commit.
#[derive(Default)]
struct Controller {
    beats: AtomicUsize,
    /// Commits that wait.
    commits: AtomicUsize,
}

impl Controller {
    /// On a thread of its own, so that whatever holds the link's up does not hold this one up. Answers with its address.
    fn start(self: &Arc<Self>) -> String {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let controller = self.clone();
        let runtime = runtime();
        let serve = async move {
            let listener = TcpListener::from_std(listener).unwrap();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                tokio::spawn(controller.clone().connection(stream));
            }
        };
        let thread = thread::Builder::new().name("controller".into());
        thread.spawn(move || runtime.block_on(serve)).unwrap();
        address
    }

    async fn connection(self: Arc<Self>, mut stream: TcpStream) {
        let party = Party::client(Secret::none(), String::new());
        handshake::accept(&mut stream, &party).await.unwrap();
        let mut connection = ControlFrameReader::new(stream, frame::REQUEST_BYTES_MAX);
        while let Ok(frame) = connection.next().await {
            let response = match frame.body(KIND_REQUEST).unwrap() {
                Request::RegisterBroker(_) => Response::Registered {
                    epoch: BrokerEpoch(5),
                    cluster_id: String::new(),
                },
                Request::Heartbeat(_) => {
                    self.beats.fetch_add(1, Ordering::SeqCst);
                    Response::Heartbeat(HeartbeatResponse {
                        fenced: false,
                        may_shut_down: false,
                        metadata_index: 7,
                        lease_ms: 500,
                        clock: None,
                    })
                }
                Request::WatchMetadata { .. } => return stream_metadata(connection).await,
                _ => {
                    self.commits.fetch_add(1, Ordering::SeqCst);
                    std::future::pending().await
                }
            };
            let stream = connection.get_mut();
            let written =
                frame::write(stream, Level::FIRST, KIND_RESPONSE, frame.group, &response).await;
            if written.is_err() {
                return;
            }
        }
    }

    fn wait_for(&self, count: &AtomicUsize, more: usize, what: &str) {
        let goal = count.load(Ordering::SeqCst) + more;
        let deadline = crate::io::ring::now().after_ms(PATIENCE_MS);
        while count.load(Ordering::SeqCst) < goal {
            let now = crate::io::ring::now();
            assert!(now < deadline, "waited in vain for {what}");
            thread::sleep(Duration::from_millis(10));
        }
    }

    fn wait_for_beats(&self) {
        self.wait_for(&self.beats, BEATS, "heartbeats");
    }
}

async fn stream_metadata(mut connection: ControlFrameReader<TcpStream>) {
    let image = MetadataImage {
        index: 7,
        term: 1,
        feature_level: Level::SERVING_MIN,
        ..MetadataImage::default()
    };
    let keep_alive = MetadataUpdate::KeepAlive {
        at: image.position(),
        digest: image.digest(),
    };
    let mut update = MetadataUpdate::Snapshot(image);
    while frame::write(connection.get_mut(), Level::FIRST, KIND_UPDATE, 0, &update)
        .await
        .is_ok()
    {
        update = keep_alive.clone();
        sleep(Duration::from_millis(100)).await;
    }
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}

/// A link with one shard, on a thread of its own: the way into it, and the shard's inbox.
fn start_link(
    controller: String,
    data: PathBuf,
) -> (Sender<ControlMessage>, Receiver<Message<RingIo>>) {
    let (shard, from_link) = inbox();
    let (to_link, inbox) = inbox();
    let run = move || {
        let controllers = Controllers {
            addresses: vec![controller],
            credentials: Credentials::default(),
            cluster_id: String::new(),
            disk_file: Arc::new(PinnedPath::open(data.clone()).unwrap()),
            data,
            boot: "one".to_owned(),
        };
        let parts = LinkParts {
            refuses_acls: false,
            unflushed_topics: Vec::new(),
            follows_clean_stop: false,
            registration: BrokerRegistration {
                id: BrokerId(1),
                incarnation: Incarnation([1; 16]),
                host: "localhost".into(),
                port: 9092,
                rack: None,
                version: String::new(),
                cluster_id: String::new(),
                levels: Levels::supported(),
                disk: None,
            },
            stored_index: Arc::default(),
            endpoints: Vec::new(),
            stored: MetadataImage::default(),
            shards: vec![shard],
            inbox,
            lease: Lease::default(),
            clock: ClusterClock::default(),
            in_service: Arc::default(),
            metrics: LinkMetrics::new(&prometheus::Registry::new()).unwrap(),
        };
        let serve = async { Link::run(TokioDoor::open(controllers), parts).await };
        tokio::task::LocalSet::new().block_on(&runtime(), serve)
    };
    let thread = thread::Builder::new().name("link".into());
    thread.spawn(run).unwrap();
    (to_link, from_link)
}

fn directory(name: &str) -> PathBuf {
    let path = std::env::temp_dir().join(format!("millrace-link-{name}-{}", std::process::id()));
    std::fs::create_dir_all(&path).unwrap();
    path
}

fn some_call() -> CallId<ControlAnswer> {
    OpenCalls::default().open().unwrap().id()
}

/// A shard's request that the controllers have much to do with.
fn commit(call: CallId<ControlAnswer>) -> ControlMessage {
    ControlMessage::Call {
        from: ShardId(0),
        call,
        request: Request::ChangeGroups(Vec::new()),
    }
}

#[test]
fn heartbeats_do_not_wait_behind_commits_that_nobody_answers() {
    let controller = Arc::<Controller>::default();
    let data = directory("commits");
    let (to_link, from_link) = start_link(controller.start(), data.clone());
    controller.wait_for_beats();
    // More than one client has in flight at a time.
    let call = some_call();
    for _ in 0..300 {
        assert!(to_link.try_send(commit(call)).is_ok());
    }
    controller.wait_for(&controller.commits, 64, "commits");
    controller.wait_for_beats();
    while let Some(message) = from_link.try_receive() {
        let given_up = matches!(message, Message::Reply(_));
        assert!(!given_up, "all of them were in the way all the time");
    }
    std::fs::remove_dir_all(data).unwrap();
}

#[test]
fn a_call_above_the_feature_level_is_refused_without_being_sent() {
    let controller = Arc::<Controller>::default();
    let data = directory("level");
    let (to_link, from_link) = start_link(controller.start(), data.clone());
    let receive = || runtime().block_on(from_link.receive());
    while !matches!(receive(), Message::Metadata(it) if it.image.index == 7) {}
    let call = ControlMessage::Call {
        from: ShardId(0),
        call: some_call(),
        request: Request::DescribeRoundTrips,
    };
    assert!(to_link.try_send(call).is_ok());
    let answer = loop {
        if let Message::Reply(Reply::Control(_, answer)) = receive() {
            break answer;
        }
    };
    assert_eq!(answer, Err(ControlError::UnsupportedVersion));
    let _ = std::fs::remove_dir_all(data);
}

/// Nobody reads the pipe that is where the image goes, so opening it takes for ever, as on a disk that hangs.
#[test]
fn heartbeats_do_not_wait_for_the_disk() {
    let controller = Arc::<Controller>::default();
    let data = directory("disk");
    let pipe = data.join("metadata.image.tmp");
    assert!(
        Command::new("mkfifo")
            .arg(&pipe)
            .status()
            .unwrap()
            .success()
    );
    let (to_link, _from_link) = start_link(controller.start(), data.clone());
    let (applied, served) = (7, 7);
    let reached = crate::shard::calls::message::Reached { applied, served };
    assert!(
        to_link
            .try_send(ControlMessage::Reached(ShardId(0), reached))
            .is_ok()
    );
    controller.wait_for_beats();
    controller.wait_for_beats();
    // It has been waiting there.
    let image = std::fs::read(&pipe).unwrap();
    assert_eq!(super::super::decode_image(&image).unwrap().index, 7);
    std::fs::remove_dir_all(data).unwrap();
}
