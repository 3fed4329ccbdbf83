//! The control link's door to the simulated control plane.
//!
//! Nothing comes at once: answers, single changes of the metadata, the image on disk. Requests and answers are lost at times, as when a
//! controller dies; what was lost is asked again, so it may take effect twice.

use std::cell::RefCell;
use std::future::Future;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use control_api::client::KEEP_ALIVE;
use control_api::codec;
use control_api::ids::{BrokerId, DiskId, Position};
use control_api::image::MetadataImage;
use control_api::level::{ClusterLevel, Level};
use control_api::message::{BrokerDisk, ControlError, MetadataUpdate, Request, Response};
use dataplane::control::disk_file::{
    BOOT_FILE, DISK_FILE, format_disk, has_lost_power, parse_disk,
};
use dataplane::control::door::{Door, Failure};
use dataplane::control::{CHECKPOINT_FILE, decode_image, encode_image};
use dataplane::io::{Instant, Io};
use dataplane::task::select;

use super::broker::DATA;
use super::control::{ControlPlane, Way};
use crate::sim::SimIo;

pub(super) const IMAGE: &str = "/data/metadata.image";
const FILE_BYTES_MAX: usize = 1 << 20;
/// How long somebody is asked again who does not answer.
const HEARTBEAT_MS_MAX: u64 = 600;
const CALL_MS_MAX: u64 = 2_000;
/// Until a call that was not answered is made again.
const SILENCE_MS: u64 = 250;
/// After so long, a request that was given up may still arrive.
const STRAY_MS_MAX: u64 = 1_000;
/// One stream in so many ends with the next update, and one in so many begins with a snapshot.
const STREAM_ENDS_ONE_IN: u64 = 64;
const SNAPSHOT_ONE_IN: u64 = 8;
/// How often a broker that is told nothing is looked at again.
const UNTOLD_PAUSE_MS: u64 = 10;

pub struct SimDoor {
    io: SimIo,
    broker: BrokerId,
    control: Rc<RefCell<ControlPlane>>,
    /// At which it speaks.
    level: ClusterLevel,
}

/// Where a broker's stream of the metadata is.
pub struct Updates {
    position: Position,
    wants_image: bool,
    keep_alive_at: Instant,
    /// How often the log had been put back when it began.
    losses: u64,
}

/// What the last process of the broker stored.
pub async fn load_image(io: &SimIo) -> MetadataImage {
    let stored = read(io, Path::new(IMAGE)).await;
    let image = stored.map(|bytes| decode_image(&bytes).expect("it is replaced as one step"));
    image.unwrap_or_default()
}

/// As the process does it: what the directory says of itself, which is given an id if it has none.
pub async fn open_disk(io: &SimIo) -> BrokerDisk {
    let data = Path::new(DATA);
    let id = match read_text(io, &data.join(DISK_FILE)).await {
        Some(text) => parse_disk(&text).expect("it is replaced as one step"),
        None => {
            let drawn = (u128::from(io.random_u64()) << 64) | u128::from(io.random_u64());
            let id = DiskId(drawn.to_be_bytes());
            write(io, &data.join(DISK_FILE), &format_disk(id)).await;
            id
        }
    };
    let marked = read_text(io, &data.join(BOOT_FILE)).await;
    if marked.is_none() {
        write(io, &data.join(BOOT_FILE), &io.boot()).await;
    }
    let lost_power = has_lost_power(marked.as_deref(), &io.boot());
    BrokerDisk { id, lost_power }
}

/// `None` where there is no such file.
async fn read(io: &SimIo, path: &Path) -> Option<Vec<u8>> {
    loop {
        match io.read_file(path, FILE_BYTES_MAX).await {
            Ok(bytes) => return Some(bytes),
            Err(error) if error.kind() == ErrorKind::NotFound => return None,
            // The world is short of something: the process would be started again.
            Err(_) => {}
        }
    }
}

async fn read_text(io: &SimIo, path: &Path) -> Option<String> {
    let bytes = read(io, path).await?;
    Some(String::from_utf8(bytes).expect("it is replaced as one step"))
}

async fn write(io: &SimIo, path: &Path, text: &str) {
    while io.replace_file(path, text.into()).await.is_err() {}
}

impl SimDoor {
    pub fn new(io: SimIo, broker: BrokerId, control: Rc<RefCell<ControlPlane>>) -> SimDoor {
        SimDoor {
            io,
            broker,
            control,
            level: ClusterLevel::default(),
        }
    }

    /// Mostly a few milliseconds, now and then a tenth of a second.
    async fn latency(&self) {
        let chance = self.io.random_u64();
        let ms_max = if chance.is_multiple_of(16) { 100 } else { 5 };
        self.sleep_ms(self.io.random_u64() % ms_max).await;
    }

    /// Whether what is under way gets lost.
    fn loses(&self) -> bool {
        let one_in = self.control.borrow().loses_one_in;
        one_in > 0 && self.io.random_u64().is_multiple_of(one_in)
    }

    /// `None` when it was not answered, whatever became of it.
    async fn try_call(&self, request: &Request) -> Option<Result<Response, ControlError>> {
        self.latency().await;
        if !self.control.borrow().is_available() || self.is_cut(Way::FromBroker) {
            return None;
        }
        if self.loses() {
            self.arrive_late(request.clone());
            return None;
        }
        let of_shard = !matches!(
            request,
            Request::RegisterBroker(_)
                | Request::Heartbeat(_)
                | Request::ReportDiskGeneration { .. }
        );
        let wait_ms = self.control.borrow().answers_after_ms;
        if of_shard && wait_ms > 0 {
            self.sleep_ms(wait_ms).await;
        }
        let now = self.io.now();
        let answer = self.control.borrow_mut().answer(request.clone(), now);
        self.latency().await;
        (!self.loses() && !self.is_cut(Way::ToBroker)).then_some(answer)
    }

    fn is_cut(&self, way: Way) -> bool {
        self.control.borrow().cuts.contains(&(self.broker, way))
    }

    /// What was given up may still wait with a controller that is slow.
    fn arrive_late(&self, request: Request) {
        let late = self.io.random_u64() % STRAY_MS_MAX;
        let at = self.io.now().after_ms(late);
        self.control.borrow_mut().take_later(at, request);
    }

    /// What becomes of an update on its way: nothing, mostly.
    fn on_the_way(&self, update: MetadataUpdate) -> MetadataUpdate {
        let MetadataUpdate::Delta { at, mut events } = update else {
            return update;
        };
        let control = self.control.borrow();
        let one_in = control.garbles_one_in;
        if one_in > 0 && self.io.random_u64().is_multiple_of(one_in) {
            events.remove(0);
            control.garbled.set(true);
        }
        MetadataUpdate::Delta { at, events }
    }
}

impl Door for SimDoor {
    type Io = SimIo;
    type Updates = Updates;

    fn now(&self) -> Instant {
        self.io.now()
    }

    fn host_clock_ms(&self) -> i64 {
        self.io.host_clock_ms()
    }

    async fn sleep_ms(&self, ms: u64) {
        self.io.sleep_until(self.io.now().after_ms(ms)).await;
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.io.spawn(task);
    }

    async fn call(&self, request: Request) -> Result<Response, Failure> {
        // What the level that the broker speaks at does not have is not said.
        let said = codec::encode_at(self.level.get(), &request);
        let request = codec::decode(&said).expect("it was just written");
        let patience_ms = match &request {
            Request::Heartbeat(_) => HEARTBEAT_MS_MAX,
            _ => CALL_MS_MAX,
        };
        let deadline = self.io.now().after_ms(patience_ms);
        loop {
            match self.try_call(&request).await {
                Some(Err(refusal)) => {
                    return Err(Failure::Refused(refusal));
                }
                Some(Ok(response)) => return Ok(response),
                None => {}
            }
            if self.io.now().after_ms(SILENCE_MS) >= deadline {
                self.io.sleep_until(deadline).await;
                return Err(Failure::Unreachable);
            }
            self.sleep_ms(SILENCE_MS).await;
        }
    }

    async fn watch(&self, from: Position) -> Result<Updates, String> {
        self.latency().await;
        if self.is_cut(Way::FromBroker) || self.is_cut(Way::ToBroker) {
            self.sleep_ms(SILENCE_MS).await;
            return Err("no controller answers".to_owned());
        }
        Ok(Updates {
            position: from,
            wants_image: from.index == 0 || self.io.random_u64().is_multiple_of(SNAPSHOT_ONE_IN),
            keep_alive_at: self.io.now(),
            losses: self.control.borrow().losses,
        })
    }

    /// Single changes, each a while after it was made.
    async fn next(&self, updates: &mut Updates) -> Result<MetadataUpdate, String> {
        let changed = self.control.borrow().changed.clone();
        loop {
            while self.control.borrow().untold == Some(self.broker) {
                updates.wants_image = true;
                self.sleep_ms(UNTOLD_PAUSE_MS).await;
            }
            while self.is_cut(Way::ToBroker) {
                self.sleep_ms(UNTOLD_PAUSE_MS).await;
            }
            let seen = changed.generation();
            let wants_image = std::mem::take(&mut updates.wants_image);
            let next = self.control.borrow().next_after(updates.position);
            let update = match next {
                MetadataUpdate::Delta { .. } | MetadataUpdate::KeepAlive { .. } if wants_image => {
                    MetadataUpdate::Snapshot(self.control.borrow().image().clone())
                }
                update => update,
            };
            if let MetadataUpdate::KeepAlive { at, .. } = &update {
                updates.position = *at;
                if self.io.now() < updates.keep_alive_at {
                    let sleep = self.io.sleep_until(updates.keep_alive_at);
                    select::first(changed.changed_since(seen), sleep).await;
                    continue;
                }
                let pause_ms = KEEP_ALIVE.as_millis() as u64;
                updates.keep_alive_at = self.io.now().after_ms(pause_ms);
            }
            self.latency().await;
            if self.control.borrow().losses != updates.losses {
                return Err("the controllers' log was put back".to_owned());
            }
            if self.io.random_u64().is_multiple_of(STREAM_ENDS_ONE_IN) {
                return Err("the connection was lost".to_owned());
            }
            updates.position = match &update {
                MetadataUpdate::Snapshot(image) | MetadataUpdate::Replacement(image) => {
                    image.position()
                }
                MetadataUpdate::Delta { at, .. } | MetadataUpdate::KeepAlive { at, .. } => *at,
            };
            return Ok(self.on_the_way(update));
        }
    }

    fn speak_at(&self, level: Level) {
        self.level.raise(level);
    }

    async fn check_directory(&self) -> Result<(), String> {
        let path = Path::new(DATA).join(DISK_FILE);
        let found = read(&self.io, &path).await;
        found.map(drop).ok_or_else(|| path.display().to_string())
    }

    async fn mark_disk(&self, unflushed: bool) -> io::Result<()> {
        let (path, boot) = (Path::new(DATA).join(BOOT_FILE), self.io.boot());
        let marked = read_text(&self.io, &path).await;
        match unflushed {
            true => self.io.replace_file(&path, boot.into()).await,
            false if marked.is_none() || has_lost_power(marked.as_deref(), &boot) => Ok(()),
            false => {
                self.io.remove_file(&path).await?;
                self.io.sync_directory(Path::new(DATA)).await
            }
        }
    }

    async fn load_checkpoint(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(read(&self.io, &Path::new(DATA).join(CHECKPOINT_FILE)).await)
    }

    async fn store_checkpoint(&self, bytes: Vec<u8>) -> io::Result<()> {
        let path = Path::new(DATA).join(CHECKPOINT_FILE);
        self.io.replace_file(&path, bytes).await
    }

    async fn store(&self, image: Arc<MetadataImage>) -> io::Result<()> {
        assert!(
            self.control.borrow().may_have_had(&image),
            "the broker came to metadata that never was: {:?}",
            image.position()
        );
        let bytes = encode_image(&image);
        self.io.replace_file(Path::new(IMAGE), bytes).await
    }
}
