//! The state behind a simulation and the loop that moves it: one step is one poll of a task or one event.
//!
//! Only the public face in `mod.rs`, the `Io` in `io.rs` and this loop reach in here. The world is never borrowed while a task runs,
//! a waker is woken or a future is dropped, because all three may come back for it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Weak;
use std::task::{Context, Poll, Waker};

use ring::memory::Pool;

use super::disk::Disk;
use super::executor::{Executor, MAIN_TASK, Step, TaskFuture};
use super::faults::{Faults, FileFault};
use super::network::{End, Network};
use super::operation::{Operation, Outcome};
use super::random::Random;
use super::trace::{self, Trace};
use super::{CrashKind, SimOptions, Stopped};

/// How soon what did not get through is sent again.
pub(super) const RESEND_NANOS: u64 = 200_000_000;

/// One life of one host's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Incarnation {
    pub(super) host: usize,
    pub(super) life: u64,
}

/// What every handle of a world shares.
pub(super) struct Shared {
    pub(super) options: SimOptions,
    pub(super) world: RefCell<World>,
}

/// All state. It is never borrowed while a task runs or a waker is woken.
pub(super) struct World {
    pub(super) random: Random,
    pub(super) executor: Executor,
    pub(super) network: Network,
    pub(super) faults: Faults,
    pub(super) trace: Trace,
    pub(super) hosts: Vec<Host>,
    pub(super) disk_bytes: u64,
    allocates: bool,
    dies_silently: bool,
    pub(super) wall_clock_ms: i64,
    /// Tasks that wait for a buffer of a pool.
    pub(super) memory_waiters: Vec<(Pool, Waker)>,
    /// From one host to another: the second hears nothing of the first.
    pub(super) cuts: BTreeSet<[usize; 2]>,
    /// The usual time of one delivery from the first host to the second, where it is not the default.
    pub(super) slow_links: std::collections::BTreeMap<[usize; 2], u64>,
    /// Sockets between two shards.
    pub(super) handed_off: Vec<(End, Weak<()>)>,
}

pub(super) struct Host {
    pub(super) name: String,
    pub(super) life: u64,
    pub(super) running: bool,
    pub(super) disk: Disk,
    /// Of which lives there is memory that survived them, or will.
    pub(super) memory: Vec<(u64, Pool)>,
    pub(super) crash_after: Option<(u64, CrashKind)>,
    /// How often it has lost power.
    pub(super) power_losses: u64,
    /// How many times as long as usual its disk takes.
    pub(super) disk_slowness: u64,
    pub(super) disk_bytes_per_second: Option<u64>,
    /// When a disk with that limit has transferred the writes that have begun.
    disk_transferred_at: u64,
    /// No operation of its disk takes over twice as long as usual.
    pub(super) is_disk_steady: bool,
    /// The longest operation of a disk that is not steady.
    pub(super) disk_nanos_max: u64,
    /// While its disk hangs: the operations that would have finished by now.
    pub(super) hung: Option<Vec<Event>>,
    /// Of the world's clock.
    pub(super) clock_ahead_ms: i64,
}

/// What happens at a moment rather than in a task.
pub(super) enum Event {
    Wake(Waker),
    FinishOperation {
        incarnation: Incarnation,
        id: u64,
        fault: Option<FileFault>,
        done: Rc<Completion>,
    },
    Deliver(End),
}

/// Where a file operation leaves its result for the task that waits.
#[derive(Default)]
pub(super) struct Completion {
    state: RefCell<(Option<std::io::Result<Outcome>>, Option<Waker>)>,
}

impl Completion {
    pub(super) fn poll(&self, context: &Context<'_>) -> Poll<std::io::Result<Outcome>> {
        let mut state = self.state.borrow_mut();
        match state.0.take() {
            Some(result) => Poll::Ready(result),
            None => {
                state.1 = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    fn complete(&self, result: std::io::Result<Outcome>) {
        let waker = {
            let mut state = self.state.borrow_mut();
            state.0 = Some(result);
            state.1.take()
        };
        waker.into_iter().for_each(Waker::wake);
    }
}

impl Shared {
    pub(super) fn run<F: Future>(
        &self,
        owner: Option<Incarnation>,
        future: F,
    ) -> Result<F::Output, Stopped> {
        let mut main = pin!(future);
        self.world.borrow_mut().executor.start_main();
        for _ in 0..self.options.steps_max {
            if owner.is_some_and(|owner| !self.is_running(owner)) {
                return Err(Stopped::Crashed);
            }
            let step = self.world.borrow_mut().next_step();
            match step {
                Step::PollMain(waker) => {
                    if let Poll::Ready(output) =
                        main.as_mut().poll(&mut Context::from_waker(&waker))
                    {
                        return Ok(output);
                    }
                }
                Step::Poll(number, mut future, waker) => {
                    let poll = future.as_mut().poll(&mut Context::from_waker(&waker));
                    let mut world = self.world.borrow_mut();
                    let dropped = match poll {
                        Poll::Ready(()) => {
                            world.executor.ended(number);
                            Some(future)
                        }
                        Poll::Pending => world.executor.put_back(number, future),
                    };
                    drop(world);
                    drop(dropped);
                }
                Step::Event(event) => self.fire(event),
                Step::Stuck => return Err(Stopped::Stuck),
            }
            self.wake_waiting();
        }
        Err(Stopped::Endless)
    }

    fn fire(&self, event: Event) {
        if let Event::FinishOperation { incarnation, .. } = &event
            && let Some(hung) = &mut self.world.borrow_mut().hosts[incarnation.host].hung
        {
            return hung.push(event);
        }
        match event {
            Event::Wake(waker) => waker.wake(),
            Event::Deliver(end) => self.world.borrow_mut().deliver(end),
            Event::FinishOperation {
                incarnation,
                id,
                fault,
                done,
            } => {
                let (result, crash) = self.world.borrow_mut().finish(incarnation, id, fault);
                done.complete(result);
                if let Some(kind) = crash {
                    self.crash(incarnation.host, kind);
                }
            }
        }
    }

    /// Wakes whoever waited for the network or for memory.
    fn wake_waiting(&self) {
        let woken = self.world.borrow_mut().take_woken();
        woken.into_iter().for_each(Waker::wake);
    }

    pub(super) fn crash(&self, host: usize, kind: CrashKind) {
        let tasks = self.world.borrow_mut().crash(host, kind);
        drop(tasks);
        self.wake_waiting();
    }

    pub(super) fn is_running(&self, incarnation: Incarnation) -> bool {
        let world = self.world.borrow();
        let host = &world.hosts[incarnation.host];
        host.running && host.life == incarnation.life
    }

    /// Begins a file operation.
    pub(super) fn begin(&self, incarnation: Incarnation, operation: Operation) -> Rc<Completion> {
        let done = Rc::new(Completion::default());
        if self.is_running(incarnation) {
            let mut world = self.world.borrow_mut();
            world.begin(incarnation, operation, Rc::clone(&done));
        }
        done
    }
}

impl World {
    pub(super) fn new(options: SimOptions) -> World {
        World {
            random: Random::new(options.seed),
            executor: Executor::new(),
            network: Network::default(),
            faults: Faults::new(options.faults),
            trace: Trace::new(),
            hosts: Vec::new(),
            disk_bytes: options.disk_bytes,
            allocates: options.allocates,
            dies_silently: options.dies_silently,
            wall_clock_ms: options.wall_clock_ms,
            memory_waiters: Vec::new(),
            cuts: BTreeSet::new(),
            slow_links: Default::default(),
            handed_off: Vec::new(),
        }
    }

    pub(super) fn host(&mut self, name: &str) -> usize {
        let known = self.hosts.iter().position(|host| host.name == name);
        known.unwrap_or_else(|| {
            self.hosts.push(Host {
                name: name.to_owned(),
                life: 0,
                running: false,
                disk: Disk::new(self.disk_bytes, self.allocates),
                memory: Vec::new(),
                crash_after: None,
                power_losses: 0,
                disk_slowness: 1,
                disk_bytes_per_second: None,
                disk_transferred_at: 0,
                is_disk_steady: false,
                disk_nanos_max: u64::MAX,
                hung: None,
                clock_ahead_ms: 0,
            });
            self.hosts.len() - 1
        })
    }

    pub(super) fn record(&mut self, name: &'static str, numbers: &[u64]) {
        self.trace.record(self.executor.now(), name, numbers);
    }

    fn next_step(&mut self) -> Step {
        let step = self.executor.next(&mut self.random);
        match &step {
            Step::PollMain(_) => self.record("poll", &[MAIN_TASK]),
            Step::Poll(task, ..) => {
                let task = *task;
                self.record("poll", &[task]);
            }
            Step::Event(Event::Wake(_)) => self.record("timer", &[]),
            // These say more of themselves.
            Step::Event(Event::FinishOperation { .. } | Event::Deliver(_)) => {}
            Step::Stuck => self.record("stuck", &[]),
        }
        step
    }

    pub(super) fn begin(
        &mut self,
        incarnation: Incarnation,
        operation: Operation,
        done: Rc<Completion>,
    ) {
        let (name, [first, second]) = operation.summary();
        let path = trace::hash_bytes(operation.path().as_bytes());
        let usual = operation.usual_nanos();
        let fault = self
            .faults
            .draw(&operation, &operation.path(), &mut self.random);
        let host = &mut self.hosts[incarnation.host];
        let usual = usual * host.disk_slowness;
        let latency_max = match host.is_disk_steady {
            true => 2 * usual,
            false => host.disk_nanos_max,
        };
        let mut start = self.executor.now();
        if let (Some(rate), Operation::Write(_, _, bytes, _)) =
            (host.disk_bytes_per_second, &operation)
        {
            start = start.max(host.disk_transferred_at) + bytes.len() as u64 * 1_000_000_000 / rate;
            host.disk_transferred_at = start;
        }
        let id = host.disk.begin(operation);
        self.record(name, &[incarnation.host as u64, id, path, first, second]);
        let at = start + self.random.latency(usual).min(latency_max);
        let event = Event::FinishOperation {
            incarnation,
            id,
            fault,
            done,
        };
        self.executor
            .schedule(at, Some(incarnation), event, &mut self.random);
    }

    /// Lets the operations that waited for a hung disk finish, in any order.
    pub(super) fn resume_disk(&mut self, host: usize) {
        let waiting = self.hosts[host].hung.take();
        self.finish_soon(host, waiting.into_iter().flatten());
    }

    pub(super) fn restore_disk_speed(&mut self, host: usize) {
        // More than any operation takes at the usual speed.
        const REMAINING_NANOS_MAX: u64 = 50_000_000;
        self.hosts[host].disk_slowness = 1;
        let deadline = self.executor.now() + REMAINING_NANOS_MAX;
        let late = self.executor.take_operations_after(host, deadline);
        self.finish_soon(host, late);
    }

    fn finish_soon(&mut self, host: usize, operations: impl IntoIterator<Item = Event>) {
        let life = self.hosts[host].life;
        for event in operations {
            let at = self.executor.now() + self.random.latency(80_000);
            let owner = Some(Incarnation { host, life });
            self.executor.schedule(at, owner, event, &mut self.random);
        }
    }

    /// As a host's clock has it.
    pub(super) fn wall_clock_ms(&self, host: usize) -> i64 {
        let passed_ms = (self.executor.now() / 1_000_000) as i64;
        self.wall_clock_ms + passed_ms + self.hosts[host].clock_ahead_ms
    }

    fn finish(
        &mut self,
        incarnation: Incarnation,
        id: u64,
        fault: Option<FileFault>,
    ) -> (std::io::Result<Outcome>, Option<CrashKind>) {
        let now_ms = self.wall_clock_ms(incarnation.host);
        let host = &mut self.hosts[incarnation.host];
        host.disk.set_clock(now_ms);
        let result = host.disk.finish(id, fault, &mut self.random);
        let mut crash = None;
        host.crash_after = match host.crash_after.take() {
            Some((0 | 1, kind)) => {
                crash = Some(kind);
                None
            }
            Some((left, kind)) => Some((left - 1, kind)),
            None => None,
        };
        let numbers = match &result {
            Ok(Outcome::Bytes(bytes)) => [0, trace::hash_bytes(bytes)],
            Ok(Outcome::Length(bytes)) => [0, *bytes],
            Ok(Outcome::Time(ms)) => [0, *ms as u64],
            Ok(Outcome::Names(names)) => [0, names.len() as u64],
            Ok(Outcome::Done | Outcome::File(_)) => [0, 0],
            Ok(Outcome::Truth(truth)) => [0, u64::from(*truth)],
            Err(error) => [1, error.kind() as u64],
        };
        self.record(
            "finish",
            &[incarnation.host as u64, id, numbers[0], numbers[1]],
        );
        (result, crash)
    }

    fn deliver(&mut self, end: End) {
        if self.is_cut(end) {
            // It is sent again until it gets through.
            let at = self.executor.now() + RESEND_NANOS;
            self.executor
                .schedule(at, None, Event::Deliver(end), &mut self.random);
            return;
        }
        if self.random.happens(self.faults.plan.dropped_connections) {
            self.record("drop", &[end.connection]);
            self.network.reset(end.connection);
            return;
        }
        let (bytes, more) = self.network.deliver(end, &mut self.random);
        self.record("deliver", &[end.connection, end.side as u64, bytes as u64]);
        if more {
            self.schedule_delivery(end);
        }
    }

    /// Whether what is on its way to this end gets lost.
    fn is_cut(&self, end: End) -> bool {
        let lost = |hosts: [usize; 2]| {
            let way = [hosts[end.peer().side], hosts[end.side]];
            self.cuts.contains(&way)
        };
        !self.cuts.is_empty() && self.network.hosts(end.connection).is_some_and(lost)
    }

    /// Whether a host can connect to whoever listens there: that takes both ways.
    pub(super) fn reaches(&self, from: usize, address: SocketAddr) -> bool {
        let to = self.network.listener(address);
        to.is_none_or(|to| {
            [[from, to], [to, from]]
                .iter()
                .all(|way| !self.cuts.contains(way))
        })
    }

    fn schedule_delivery(&mut self, end: End) {
        let hosts = (!self.slow_links.is_empty()).then(|| self.network.hosts(end.connection));
        let way = hosts
            .flatten()
            .map(|it| [it[end.peer().side], it[end.side]]);
        let usual = way.and_then(|way| self.slow_links.get(&way).copied());
        let at = self.executor.now() + self.random.latency(usual.unwrap_or(20_000));
        // A delivery belongs to the network: it happens although the sender may be gone.
        self.executor
            .schedule(at, None, Event::Deliver(end), &mut self.random);
    }

    fn take_woken(&mut self) -> Vec<Waker> {
        let lost = |(_, held): &mut (End, Weak<()>)| held.strong_count() == 0;
        for (end, _) in self.handed_off.extract_if(.., lost) {
            self.network.close(end);
        }
        for end in std::mem::take(&mut self.network.deliveries) {
            self.schedule_delivery(end);
        }
        let mut woken = std::mem::take(&mut self.network.woken);
        if !self.memory_waiters.is_empty() {
            let waiters = std::mem::take(&mut self.memory_waiters);
            let (free, dry) = waiters
                .into_iter()
                .partition(|(pool, _)| pool.available() > 0);
            self.memory_waiters = dry;
            let free: Vec<(Pool, Waker)> = free;
            woken.extend(free.into_iter().map(|(_, waker)| waker));
        }
        woken
    }

    /// Ends the incarnation of a host that runs, if any, and returns its tasks to be dropped.
    pub(super) fn crash(&mut self, host: usize, kind: CrashKind) -> Vec<TaskFuture> {
        if !std::mem::replace(&mut self.hosts[host].running, false) {
            return Vec::new();
        }
        let life = self.hosts[host].life;
        let incarnation = Incarnation { host, life };
        self.record("crash", &[host as u64, life, kind as u64]);
        self.hosts[host].crash_after = None;
        self.hosts[host].hung.iter_mut().for_each(Vec::clear);
        self.hosts[host].power_losses += u64::from(kind == CrashKind::PowerLost);
        if kind == CrashKind::PowerLost {
            self.hosts[host].memory.clear();
        }
        let disk = &mut self.hosts[host].disk;
        match kind {
            CrashKind::ProcessKilled => disk.kill_process(&mut self.random),
            CrashKind::PowerLost => disk.lose_power(&mut self.random),
        }
        let silently = kind == CrashKind::PowerLost && self.dies_silently;
        self.network.crash(incarnation, silently, &mut self.random);
        self.executor.remove_all(Some(incarnation))
    }
}
