//! Controllers and brokers on loopback, with data of their own that goes when they go.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rustix::fs::{Advice, fadvise};

use super::children::{Core, Process, Program, remove};
use super::lab::{Lab, Outcome, Running, settle};
use crate::clock::now;
use kafka_client::connection::Connection;
use crate::process::processor_seconds;
use crate::topic;

const READY_MAX: Duration = Duration::from_secs(60);
const READY_POLL: Duration = Duration::from_millis(100);
/// Of all segments that are prepared before a run on one broker, on each of three, and of one at most.
const PREPARED_MIB: u32 = 8192;
const PREPARED_REPLICA_MIB: u32 = 2048;
const SEGMENT_MIB_MAX: u32 = 1024;
const PREPARED_MAX: Duration = Duration::from_secs(90);
const HTTP_MAX: Duration = Duration::from_secs(5);
/// Four more fit behind it.
const PORT_MAX: u16 = u16::MAX - 3;
const PORT_TRIES: usize = 500;

pub(super) struct Cluster<'a> {
    lab: &'a Lab,
    /// At least one, with ids from 1 on.
    brokers: Vec<Process>,
    controllers: Vec<Process>,
    /// Where they are.
    quorum: String,
    data: PathBuf,
    /// Where each broker has its page.
    metrics: Vec<String>,
    /// Segment files that they keep prepared.
    prepared: u32,
    pub(super) bootstrap: String,
    /// The address of the first broker's SSL listener, if it has one.
    pub(super) tls_address: Option<String>,
}

#[derive(Default)]
struct Options {
    controller_flags: &'static str,
    tls: bool,
}

impl<'a> Cluster<'a> {
    pub(super) fn start(lab: &'a Lab, shards: u32) -> Result<Self> {
        Self::start_under(lab, shards, Program::new(&lab.broker))
    }

    /// With segment files for so many partitions prepared before every run, as the sink's file is.
    pub(super) fn start_prepared(lab: &'a Lab, partitions: u32) -> Result<Self> {
        let segments = partitions.max(PREPARED_MIB / SEGMENT_MIB_MAX);
        let program = with_prepared(lab, segments, PREPARED_MIB);
        let mut cluster = Self::start_under(lab, 1, program)?;
        cluster.prepared = segments;
        Ok(cluster)
    }

    /// Three brokers on the servers' core, and a replica of every partition on each; two of them have to have what is acknowledged.
    pub(super) fn start_replicated(lab: &'a Lab, partitions: u32) -> Result<Self> {
        let program = || with_prepared(lab, partitions, PREPARED_REPLICA_MIB);
        let mut cluster = Self::start_under(lab, 1, program())?;
        for _ in 0..2 {
            let [listen, metrics, ..] = addresses(free_ports(lab.port)?);
            cluster.start_broker(program(), &listen, metrics, 1)?;
        }
        cluster.prepared = partitions * cluster.brokers.len() as u32;
        let program = Program::new(&lab.controller)
            .args("configs set default.replication.factor=3 min.insync.replicas=2 --controllers")
            .arg(&cluster.quorum);
        let log = lab.scratch.join("configs.log");
        Process::start(&lab.children, Core::Client, &program, log)?.wait(READY_MAX)?;
        Ok(cluster)
    }

    /// `wrapper` is what starts the broker, its path included.
    pub(super) fn start_under(lab: &'a Lab, shards: u32, wrapper: Program) -> Result<Self> {
        Self::start_with(lab, &[Core::Client], shards, wrapper, Options::default())
    }

    /// One shard with an SSL listener too. It is not fenced while its clock is stopped.
    pub(super) fn start_for_lockstep(lab: &'a Lab, wrapper: Program) -> Result<Self> {
        let options = Options {
            controller_flags: "--session-ms 600000",
            tls: true,
        };
        Self::start_with(lab, &[Core::Client], 1, wrapper, options)
    }

    /// With three controllers, which have whatever the broker and its clients leave of both cores.
    pub(super) fn start_with_quorum(lab: &'a Lab) -> Result<Self> {
        Self::start_with(
            lab,
            &[Core::Both; 3],
            1,
            Program::new(&lab.broker),
            Options::default(),
        )
    }

    /// One controller on each of these.
    fn start_with(
        lab: &'a Lab,
        controllers: &[Core],
        shards: u32,
        wrapper: Program,
        options: Options,
    ) -> Result<Self> {
        let data = lab.scratch.join("cluster");
        remove(&data);
        fs::create_dir_all(&data).with_context(|| format!("cannot create {}", data.display()))?;
        let mut ports = vec![free_ports(lab.port)?];
        for place in 1..controllers.len() {
            ports.push(free_ports(ports[place - 1].saturating_add(4))?);
        }
        let [bootstrap, metrics, ..] = addresses(ports[0]);
        let mut cluster = Self {
            lab,
            brokers: Vec::new(),
            controllers: Vec::new(),
            quorum: String::new(),
            data,
            metrics: Vec::new(),
            prepared: 0,
            bootstrap: bootstrap.clone(),
            tls_address: None,
        };
        if options.tls {
            let [address, ..] = addresses(free_ports(ports[ports.len() - 1].saturating_add(4))?);
            cluster.tls_address = Some(address);
        }
        cluster.start_controllers(controllers, &ports, options.controller_flags)?;
        cluster.start_broker(wrapper, &bootstrap, metrics, shards)?;
        Ok(cluster)
    }

    /// The first start of a quorum needs all of it, so all are started before any is waited for.
    fn start_controllers(&mut self, cores: &[Core], ports: &[u16], flags: &str) -> Result<()> {
        let addresses: Vec<_> = ports.iter().map(|port| addresses(*port)).collect();
        let listen = addresses.iter().map(|[.., listen, _]| &listen[..]);
        self.quorum = listen.collect::<Vec<_>>().join(",");
        let peers = (1..).zip(self.quorum.split(','));
        let peers = peers.map(|(id, address)| format!("{id}={address}"));
        let peers = peers.collect::<Vec<_>>().join(",");
        for ((id, core), [.., listen, metrics]) in (1..).zip(cores).zip(&addresses) {
            let program = Program::new(&self.lab.controller)
                .args(&format!(
                    "serve --id {id} --listen {listen} --peers {peers} {flags}"
                ))
                .args(&format!("--metrics {metrics} --data"))
                .arg(self.data.join(format!("controller-{id}")))
                .with("MILLRACE_CONTROLLER_AUTO_INIT", "true");
            let log = self.lab.scratch.join(format!("controller-{id}.log"));
            let process = Process::start(&self.lab.children, *core, &program, log)?;
            self.controllers.push(process);
        }
        for (process, [.., metrics]) in self.controllers.iter_mut().zip(&addresses) {
            wait_ready(process, metrics).context("a controller did not start")?;
        }
        Ok(())
    }

    fn start_broker(
        &mut self,
        wrapper: Program,
        listen: &str,
        metrics: String,
        shards: u32,
    ) -> Result<()> {
        let id = self.brokers.len() + 1;
        let controllers = &self.quorum;
        let listeners = match &self.tls_address {
            Some(tls) => format!("--listeners PLAINTEXT://{listen},SSL://{tls}"),
            None => format!("--listen {listen} --advertise {listen}"),
        };
        let program = wrapper
            .args(&format!("--id {id} {listeners}"))
            .args(&format!("--controllers {controllers} --metrics {metrics}"))
            .args(&format!("--shards {shards} --data"))
            .arg(self.data.join(format!("broker-{id}")));
        let log = self.lab.scratch.join(format!("broker-{id}.log"));
        let mut broker = Process::start(&self.lab.children, Core::Server, &program, log)?;
        wait_ready(&mut broker, &metrics).with_context(|| format!("broker {id} did not start"))?;
        self.brokers.push(broker);
        self.metrics.push(metrics);
        Ok(())
    }

    /// Of the first broker.
    pub(super) fn pid(&self) -> u32 {
        self.brokers[0].pid()
    }

    /// Seconds of processor time that all controllers have used.
    pub(super) fn controllers_cpu(&self) -> Result<f64> {
        let used = self
            .controllers
            .iter()
            .map(|one| processor_seconds(one.pid()));
        used.sum::<Option<f64>>().context("a controller exited")
    }

    fn pids(&self) -> Vec<u32> {
        self.brokers.iter().map(Process::pid).collect()
    }

    pub(super) fn settle(&self) {
        self.pids().into_iter().for_each(settle);
    }

    /// Waits until the segment files that the last run used up have been replaced, and the disk is nobody's.
    pub(super) fn wait_prepared(&self) -> Result<()> {
        let deadline = now() + PREPARED_MAX;
        loop {
            // A broker whose page answers late is busy, not gone.
            let ready = self.metric("millrace_spare_segments{");
            if matches!(ready, Ok(ready) if ready >= f64::from(self.prepared)) {
                break;
            }
            if now() >= deadline {
                let seconds = PREPARED_MAX.as_secs();
                let ready = ready?;
                bail!(
                    "only {ready} of {} segments were preallocated within {seconds} s",
                    self.prepared
                );
            }
            sleep(READY_POLL);
        }
        self.settle();
        Ok(())
    }

    /// Fills a new topic with a name of the run, and deletes it afterwards, so that no run finds the disk fuller than another did.
    pub(super) fn produce(&self, run: &str, words: &str) -> Result<Outcome> {
        let outcome = self.produce_to(run, run, words);
        let deleted = self.delete_topic(run);
        let outcome = outcome?;
        deleted?;
        Ok(outcome)
    }

    pub(super) fn produce_to(&self, run: &str, topic: &str, words: &str) -> Result<Outcome> {
        self.wait_prepared()?;
        self.begin_produce(run, topic, words)?
            .finish(self.lab.seconds_max())
    }

    /// Any command of this program against the cluster, with a topic if it wants one.
    pub(super) fn load(
        &self,
        run: &str,
        command: &str,
        topic: Option<&str>,
        words: &str,
    ) -> Result<Outcome> {
        self.settle();
        self.begin_load(run, command, topic, words)?
            .finish(self.lab.seconds)
    }

    pub(super) fn begin_load(
        &self,
        run: &str,
        command: &str,
        topic: Option<&str>,
        words: &str,
    ) -> Result<Running> {
        let mut program = Program::new(self.lab.own_program()?)
            .args(&format!("{command} --bootstrap {}", self.bootstrap));
        if let Some(topic) = topic {
            program = program.args(&format!("--topic {topic}"));
        }
        self.lab.begin(run, program.args(words), &self.pids())
    }

    pub(super) fn begin_produce(&self, run: &str, topic: &str, words: &str) -> Result<Running> {
        let program = Program::new(self.lab.own_program()?);
        let program = self.arguments(program, "produce", topic).args(words);
        self.lab.begin(run, program, &self.pids())
    }

    pub(super) fn consume(&self, run: &str, topic: &str, words: &str) -> Result<Outcome> {
        self.settle();
        let program = Program::new(self.lab.own_program()?);
        let program = self.arguments(program, "consume", topic).args(words);
        let run = self.lab.begin(run, program, &self.pids())?;
        run.finish(self.lab.seconds)
    }

    /// Starts to read a topic beside a run, and stays out of the way of that run's generator on the core they share.
    pub(super) fn begin_scan(&self, run: &str, topic: &str, words: &str) -> Result<Running> {
        let program = Program::new("nice")
            .args("-n 19")
            .arg(self.lab.own_program()?);
        let program = self.arguments(program, "consume", topic).args(words);
        self.lab.begin(run, program, &self.pids())
    }

    fn arguments(&self, program: Program, command: &str, topic: &str) -> Program {
        let bootstrap = &self.bootstrap;
        program.args(&format!(
            "{command} --bootstrap {bootstrap} --topic {topic}"
        ))
    }

    pub(super) fn delete_topic(&self, name: &str) -> Result<()> {
        crate::block_on(async {
            let mut connection = Connection::open(&self.bootstrap).await?;
            topic::delete(&mut connection, name).await
        })
    }

    /// The sum of a metric over all series, of all brokers, whose line starts so.
    pub(super) fn metric(&self, start: &str) -> Result<f64> {
        let pages = self.metrics.iter().map(|page| http_get(page, "/metrics"));
        pages
            .map(|page| Ok(series(&page?.1, start).sum::<f64>()))
            .sum()
    }

    /// The highest value of a metric, of all series of all brokers whose line starts so; 0 where there is none.
    pub(super) fn metric_max(&self, start: &str) -> Result<f64> {
        let mut highest: f64 = 0.0;
        for page in &self.metrics {
            highest = series(&http_get(page, "/metrics")?.1, start).fold(highest, f64::max);
        }
        Ok(highest)
    }

    /// The files that hold a topic's records: partition after partition, each from its start.
    pub(super) fn segments(&self, topic: &str) -> Result<Vec<PathBuf>> {
        let mut found = Vec::new();
        for directory in entries(&self.data.join("broker-1/topics"))? {
            let name = directory.file_name().unwrap_or_default().to_string_lossy();
            // A topic's id follows its name.
            if name
                .strip_prefix(topic)
                .is_some_and(|id| id.starts_with('-'))
            {
                for partition in entries(&directory)? {
                    found.extend(entries(&partition)?.into_iter().filter(|file| is_log(file)));
                }
            }
        }
        found.sort();
        Ok(found)
    }

    /// Makes the kernel forget what it holds of a topic's files.
    pub(super) fn drop_page_cache(&self, topic: &str) -> Result<()> {
        for path in self.segments(topic)? {
            // Retention may have deleted it.
            if let Ok(file) = fs::File::open(&path) {
                fadvise(&file, 0, None, Advice::DontNeed)
                    .with_context(|| format!("cannot drop the cache of {}", path.display()))?;
            }
        }
        Ok(())
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        self.brokers.iter_mut().for_each(Process::kill);
        self.controllers.iter_mut().for_each(Process::kill);
        remove(&self.data);
    }
}

/// The broker's program, to keep so many segment files prepared.
fn with_prepared(lab: &Lab, segments: u32, mib: u32) -> Program {
    let each_mib = mib / segments;
    Program::new(&lab.broker).args(&format!(
        "--spare-segments {segments} --spare-segment-mib {each_mib}"
    ))
}

/// Of the broker, its metrics, the controller and its metrics.
fn addresses(port: u16) -> [String; 4] {
    [0, 1, 2, 3].map(|offset| format!("127.0.0.1:{}", port + offset))
}

/// The first of four ports that can be taken, from `port` on. Another cluster on them would answer in place of ours, and be filled; and one
/// that was killed may keep its own for a while, until the kernel has ended what its ring had under way.
fn free_ports(port: u16) -> Result<u16> {
    (port..=PORT_MAX)
        .step_by(4)
        .take(PORT_TRIES)
        .find(|first| {
            addresses(*first)
                .iter()
                .all(|address| TcpListener::bind(address).is_ok())
        })
        .with_context(|| {
            format!("cannot find four consecutive free ports starting at {port}; set --port")
        })
}

pub(super) fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let read = |directory| -> std::io::Result<Vec<PathBuf>> {
        fs::read_dir(directory)?
            .map(|entry| Ok(entry?.path()))
            .collect()
    };
    // A partition has files beside its directories' own.
    match read(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotADirectory => Ok(Vec::new()),
        listed => listed.with_context(|| format!("cannot list {}", directory.display())),
    }
}

fn is_log(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}

fn wait_ready(process: &mut Process, metrics: &str) -> Result<()> {
    let deadline = now() + READY_MAX;
    while now() < deadline {
        if process.has_ended()? {
            bail!(
                "{}",
                process
                    .last_words()
                    .unwrap_or("the process exited".to_owned())
            );
        }
        if http_get(metrics, "/readyz").is_ok_and(|(status, _)| status == 200) {
            return Ok(());
        }
        sleep(READY_POLL);
    }
    bail!("the process was not ready within {} s", READY_MAX.as_secs())
}

/// Status and body. The servers are ours and the answers small, so this is all of HTTP that is needed.
fn http_get(address: &str, path: &str) -> Result<(u16, String)> {
    let get = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(HTTP_MAX))?;
        write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    };
    let answer = get().map_err(|error| match error.kind() {
        // A read that runs into its limit.
        ErrorKind::WouldBlock | ErrorKind::TimedOut => {
            anyhow!(
                "http://{address}{path} did not respond within {} s",
                HTTP_MAX.as_secs()
            )
        }
        _ => anyhow!(error).context(format!("cannot read http://{address}{path}")),
    })?;
    parse_http(&answer).context("invalid HTTP response")
}

fn parse_http(answer: &str) -> Option<(u16, String)> {
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, body.to_owned()))
}

/// The values of the lines that start so.
fn series(text: &str, start: &str) -> impl Iterator<Item = f64> {
    text.lines()
        .filter(move |line| line.starts_with(start))
        .filter_map(|line| line.rsplit(' ').next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_is_summed_over_its_series() {
        let text = "# TYPE a counter\na{shard=\"0\",stage=\"hop\"} 3\na{shard=\"1\",stage=\"hop\"} 4\nab 9\n";
        let sum = |start| series(text, start).sum::<f64>();
        assert_eq!(sum("a{"), 7.0);
        assert_eq!(sum("a{shard=\"1\""), 4.0);
        assert_eq!(sum("none"), 0.0);
    }

    #[test]
    fn ports_that_are_taken_are_passed_over() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port().min(PORT_MAX - 400);
        let free = free_ports(port.saturating_sub(2)).unwrap();
        assert!(!(free..free + 4).contains(&taken.local_addr().unwrap().port()));
    }

    #[test]
    fn a_page_that_does_not_answer_is_named_with_how_long_it_was_awaited() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap().to_string();
        let error = http_get(&address, "/metrics").unwrap_err().to_string();
        assert!(
            error.ends_with("/metrics did not respond within 5 s"),
            "{error}"
        );
    }

    #[test]
    fn an_http_answer_is_cut_into_status_and_body() {
        let answer = "HTTP/1.0 200 OK\r\ncontent-length: 3\r\n\r\nyes";
        assert_eq!(parse_http(answer), Some((200, "yes".to_owned())));
        assert_eq!(parse_http(""), None);
    }
}
