//! Parses and compares a registry's schemas in child processes, with limits on CPU time and memory.
//! The libraries can take exponential amounts of both, and a thread cannot be stopped.
//!
//! A worker reads one job in each line, and writes its reports as lines. It serves many jobs.

use super::{Fingerprint, STACK_BYTES, Source, undecided};
use anyhow::{Context, Result, anyhow, bail};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::io::{BufRead, BufReader, Write, stdin, stdout};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ChildStdout, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

const ARGUMENT: &str = "--schema-worker";
/// For one job. A request also begins no further job once its jobs have taken this long.
const CPU_TIME_MAX: Duration = Duration::from_secs(3);
const HEAP_BYTES_MAX: u64 = 256 << 20;
/// After a longer job, a worker ends to return its memory.
const SMALL_JOB_TIME_MAX: Duration = Duration::from_millis(100);

/// Whether this program can be a worker. A test's cannot, and does the jobs itself.
static HAS_WORKERS: AtomicBool = AtomicBool::new(false);
/// There are never more than threads that ask at once.
static IDLE: Mutex<Vec<Worker>> = Mutex::new(Vec::new());

thread_local! {
    /// The CPU time that is left to the request that this thread serves.
    static TIME_LEFT: Cell<Option<Duration>> = const { Cell::new(None) };
}

#[derive(Serialize, Deserialize)]
enum Job {
    Summarize(Source),
    Describe(Source),
    Compare { reader: Source, writer: Source },
}

/// Each of a job improves on the one before it.
#[derive(Serialize, Deserialize)]
enum Report {
    Invalid(String),
    Summary(Summary),
    Descriptor(String),
    Problems(Vec<String>),
    /// The last, with the job's CPU time.
    Done(Duration),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Summary {
    pub(crate) fingerprint: Fingerprint,
    /// If not all clients can read the text that was sent.
    pub(crate) text_to_store: Option<String>,
}

/// Why a job has no result. It says nothing about the schema.
pub(crate) enum Interruption {
    OutOfTime,
    Failed(anyhow::Error),
}

/// The inner error says why a schema is invalid.
pub(crate) type Finding<T> = Result<Result<T>, Interruption>;

/// All jobs of `work` share one limit on their time.
pub(crate) fn as_one_request<T>(work: impl FnOnce() -> T) -> T {
    TIME_LEFT.set(Some(CPU_TIME_MAX));
    let result = work();
    TIME_LEFT.set(None);
    result
}

pub(crate) fn summarize(source: Source) -> Finding<Summary> {
    Ok(match run(&Job::Summarize(source))? {
        Some(Report::Summary(summary)) => Ok(summary),
        other => Err(why_invalid(other)),
    })
}

/// A Protobuf schema's descriptor, in Base64.
pub(crate) fn describe(source: Source) -> Finding<String> {
    Ok(match run(&Job::Describe(source))? {
        Some(Report::Descriptor(descriptor)) => Ok(descriptor),
        other => Err(why_invalid(other)),
    })
}

/// Why `reader` cannot read all data of `writer`.
pub(crate) fn compare(reader: Source, writer: Source) -> Finding<Vec<String>> {
    Ok(match run(&Job::Compare { reader, writer })? {
        Some(Report::Problems(problems)) => Ok(problems),
        None => Ok(vec![undecided("it is too complex")]),
        other => Err(why_invalid(other)),
    })
}

fn why_invalid(report: Option<Report>) -> anyhow::Error {
    if let Some(Report::Invalid(reason)) = report {
        return anyhow!(reason);
    }
    anyhow!(
        "it is too complex to parse in {} s and {} MiB",
        CPU_TIME_MAX.as_secs(),
        HEAP_BYTES_MAX >> 20
    )
}

/// The last report. `None` if the job has reached a limit before the first.
fn run(job: &Job) -> Result<Option<Report>, Interruption> {
    if TIME_LEFT.get() == Some(Duration::ZERO) {
        return Err(Interruption::OutOfTime);
    }
    let mut last = None;
    if !HAS_WORKERS.load(Ordering::Relaxed) {
        job.perform(&mut |report| last = Some(report));
        return Ok(last);
    }
    let mut worker = Worker::take().map_err(Interruption::Failed)?;
    let time = worker.ask(job, &mut last).map_err(Interruption::Failed)?;
    TIME_LEFT.set(TIME_LEFT.get().map(|it| it.saturating_sub(time)));
    if time <= SMALL_JOB_TIME_MAX {
        (IDLE.lock().unwrap_or_else(PoisonError::into_inner)).push(worker);
    }
    Ok(last)
}

struct Worker {
    child: Child,
    reports: BufReader<ChildStdout>,
}

impl Worker {
    fn take() -> Result<Worker> {
        let idle = || IDLE.lock().unwrap_or_else(PoisonError::into_inner).pop();
        while let Some(mut worker) = idle() {
            if worker.child.try_wait()?.is_none() {
                return Ok(worker);
            }
        }
        // This path also works after an upgrade has replaced the file.
        let mut command = Command::new("/proc/self/exe");
        command.arg(ARGUMENT).stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().context("cannot start a process")?;
        let reports = BufReader::new(child.stdout.take().expect("it should be a pipe"));
        Ok(Worker { child, reports })
    }

    /// Returns the job's CPU time.
    fn ask(&mut self, job: &Job, last: &mut Option<Report>) -> Result<Duration> {
        let mut line = serde_json::to_vec(job)?;
        line.push(b'\n');
        let jobs = self.child.stdin.as_mut().expect("it should be a pipe");
        jobs.write_all(&line).context("a worker has ended")?;
        loop {
            line.clear();
            self.reports.read_until(b'\n', &mut line)?;
            if !line.ends_with(b"\n") {
                break;
            }
            match serde_json::from_slice(&line)? {
                Report::Done(time) => return Ok(time),
                report => *last = Some(report),
            }
        }
        let status = self.child.wait()?;
        // A failed allocation and a stack overflow abort.
        let limits = [Signal::XCPU, Signal::ABORT, Signal::SEGV].map(|it| Some(it.as_raw()));
        if !limits.contains(&status.signal()) {
            bail!("a worker has ended with {status}");
        }
        Ok(CPU_TIME_MAX)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Both fail only if it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Job {
    fn perform(&self, report: &mut dyn FnMut(Report)) {
        let mut attempt = || {
            match self {
                Job::Summarize(source) => {
                    let schema = source.parse()?;
                    report(Report::Summary(Summary {
                        fingerprint: schema.fingerprint(),
                        text_to_store: schema.text_to_store().map(str::to_owned),
                    }));
                }
                Job::Describe(source) => {
                    let descriptor = source.parse()?.descriptor();
                    report(Report::Descriptor(descriptor.unwrap_or_default()));
                }
                Job::Compare { reader, writer } => {
                    (reader.parse()?)
                        .compare(&writer.parse()?, &mut |it| report(Report::Problems(it)));
                }
            }
            anyhow::Ok(())
        };
        if let Err(error) = attempt() {
            report(Report::Invalid(format!("{error:#}")));
        }
    }
}

/// A program that serves a registry calls this first, and exits if it gets a status.
pub fn run_if_worker() -> Option<ExitCode> {
    HAS_WORKERS.store(true, Ordering::Relaxed);
    std::env::args_os().nth(1).filter(|it| it == ARGUMENT)?;
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    match thread.spawn(serve).map(std::thread::JoinHandle::join) {
        Ok(Ok(Ok(()))) => Some(ExitCode::SUCCESS),
        // A library has panicked on a schema, and would do so again.
        Ok(Err(_)) => std::process::abort(),
        Ok(Ok(Err(_))) | Err(_) => Some(ExitCode::FAILURE),
    }
}

fn serve() -> Result<()> {
    // In a shortage, the kernel should end this process and not the registry. Not all allow it.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    // The stack counts as data too.
    limit(Resource::Data, STACK_BYTES as u64 + HEAP_BYTES_MAX)?;
    limit(Resource::Core, 0)?;
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
    let mut send = |report: Report| {
        let line = serde_json::to_string(&report).expect("a report should serialize");
        // If the registry has gone, the next read ends the loop.
        let _ = writeln!(stdout(), "{line}");
    };
    for line in stdin().lines() {
        let began = cpu_time()?;
        limit(
            Resource::Cpu,
            (began + CPU_TIME_MAX).as_secs_f64().round() as u64,
        )?;
        serde_json::from_str::<Job>(&line?)?.perform(&mut send);
        send(Report::Done(cpu_time()? - began));
    }
    Ok(())
}

fn limit(resource: Resource, value: u64) -> Result<()> {
    let maximum = getrlimit(resource).maximum;
    let current = Some(value.min(maximum.unwrap_or(u64::MAX)));
    Ok(setrlimit(resource, Rlimit { current, maximum })?)
}
