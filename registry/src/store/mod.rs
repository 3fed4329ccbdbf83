//! Keeps the state up to date, and carries out changes. Each has a thread and a client of its own.
//!
//! No instance leads. A write takes the one transactional id, which aborts any other instance's
//! unfinished write. It then reads to the end of the log, decides, and commits. The loser waits for
//! a random time, and begins again.

mod topic;

pub(crate) use self::topic::Snapshot;
use self::topic::{Topic, is_conflict};
use crate::changes::Plan;
use crate::error::{Code, Outcome};
use crate::schema::worker::as_one_request;
use crate::state::State;
use anyhow::{Context, Result};
use kafka_client::clock;
use kafka_client::error::is_retriable;
use kafka_client::settings::Settings;
use serde_json::Value;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const QUEUED_REQUESTS_MAX: usize = 4_096;
/// Lookups by id do not ask the brokers, so a deletion for good takes this long to reach them.
const POLL_PAUSE: Duration = Duration::from_secs(1);
/// After the highest id could not be recorded.
const RECORD_PAUSE: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Enough for a leader election, and below the timeouts of common clients.
const READ_TIME_MAX: Duration = Duration::from_secs(15);
const WRITE_TIME_MAX: Duration = Duration::from_secs(25);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

pub(crate) type Decide = dyn Fn(&State) -> Outcome<Plan> + Send + Sync;

/// How to reach the brokers.
#[derive(Clone)]
pub struct Cluster {
    pub bootstrap: Vec<String>,
    pub settings: Arc<Settings>,
    /// The file that the settings are from. It is read again after an error.
    pub login_file: Option<PathBuf>,
}

pub(crate) struct Store {
    pub(crate) shared: Arc<Shared>,
    reads: SyncSender<Read>,
    writes: SyncSender<Write>,
}

#[derive(Default)]
pub(crate) struct Shared {
    snapshot: Mutex<Arc<Snapshot>>,
    /// The state has been complete at some time.
    pub(crate) is_loaded: AtomicBool,
    /// The last attempt to read the topic has succeeded.
    pub(crate) is_current: AtomicBool,
    pub(crate) conflicts: AtomicU64,
}

struct Read {
    deadline: Instant,
    reply: oneshot::Sender<Outcome<()>>,
}

struct Write {
    decide: Arc<Decide>,
    /// The plan for an earlier snapshot, which holds if nothing was added since.
    prepared: ((u64, i64), Plan),
    deadline: Instant,
    reply: oneshot::Sender<Outcome<Value>>,
}

impl Shared {
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        (self.snapshot.lock().unwrap_or_else(PoisonError::into_inner)).clone()
    }

    fn publish(&self, snapshot: Snapshot) {
        let mut current = self.snapshot.lock().unwrap_or_else(PoisonError::into_inner);
        if snapshot.position() >= current.position() {
            *current = Arc::new(snapshot);
        }
    }
}

impl Store {
    pub(crate) fn start(cluster: &Cluster) -> Result<Store> {
        let shared = Arc::<Shared>::default();
        let (reads, queued_reads) = sync_channel(QUEUED_REQUESTS_MAX);
        let (writes, queued_writes) = sync_channel(QUEUED_REQUESTS_MAX);
        let own = shared.clone();
        spawn("registry-read", cluster, async move |topic| {
            serve_reads(topic, &own, &queued_reads).await;
        })?;
        let own = shared.clone();
        spawn("registry-write", cluster, async move |topic| {
            serve_writes(topic, &own, &queued_writes).await;
        })?;
        Ok(Store {
            shared,
            reads,
            writes,
        })
    }

    /// A snapshot with everything that any instance has acknowledged before this call.
    pub(crate) async fn current(&self) -> Outcome<Arc<Snapshot>> {
        let (reply, replied) = oneshot::channel();
        let deadline = clock::now() + READ_TIME_MAX;
        let queued = self.reads.try_send(Read { deadline, reply });
        queued.map_err(|_| Code::Busy.error("Too many requests are waiting."))?;
        replied
            .await
            .map_err(|error| Code::Internal.error(error))??;
        Ok(self.shared.snapshot())
    }

    /// `plan` is what `decide` makes of `snapshot`.
    pub(crate) async fn write(
        &self,
        decide: Arc<Decide>,
        snapshot: &Snapshot,
        plan: Plan,
    ) -> Outcome<Value> {
        let (reply, replied) = oneshot::channel();
        let queued = self.writes.try_send(Write {
            decide,
            prepared: (snapshot.position(), plan),
            deadline: clock::now() + WRITE_TIME_MAX,
            reply,
        });
        queued.map_err(|_| Code::Busy.error("Too many writes are waiting."))?;
        replied.await.map_err(|error| Code::Internal.error(error))?
    }
}

/// The thread runs one task, so that may block while it waits for a request.
fn spawn(
    name: &str,
    cluster: &Cluster,
    work: impl AsyncFnOnce(Topic) + Send + 'static,
) -> Result<()> {
    let cluster = cluster.clone();
    let running = move || {
        let ended = kafka_client::block_on(async {
            work(Topic::new(cluster)).await;
            Ok(())
        });
        if let Err(error) = ended {
            tracing::error!(%error, "a thread of the registry has ended");
        }
    };
    let thread = std::thread::Builder::new().name(name.to_owned());
    let spawned = thread.spawn(running);
    spawned.map(drop).context("cannot start a thread")
}

/// One round trip to the leader serves all requests that have arrived before it.
async fn serve_reads(mut topic: Topic, shared: &Shared, queue: &Receiver<Read>) {
    let mut waiting = Vec::new();
    let mut last_error = String::new();
    loop {
        waiting.extend(queue.try_iter().take(QUEUED_REQUESTS_MAX));
        let mut snapshot = Snapshot::clone(&shared.snapshot());
        let result = topic.catch_up(&mut snapshot).await;
        shared.publish(snapshot);
        shared.is_current.store(result.is_ok(), Ordering::Relaxed);
        shared.is_loaded.fetch_or(result.is_ok(), Ordering::Relaxed);
        let mut reply_until = None;
        let outcome = result.map_err(|error| {
            topic.forget_leader();
            topic.reload_login();
            reply_until = is_retriable(&error).then(clock::now);
            let error = format!("{error:#}");
            if error != last_error {
                tracing::warn!(error, "cannot read the topic {}; retrying", topic::NAME);
                last_error.clone_from(&error);
            }
            Code::Store.error(format!("Cannot read the topic {}: {error}", topic::NAME))
        });
        if outcome.is_ok() {
            last_error.clear();
        }
        let is_due = |it: &mut Read| reply_until.is_none_or(|now| it.deadline <= now);
        for read in waiting.extract_if(.., is_due) {
            // Its client may have gone.
            let _ = read.reply.send(outcome.clone());
        }
        if !waiting.is_empty() {
            monoio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        match queue.recv_timeout(POLL_PAUSE) {
            Ok(read) => waiting.push(read),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Between writes it records the ids of others: of a mirror, or of an instance that was killed.
async fn serve_writes(mut topic: Topic, shared: &Shared, queue: &Receiver<Write>) {
    let mut pause = POLL_PAUSE;
    loop {
        match queue.recv_timeout(pause) {
            Ok(write) => serve_write(&mut topic, shared, write).await,
            Err(RecvTimeoutError::Timeout) => {
                let recorded = topic.record_used_id(&shared.snapshot()).await;
                if let Err(error) = &recorded {
                    tracing::warn!(error = format!("{error:#}"), "cannot record the highest id");
                    topic.reload_login();
                }
                let is_done = recorded.unwrap_or(false);
                pause = if is_done { POLL_PAUSE } else { RECORD_PAUSE };
            }
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

async fn serve_write(topic: &mut Topic, shared: &Shared, mut write: Write) {
    let mut snapshot = Snapshot::clone(&shared.snapshot());
    let mut failure = "other writes are waiting".to_owned();
    let mut conflicts = 0_u32;
    let mut attempt_time = Duration::ZERO;
    topic.watched = None;
    topic.reload_login();
    let outcome = loop {
        let began = clock::now();
        if began >= write.deadline || write.reply.is_closed() {
            let text = format!("The change may or may not have been stored: {failure}");
            break Err(Code::Timeout.error(text));
        }
        let error = match attempt(topic, &mut snapshot, &mut write).await {
            Ok(outcome) => break outcome,
            Err(error) => error,
        };
        failure = format!("{error:#}");
        let pause = if is_conflict(&error) {
            // Long enough for the winner to finish, however far away the brokers are.
            shared.conflicts.fetch_add(1, Ordering::Relaxed);
            conflicts += 1;
            attempt_time = attempt_time.max(clock::now() - began);
            let factor = rand::random_range(1.0..3.0 + f64::from(conflicts));
            attempt_time
                .mul_f64(factor)
                .min(BACKOFF_MAX.mul_f64(rand::random()))
        } else if is_retriable(&error) {
            RETRY_PAUSE
        } else {
            break Err(Code::Store.error(format!(
                "Cannot write to the topic {}: {failure}",
                topic::NAME
            )));
        };
        monoio::time::sleep(pause).await;
    };
    shared.publish(snapshot);
    // Its client may have gone.
    let _ = write.reply.send(outcome);
}

async fn attempt(
    topic: &mut Topic,
    snapshot: &mut Snapshot,
    write: &mut Write,
) -> Result<Outcome<Value>> {
    let transaction = topic.begin(snapshot).await?;
    let (position, plan) = &mut write.prepared;
    // An earlier attempt was committed, although its response did not arrive.
    if matches!(topic.watched, Some((_, true))) {
        topic.record_used_id(snapshot).await?;
        return Ok(Ok(plan.response.take()));
    }
    if *position != snapshot.position() || snapshot.unstored_highest_id().is_some() {
        let decide = || as_one_request(|| (write.decide)(&snapshot.state));
        let decided = catch_unwind(AssertUnwindSafe(decide));
        *plan = match decided.unwrap_or_else(|_| Err(Code::Internal.error("The check has failed.")))
        {
            Ok(plan) => plan,
            Err(error) => return Ok(Err(error)),
        };
        *position = snapshot.position();
    }
    let mut records = Vec::new();
    // First, because the plan's records may have a higher one.
    let highest_id = (snapshot.unstored_highest_id()).filter(|_| !plan.records.is_empty());
    for record in highest_id.iter().chain(&plan.records) {
        let spellings = snapshot.state.spellings_of(&record.key);
        records.extend(spellings.map(|it| (it.to_vec(), None)));
        let value = record.value.as_ref().map(|it| it.to_string().into_bytes());
        records.push((record.key.to_bytes(), value));
    }
    if !records.is_empty() {
        topic.commit(transaction, snapshot, &records).await?;
        topic.record_used_id(snapshot).await?;
    }
    Ok(Ok(plan.response.take()))
}
