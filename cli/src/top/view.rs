//! Draws the latest samples of `top` as five tables, or as one that fills the screen.

use super::clients::ClientSample;
use super::sample::Sample;
use crate::health::verdict::Health;
use crate::output::shorten;
use anyhow::Result;
use control_api::balancing::{BalancerStatus, MoveStatus};
use control_api::inspection::StateOwner;
use crossterm::event::KeyCode;
use kafka_client::clock::now;
use kafka_client::error::Refusal;
use kafka_client::metadata::Reassignment;
use process_support::printable::Printable;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::{Block, Paragraph, Row, Table};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use unicode_width::UnicodeWidthStr;

const HELP: &str = "q quit   1-5 one table   0 all tables   6 clients   7 owners   arrows scroll";
/// These have no place in the grid.
const CLIENTS_PANE: usize = 5;
const OWNERS_PANE: usize = 6;
/// A sample that is this much later than its interval is overdue.
const SAMPLING_TIME_MAX: Duration = Duration::from_secs(3);
const NAME_WIDTH_MIN: u16 = 16;
const NAME_WIDTH_MAX: usize = 32;
const NOTICES_MAX: usize = 3;
const PAGE_ROWS: usize = 10;
const UNKNOWN: &str = "-";

pub(super) struct View {
    has_controllers: bool,
    interval: Duration,
    sample: Option<Sample>,
    status: Option<BalancerStatus>,
    owners: Vec<StateOwner>,
    /// As the controllers see it.
    health: Option<Health>,
    /// Why the latest sample of the brokers, of the controllers and of the owners failed.
    errors: [Option<String>; 3],
    zoomed: Option<usize>,
    scrolled: usize,
    shows_clients: Arc<AtomicBool>,
    shows_owners: Arc<AtomicBool>,
}

struct Pane {
    title: &'static str,
    header: &'static [&'static str],
    rows: Vec<Vec<String>>,
}

impl View {
    pub(super) fn new(has_controllers: bool, interval: Duration) -> Self {
        View {
            has_controllers,
            interval,
            sample: None,
            status: None,
            owners: Vec::new(),
            health: None,
            errors: [None, None, None],
            zoomed: None,
            scrolled: 0,
            shows_clients: Arc::default(),
            shows_owners: Arc::default(),
        }
    }

    /// For the thread that takes the samples.
    pub(super) fn shows_clients(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.shows_clients)
    }

    pub(super) fn shows_owners(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.shows_owners)
    }

    pub(super) fn set_health(&mut self, health: Option<Health>) {
        self.health = health;
    }

    pub(super) fn set_owners(&mut self, owners: Result<Vec<StateOwner>>) {
        self.errors[2] = owners.as_ref().err().map(|it| outdated("controllers", it));
        if let Ok(owners) = owners {
            self.owners = owners;
        }
    }

    /// After a failure the earlier sample stays on the screen, marked as outdated.
    pub(super) fn set_sample(&mut self, sample: Result<Sample>) {
        match sample {
            Ok(it) => (self.sample, self.errors[0]) = (Some(it), None),
            Err(error) => self.errors[0] = Some(outdated("brokers", &error)),
        }
    }

    pub(super) fn set_status(&mut self, status: Result<BalancerStatus>) {
        match status {
            Ok(it) => (self.status, self.errors[1]) = (Some(it), None),
            Err(error) => self.errors[1] = Some(outdated("controllers", &error)),
        }
    }

    /// A silent broker delays a sample until its requests time out.
    fn overdue(&self) -> Option<String> {
        let age = now() - self.sample.as_ref()?.completed_at;
        let seconds = (age > self.interval + SAMPLING_TIME_MAX).then_some(age.as_secs())?;
        Some(format!("outdated: the last sample is {seconds} s old"))
    }

    pub(super) fn press(&mut self, key: KeyCode) {
        match key {
            KeyCode::Char(digit @ '0'..='7') => {
                self.zoomed = (digit as usize).checked_sub('1' as usize);
                self.scrolled = 0;
                let shows_clients = self.zoomed == Some(CLIENTS_PANE);
                self.shows_clients.store(shows_clients, Ordering::Relaxed);
                let shows_owners = self.zoomed == Some(OWNERS_PANE);
                self.shows_owners.store(shows_owners, Ordering::Relaxed);
                self.errors[2] = None;
            }
            KeyCode::Down => self.scrolled += 1,
            KeyCode::PageDown => self.scrolled += PAGE_ROWS,
            KeyCode::Up => self.scrolled = self.scrolled.saturating_sub(1),
            KeyCode::PageUp => self.scrolled = self.scrolled.saturating_sub(PAGE_ROWS),
            _ => {}
        }
    }

    pub(super) fn draw(&mut self, frame: &mut Frame<'_>) {
        let gaps = self.sample.iter().flat_map(|it| &it.gaps);
        let notes = self.status.iter().flat_map(|it| &it.notes);
        let overdue = self.overdue();
        let health = self.health();
        let notices = (overdue.iter())
            .chain(self.errors.iter().flatten())
            .chain(health.iter().flat_map(|it| &it.problems))
            .chain(gaps)
            .chain(notes)
            .take(NOTICES_MAX);
        let mut lines = vec![Line::from(self.headline(health.as_ref())).bold()];
        lines.extend(notices.map(|it| Line::from(Printable(it).to_string()).yellow()));
        let heights = [
            Constraint::Length(lines.len() as u16),
            Constraint::Fill(1),
            Constraint::Length(1),
        ];
        let [head, body, foot] = Layout::vertical(heights).areas(frame.area());
        frame.render_widget(Paragraph::new(lines), head);
        frame.render_widget(Line::from(HELP).dim(), foot);
        let Some(sample) = &self.sample else {
            return;
        };
        let panes = [
            brokers(sample),
            self.shards(),
            topics(sample),
            groups(sample),
            self.moves(sample),
            clients(sample.clients.as_ref()),
            self.owners(),
        ];
        let shown = panes.iter().enumerate();
        let shown =
            shown.filter(|(index, _)| self.zoomed.map_or(*index < CLIENTS_PANE, |it| it == *index));
        let longest = shown
            .clone()
            .map(|(_, it)| it.rows.len())
            .max()
            .unwrap_or(0);
        self.scrolled = self.scrolled.min(longest.saturating_sub(1));
        let areas = grid(body);
        for (index, pane) in shown {
            let area = self.zoomed.map_or_else(|| areas[index], |_| body);
            pane.draw(frame, area, index + 1, self.scrolled);
        }
    }

    /// That of the controllers, unless the brokers' newer sample has a problem that it lacks.
    fn health(&self) -> Option<Health> {
        let own = self.sample.as_ref()?.view.health();
        let known = self
            .health
            .clone()
            .filter(|it| own.is_well() || !it.is_well());
        Some(known.unwrap_or(own))
    }

    fn headline(&self, health: Option<&Health>) -> String {
        let (Some(sample), Some(health)) = (&self.sample, health) else {
            return "millrace top: waiting for the first sample".to_owned();
        };
        let partitions = &sample.view.partitions;
        format!(
            "{}: {} brokers, {} topics, {} partitions, {} offline, {} under-replicated",
            health.verdict(),
            sample.metadata.brokers.len(),
            sample.metadata.topics.len(),
            partitions.all,
            partitions.offline,
            partitions.under_replicated,
        )
    }

    fn shards(&self) -> Pane {
        let mut shards = Vec::new();
        for broker in self.status.iter().flat_map(|it| &it.brokers) {
            let numbered = broker.shards.iter().enumerate();
            shards.extend(
                numbered.map(|(number, it)| (Reverse(it.busy_percent), broker.id, number, it.logs)),
            );
        }
        shards.sort_unstable();
        let rows = shards
            .into_iter()
            .map(|(Reverse(busy), broker, shard, logs)| {
                vec![
                    broker.to_string(),
                    shard.to_string(),
                    format!("{busy}%"),
                    logs.to_string(),
                ]
            });
        Pane {
            title: match self.has_controllers {
                true => "Shards",
                false => "Shards need --controllers",
            },
            header: &["BROKER", "SHARD", "BUSY", "LOGS"],
            rows: rows.collect(),
        }
    }

    fn owners(&self) -> Pane {
        let rows = self.owners.iter().map(|it| {
            vec![
                it.name.clone(),
                it.kind.clone(),
                bytes(it.bytes.cast_signed()),
                it.groups.to_string(),
                it.offsets.to_string(),
                it.transactional_ids.to_string(),
                known(it.reached_limit.as_ref()),
            ]
        });
        Pane {
            title: match self.has_controllers {
                true => "Owners of state",
                false => "Owners of state need --controllers",
            },
            header: &[
                "OWNER", "KIND", "SIZE", "GROUPS", "OFFSETS", "TXN IDS", "AT LIMIT",
            ],
            rows: rows.collect(),
        }
    }

    fn moves(&self, sample: &Sample) -> Pane {
        let rows = sample.moves.iter().map(|it| {
            let reason = self
                .status_of(sample, it)
                .map(|it| it.reason.map_or("operator", |it| it.name()));
            let size_on = |id: &i32| sample.sizes.of_replica(*id, &it.partition);
            let total = it.replicas.iter().filter_map(size_on).max().unwrap_or(0);
            let copied = it.adding.iter().map(|id| size_on(id).unwrap_or(0)).min();
            vec![
                format!("{}-{}", it.partition.0, it.partition.1),
                ids(&it.removing),
                ids(&it.adding),
                format!("{} of {}", bytes(copied.unwrap_or(total)), bytes(total)),
                reason.unwrap_or(UNKNOWN).to_owned(),
            ]
        });
        Pane {
            title: "Moves",
            header: &["PARTITION", "FROM", "TO", "COPIED", "REASON"],
            rows: rows.collect(),
        }
    }

    fn status_of(&self, sample: &Sample, moving: &Reassignment) -> Option<&MoveStatus> {
        let topic = sample.metadata.topic_ids.get(&moving.partition.0)?;
        let mut known = self.status.as_ref()?.moving.iter();
        known.find(|it| {
            it.topic.0 == topic.0 && i64::from(it.partition) == i64::from(moving.partition.1)
        })
    }
}

impl Pane {
    fn draw(&self, frame: &mut Frame<'_>, area: Rect, key: usize, scrolled: usize) {
        let visible = usize::from(area.height.saturating_sub(3));
        let first = scrolled.min(self.rows.len().saturating_sub(visible));
        let rows = self.rows.iter().skip(first).take(visible);
        let escaped = |row: &Vec<String>| row.iter().map(|it| Printable(it).to_string()).collect();
        let rows: Vec<Vec<String>> = rows.map(escaped).collect();
        let widths = self.header.iter().enumerate().map(|(column, name)| {
            let widest = rows.iter().map(|row| row[column].width()).max();
            u16::try_from(widest.unwrap_or(0).max(name.len())).unwrap_or(u16::MAX)
        });
        let mut widths: Vec<u16> = widths.collect();
        // A long name gives way to the other columns, down to a minimum. After that, the last columns are cut off.
        let mut free = area.width.saturating_sub(2);
        let others = widths[1..]
            .iter()
            .fold(free, |left, it| left.saturating_sub(it.saturating_add(1)));
        widths[0] = widths[0].min(others.max(NAME_WIDTH_MIN));
        let widths = widths.into_iter().map_while(|wanted| {
            let width = wanted.min(free);
            free = free.saturating_sub(width.saturating_add(1));
            (width > 0).then_some(usize::from(width))
        });
        let widths: Vec<usize> = widths.collect();
        let fitted = |row: Vec<String>| {
            Row::new(
                row.into_iter()
                    .zip(&widths)
                    .map(|(text, width)| shorten(text, *width)),
            )
        };
        let title = format!(" {key} {} ({}) ", self.title, self.rows.len());
        let table = Table::new(
            rows.into_iter().map(fitted),
            widths.iter().map(|it| *it as u16),
        )
        .header(Row::new(self.header.iter().copied().take(widths.len())).bold())
        .block(Block::bordered().title(title));
        frame.render_widget(table, area);
    }
}

fn outdated(servers: &str, error: &anyhow::Error) -> String {
    format!("outdated: no sample from the {servers}: {error:#}")
}

/// The areas of brokers, shards, topics, groups and moves.
fn grid(area: Rect) -> [Rect; 5] {
    let [upper, middle, moves] = Layout::vertical([3, 4, 2].map(Constraint::Fill)).areas(area);
    let split = |row| Layout::horizontal([5, 3].map(Constraint::Fill)).areas(row);
    let ([brokers, shards], [topics, groups]) = (split(upper), split(middle));
    [brokers, shards, topics, groups, moves]
}

fn brokers(sample: &Sample) -> Pane {
    // The leaders, the replicas, and the records per second.
    let mut loads: BTreeMap<i32, (usize, usize, f64)> = BTreeMap::new();
    loads.extend(sample.metadata.brokers.keys().map(|id| (*id, (0, 0, 0.0))));
    for (name, partitions) in &sample.metadata.topics {
        for (index, partition) in partitions {
            for id in &partition.replicas {
                loads.entry(*id).or_default().1 += 1;
            }
            if let Some(load) = partition.leader.and_then(|id| loads.get_mut(&id)) {
                load.0 += 1;
                load.2 += sample.rates.get(&(name.clone(), *index)).unwrap_or(&0.0);
            }
        }
    }
    let rows = loads.into_iter().map(|(id, (leaders, replicas, rate))| {
        let size = sample.sizes.of_broker(id);
        let is_up = sample.metadata.brokers.contains_key(&id);
        vec![
            id.to_string(),
            if is_up { "live" } else { "DOWN" }.to_owned(),
            leaders.to_string(),
            replicas.to_string(),
            format!("{rate:.0}"),
            size.map_or(UNKNOWN.to_owned(), bytes),
        ]
    });
    Pane {
        title: "Brokers",
        header: &["ID", "STATE", "LEADS", "REPLICAS", "RECORDS/S", "SIZE"],
        rows: rows.collect(),
    }
}

/// The busiest first. A topic's size is that of its leaders.
fn topics(sample: &Sample) -> Pane {
    let topics = sample.metadata.topics.iter().map(|(name, partitions)| {
        let (mut rate, mut size) = (None, 0_i64);
        for (index, partition) in partitions {
            let key = (name.clone(), *index);
            rate = sample
                .rates
                .get(&key)
                .map(|it| rate.unwrap_or(0.0) + it)
                .or(rate);
            let on_leader = partition
                .leader
                .and_then(|id| sample.sizes.of_replica(id, &key));
            size = size.saturating_add(on_leader.unwrap_or(0));
        }
        (
            Reverse(rate.map(|it: f64| it.round() as u64)),
            name,
            partitions.len(),
            size,
        )
    });
    let mut topics: Vec<_> = topics.collect();
    topics.sort_unstable();
    let rows = topics
        .into_iter()
        .map(|(Reverse(rate), name, partitions, size)| {
            vec![
                name.clone(),
                partitions.to_string(),
                known(rate),
                bytes(size),
                known(sample.remote_sizes.get(name).copied().map(bytes)),
            ]
        });
    Pane {
        title: "Topics",
        header: &["TOPIC", "PARTITIONS", "RECORDS/S", "LOCAL", "REMOTE"],
        rows: rows.collect(),
    }
}

/// Unknown lags first, and then the largest.
fn groups(sample: &Sample) -> Pane {
    let mut groups: Vec<_> = sample.groups.iter().collect();
    groups.sort_by_key(|it| Reverse(it.lag.unwrap_or(i64::MAX)));
    let rows = groups.iter().map(|it| {
        vec![
            it.name.clone(),
            it.state.clone(),
            known(it.lag),
            known(it.lag_seconds),
        ]
    });
    Pane {
        title: "Groups",
        header: &["GROUP", "STATE", "LAG", "LAG_S"],
        rows: rows.collect(),
    }
}

/// The busiest first.
fn clients(sample: Option<&ClientSample>) -> Pane {
    let seconds = sample.and_then(|it| it.interval).map(|it| it.as_secs_f64());
    let rate = |count: u64| seconds.map(|seconds| (count as f64 / seconds).ceil() as i64);
    let applications = sample.iter().flat_map(|it| &it.applications);
    let rows = applications.map(|it| {
        let throttled_percent = rate(it.throttled_ms / it.connections as u64).map(|ms| ms / 10);
        vec![
            known(it.name.client_id.as_ref()),
            known(
                it.name
                    .principal
                    .clone()
                    .map(|it| shorten(it, NAME_WIDTH_MAX)),
            ),
            it.connections.to_string(),
            known(rate(it.requests)),
            known(rate(it.received_bytes).map(bytes)),
            known(rate(it.sent_bytes).map(bytes)),
            known(throttled_percent.map(|it| format!("{}%", it.min(100)))),
            known(rate(it.errors)),
            known((it.errors > 0).then_some(Refusal(it.last_error))),
            known(
                it.name
                    .software
                    .clone()
                    .map(|it| shorten(it, NAME_WIDTH_MAX)),
            ),
        ]
    });
    Pane {
        title: "Clients",
        header: &[
            "CLIENT ID",
            "PRINCIPAL",
            "CONNS",
            "REQ/S",
            "IN/S",
            "OUT/S",
            "THROTTLED",
            "ERR/S",
            "ERROR",
            "SOFTWARE",
        ],
        rows: rows.collect(),
    }
}

fn known(value: Option<impl ToString>) -> String {
    value.map_or(UNKNOWN.to_owned(), |it| it.to_string())
}

fn ids(brokers: &[i32]) -> String {
    Vec::from_iter(brokers.iter().map(i32::to_string)).join(",")
}

fn bytes(count: i64) -> String {
    match count.max(1).ilog2() / 10 {
        0 => format!("{count}B"),
        power => {
            let unit = ['K', 'M', 'G', 'T', 'P', 'E'][power as usize - 1];
            format!("{:.1}{unit}", count as f64 / 1024_f64.powi(power as i32))
        }
    }
}
