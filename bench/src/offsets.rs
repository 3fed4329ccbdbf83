//! `offsets`: a closed loop of offset commits by many groups, as fast as their coordinators take them. A commit is one offset of one
//! partition; a request carries `--partitions` of them. In the results, records are commits. With `--commits-per-second` it is an open loop,
//! and a commit's latency counts from when it was meant to be sent.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{Write, stdout};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join;
use wire::{ApiKey, Reader, ResponseHeader};

use crate::clock::now;
use crate::groups::{self, Commit};
use crate::meter::{Meter, Output};
use crate::open::schedule::Schedule;
use crate::run::{Limits, Run};
use crate::timer::Timer;
use crate::topic;
use crate::window::Window;
use kafka_client::connection::{Connection, Frames, Sender};

/// Groups whose offsets are read back after the run, spread over all.
const GROUPS_READ_BACK_MAX: usize = 100;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// HOST:PORT of any broker
    #[arg(long, value_parser = kafka_client::settings::parse_address)]
    bootstrap: String,
    /// Topic to commit offsets for, created if missing
    #[arg(long, default_value = "millrace-offsets")]
    topic: String,
    /// Number of consumer groups
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    groups: u32,
    /// Partitions per commit request
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(i32).range(1..=10_000))]
    partitions: i32,
    /// Number of connections
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    connections: u32,
    /// Requests in flight per connection
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    in_flight: u32,
    /// Commit at this fixed rate, summed over all groups, instead of at maximum throughput
    #[arg(long, value_name = "N", conflicts_with = "in_flight", value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    commits_per_second: Option<u64>,
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    output: Output,
}

pub fn run(arguments: Arguments) -> Result<()> {
    crate::block_on(async move {
        let partitions: Vec<i32> = (0..arguments.partitions).collect();
        let committers = prepare(&arguments, &partitions).await?;
        let mut connections = Vec::with_capacity(committers.len());
        for committer in &committers {
            connections.push(Connection::open(&committer.address).await?);
        }
        let meter = Meter::start(arguments.output.clone())?;
        let run = Run::new(arguments.limits);
        let paces = (0..).map(|place| arguments.pace(place, committers.len()));
        let running = committers
            .iter()
            .zip(connections)
            .zip(paces)
            .map(|((committer, connection), pace)| committer.commit(connection, pace, &run));
        let mut ended = meter.supervise(&run, running.collect()).await;
        run.stop_clock();
        print_commits(&run)?;
        if ended.is_ok() {
            ended = read_back(&committers).await;
        }
        let settings = [
            ("topic", arguments.topic.clone()),
            ("groups", arguments.groups.to_string()),
            ("partitions", arguments.partitions.to_string()),
            ("connections", committers.len().to_string()),
            match arguments.commits_per_second {
                Some(rate) => ("commits_per_second", rate.to_string()),
                None => ("in_flight", arguments.in_flight.to_string()),
            },
        ];
        meter.finish(&run, "offsets", &settings, ended)
    })
}

impl Arguments {
    /// When the connection at this place of all sends.
    fn pace(&self, place: u64, connections: usize) -> Pace {
        let Some(commits_per_second) = self.commits_per_second else {
            return Pace::Answers(self.in_flight as usize);
        };
        let schedule = Schedule {
            records_per_second: commits_per_second.div_ceil(self.partitions as u64),
            records: u64::MAX,
        };
        Pace::Rate {
            schedule,
            place,
            connections: connections as u64,
        }
    }
}

/// When a connection sends.
enum Pace {
    /// As answers come, with so many due at a time.
    Answers(usize),
    /// Whenever its turn is among all connections, which have one schedule together.
    Rate {
        schedule: Schedule,
        place: u64,
        connections: u64,
    },
}

impl Pace {
    fn window(&self) -> Window<Instant> {
        Window::new(match self {
            Pace::Answers(in_flight) => *in_flight,
            Pace::Rate { .. } => usize::MAX,
        })
    }

    /// The moment that a request is meant to be sent at.
    fn intended(&self, number: u64, run: &Run) -> Instant {
        match self {
            Pace::Answers(_) => now(),
            Pace::Rate {
                schedule,
                place,
                connections,
            } => {
                let intended = schedule.intended_ns(number * connections + place);
                run.started + Duration::from_nanos(intended)
            }
        }
    }
}

fn print_commits(run: &Run) -> Result<()> {
    let commits = run.counts.borrow().records as f64 / run.seconds();
    writeln!(stdout(), "{commits:.0} commits/s").context("cannot write the output")
}

/// Creates the topic and spreads the groups over connections to their coordinators.
async fn prepare<'a>(
    arguments: &'a Arguments,
    partitions: &'a [i32],
) -> Result<Vec<Committer<'a>>> {
    let mut bootstrap = Connection::open(&arguments.bootstrap).await?;
    topic::create(&mut bootstrap, &arguments.topic, arguments.partitions, &[]).await?;
    let leaders = topic::find(&mut bootstrap, &arguments.topic).await?.leaders;
    ensure!(
        leaders.len() >= partitions.len(),
        "topic {} has {} partitions, fewer than {}",
        arguments.topic,
        leaders.len(),
        partitions.len()
    );
    let mut groups: BTreeMap<(u32, String), Vec<String>> = BTreeMap::new();
    for number in 0..arguments.groups {
        let group = group_name(&arguments.topic, number);
        let address = groups::coordinator(&mut bootstrap, &group).await?;
        let place = (number % arguments.connections, address);
        groups.entry(place).or_default().push(group);
    }
    let version = bootstrap
        .versions
        .agreed_at_most(ApiKey::OffsetCommit, groups::COMMIT_VERSION_MAX)?;
    let request_bytes = request_bytes(version, &arguments.topic, partitions)?;
    let committer = |((_, address), groups): ((u32, String), Vec<String>)| Committer {
        address,
        groups,
        topic: &arguments.topic,
        partitions,
        version,
        request_bytes,
        answered: Cell::new(0),
    };
    Ok(groups.into_iter().map(committer).collect())
}

/// All names have one length, so that all requests have.
fn group_name(topic: &str, number: u32) -> String {
    format!("{topic}-{number:06}")
}

fn request_bytes(version: i16, topic: &str, partitions: &[i32]) -> Result<u64> {
    let commit = Commit {
        group: &group_name(topic, 0),
        topic,
        partitions,
        offset: 0,
    };
    let mut request = Vec::new();
    groups::encode_commit(&mut request, version, 0, &commit)?;
    Ok(request.len() as u64)
}

/// One connection and its groups, which commit in turn: request k is of group k modulo their number, with offset [`offset_of`] k.
struct Committer<'a> {
    address: String,
    groups: Vec<String>,
    topic: &'a str,
    partitions: &'a [i32],
    /// Of OffsetCommit.
    version: i16,
    request_bytes: u64,
    /// Requests so far.
    answered: Cell<u64>,
}

impl Committer<'_> {
    async fn commit(&self, connection: Connection, pace: Pace, run: &Run) -> Result<()> {
        let Connection { frames, sender, .. } = connection;
        let window = pace.window();
        try_join(
            self.send(sender, &pace, &window, run),
            self.receive(frames, &window, run),
        )
        .await
        .map(drop)
    }

    async fn send(
        &self,
        mut sender: Sender,
        pace: &Pace,
        window: &Window<Instant>,
        run: &Run,
    ) -> Result<()> {
        let timer = Timer::new()?;
        let mut requests = Vec::new();
        let mut number = 0;
        loop {
            let room = window.room().await;
            let first = pace.intended(number, run);
            if first > now() {
                timer.wait(first).await?;
            }
            requests.clear();
            for _ in 0..room {
                let at = pace.intended(number, run);
                let is_due = at <= first.max(now());
                if !is_due || !run.claim(self.request_bytes, at) {
                    break;
                }
                window.sent(at);
                // Correlation ids may wrap.
                groups::encode_commit(
                    &mut requests,
                    self.version,
                    number as i32,
                    &self.commit_of(number),
                )?;
                number += 1;
            }
            if requests.is_empty() {
                window.finish();
                return Ok(());
            }
            requests = sender.send(requests).await?;
        }
    }

    fn commit_of(&self, number: u64) -> Commit<'_> {
        Commit {
            group: &self.groups[(number % self.groups.len() as u64) as usize],
            topic: self.topic,
            partitions: self.partitions,
            offset: offset_of(number, self.groups.len()),
        }
    }

    async fn receive(&self, mut frames: Frames, window: &Window<Instant>, run: &Run) -> Result<()> {
        let partitions = self.partitions.len();
        while window.answer_due().await {
            let Some(frame) = frames.arrived()? else {
                frames.receive().await?;
                continue;
            };
            let mut answer = Reader::new(frame);
            let header = ResponseHeader::decode(&mut answer, ApiKey::OffsetCommit, self.version)?;
            ensure!(
                header.correlation_id == self.answered.get() as i32,
                "the response is out of order: wrong correlation id"
            );
            groups::check_commit(&mut answer, self.version, partitions)?;
            self.answered.set(self.answered.get() + 1);
            let sent_at = window
                .answered()
                .context("received a response with no request in flight")?;
            run.count(self.request_bytes, partitions as u64, sent_at);
        }
        Ok(())
    }

    /// The offset that each group committed last, for those that did.
    fn committed(&self) -> impl Iterator<Item = (&str, i64)> {
        let answered = self.answered.get();
        let first = answered.saturating_sub(self.groups.len() as u64);
        (first..answered).map(|number| {
            let commit = self.commit_of(number);
            (commit.group, commit.offset)
        })
    }
}

/// Offsets of a group go up by one with every request.
fn offset_of(number: u64, groups: usize) -> i64 {
    (number / groups as u64) as i64 + 1
}

/// Asks the coordinators for what they answered for, over connections of their own.
async fn read_back(committers: &[Committer<'_>]) -> Result<()> {
    let each = GROUPS_READ_BACK_MAX.div_ceil(committers.len().max(1));
    for committer in committers {
        let mut connection = Connection::open(&committer.address).await?;
        for (group, offset) in committer.committed().take(each) {
            let (topic, partitions) = (committer.topic, committer.partitions);
            let found = groups::committed(&mut connection, group, topic, partitions).await?;
            for partition in partitions {
                match found.get(partition) {
                    Some(found) if *found == offset => {}
                    Some(found) => bail!(
                        "an acknowledged commit is lost: group {group}, partition {partition} is at {found}, not {offset}"
                    ),
                    None => bail!(
                        "an acknowledged commit is lost: group {group}, partition {partition} has no offset"
                    ),
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_offset_of_each_group_is_known_from_the_number_of_answers() {
        let committer = Committer {
            address: String::new(),
            groups: ["a", "b", "c"].map(str::to_owned).to_vec(),
            topic: "t",
            partitions: &[0],
            version: 8,
            request_bytes: 1,
            answered: Cell::new(0),
        };
        assert_eq!(committer.committed().count(), 0);
        committer.answered.set(2);
        assert!(committer.committed().eq([("a", 1), ("b", 1)]));
        committer.answered.set(7);
        assert!(committer.committed().eq([("b", 2), ("c", 2), ("a", 3)]));
    }
}
