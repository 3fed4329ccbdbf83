//! Copies a mirror's metadata, measures its lag and promotes its topics. It runs on the shard that would coordinate a group of the
//! mirror's name. It keeps nothing that its successor needs.

mod groups;
mod lag;
mod progress;
mod promotion;
mod round;
mod security;
mod topics;
mod verification;

use self::groups::GroupCopier;
pub(super) use self::lag::LagGauges;
use self::lag::{Lag, LagMeter};
use self::progress::Tracker;
use self::promotion::Promoter;
use self::round::Round;
use self::security::Findings;
use super::permissions::Ownership;
use super::protection::{self, Exposure};
use super::selection::Selection;
use super::source::Source;
use crate::coordination::ownership::{check_coordinator, home_of};
use crate::io::{Instant, Io};
use crate::shard::calls::internal_client;
use anyhow::{Context, Result};
use control_api::calls::ReportMirror;
use control_api::mirror::{MirrorChange, MirrorReport, MirrorState, StopReason};
use kafka_client::Client;
use prometheus::IntGauge;
use std::cell::Cell;
use std::rc::Rc;

const INTERVAL_MS: u64 = 5_000;
/// While a promotion waits. The source's end offsets must be the same in two rounds.
const DRAINING_INTERVAL_MS: u64 = 1_000;
/// Configs, ACLs and quotas change seldom, and there may be many.
const SETTINGS_INTERVAL_MS: u64 = 30_000;
const LINES_MAX: usize = 20;
const LINE_CHARS_MAX: usize = 600;

struct Coordinator<I: Io> {
    source: Rc<Source<I>>,
    client: Option<Client>,
    client_turn: usize,
    groups: GroupCopier,
    tracker: Tracker,
    promoter: Promoter,
    settings_due: Instant,
    /// From the last time that the settings were copied.
    settings: Findings,
    lag_meter: LagMeter,
    lag_bytes: Option<u64>,
    logged: Vec<String>,
    lag: Share,
    late_offsets: Share,
    problems: Share,
    stopped: [Share; StopReason::VALUES.len()],
}

/// One mirror's contribution to a gauge, which is subtracted on drop.
struct Share(IntGauge, i64);

impl Share {
    fn set(&mut self, value: u64) {
        let value = value.min(1 << 53) as i64;
        self.0.add(value - std::mem::replace(&mut self.1, value));
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// `imports` counts this shard's imports of offsets.
pub(super) async fn run<I: Io>(
    source: Rc<Source<I>>,
    imports: Rc<Cell<u64>>,
    gauges: Rc<LagGauges>,
) {
    let shard = &source.shard;
    if home_of(&source.name, shard.peers.count()) != shard.id {
        return;
    }
    let mut current: Option<(i32, Coordinator<I>)> = None;
    while !source.has_ended() {
        let seen = shard.metadata.changed.generation();
        let epoch = check_coordinator(&shard.image(), shard.broker, &source.name).ok();
        let Some(epoch) = epoch.filter(|_| shard.metadata.is_registered()) else {
            current = None;
            gauges.set(&source.name, None);
            shard.metadata.changed.changed_since(seen).await;
            continue;
        };
        current.take_if(|it| it.0 != epoch);
        let new = || {
            (
                epoch,
                Coordinator::new(&source, GroupCopier::new(epoch, imports.clone())),
            )
        };
        let coordinator = &mut current.get_or_insert_with(new).1;
        let mut report = MirrorReport::default();
        if let Err(error) = Box::pin(coordinator.run_round(&mut report)).await {
            report.problems.insert(0, format!("{error:#}"));
        }
        gauges.set(&source.name, Some(coordinator.measured_lag()));
        coordinator.publish(report).await;
        source.sleep(DRAINING_INTERVAL_MS).await;
        let deadline = shard.io.now().after_ms(INTERVAL_MS - DRAINING_INTERVAL_MS);
        shard
            .metadata
            .wait_until(deadline, || source.has_ended() || is_draining(&source))
            .await;
    }
    gauges.set(&source.name, None);
}

fn is_draining<I: Io>(source: &Source<I>) -> bool {
    source.shard.with_image(|image| {
        image
            .mirrors
            .topics_of(&source.name)
            .any(|(_, it)| matches!(it.state, MirrorState::Draining(_)))
    })
}

impl<I: Io> Coordinator<I> {
    fn new(source: &Rc<Source<I>>, groups: GroupCopier) -> Self {
        let (metrics, share) = (source.metrics(), |gauge: &IntGauge| Share(gauge.clone(), 0));
        Coordinator {
            source: source.clone(),
            client: None,
            client_turn: 0,
            groups,
            tracker: Tracker::default(),
            promoter: Promoter::default(),
            settings_due: Instant(0),
            settings: Findings::default(),
            lag_meter: LagMeter::new(source.shard.io.wall_clock_ms()),
            lag_bytes: None,
            logged: Vec::new(),
            lag: share(&metrics.lag),
            late_offsets: share(&metrics.late_offsets),
            problems: share(&metrics.problems),
            stopped: metrics.stopped.each_ref().map(share),
        }
    }

    /// After an error the next round has a new client.
    async fn run_round(&mut self, report: &mut MirrorReport) -> Result<()> {
        let source = self.source.clone();
        let selection = Selection::new(&source.definition.filter)?;
        let mut client = match self.client.take() {
            Some(client) => client,
            None => source.new_client(&mut self.client_turn).await?,
        };
        let metadata = source.metadata(&mut client, None).await?;
        let exposure = self.find_exposure(&mut client).await?;
        if let Exposure::Everything = exposure {
            // A new mirror has no source cluster yet, so `mirror create` removes it again.
            report.problems.extend(exposure.problem());
            return Ok(());
        }
        if source.with_record(|it| it.source_cluster_id.is_empty()) == Some(true) {
            source
                .change(MirrorChange::SetSourceCluster(
                    metadata.cluster_id.clone().unwrap_or_default(),
                ))
                .await?;
        }
        let is_paused = source.with_record(|it| it.is_paused).unwrap_or(true);
        let mut has_new_topics = false;
        if !is_paused
            && topics::add_missing(
                &source,
                &mut client,
                &metadata,
                &selection,
                &mut report.problems,
            )
            .await?
        {
            internal_client::refresh_metadata(&source.shard).await?;
            has_new_topics = true;
        }
        let lacks_topics = !report.problems.is_empty();
        if !is_paused {
            let may_lack_acls = has_new_topics || exposure.problem().is_some();
            if may_lack_acls {
                self.settings_due = Instant(0);
            }
            self.copy_settings(&mut client, &metadata, &selection).await;
            if may_lack_acls && protection::is_at_risk(&source) {
                internal_client::refresh_metadata(&source.shard).await?;
                report
                    .problems
                    .extend(self.find_exposure(&mut client).await?.problem());
            }
            report
                .problems
                .extend(self.settings.problems.iter().cloned());
        }
        let round = Round::measure(&source, &mut client, &metadata)
            .await
            .context("cannot measure the lag")?;
        let mut progress = self
            .tracker
            .update(&source, &round, &mut report.problems)
            .await;
        let io = &source.shard.io;
        self.lag_meter.note_round(&round);
        self.lag_bytes = self
            .lag_meter
            .bytes(&mut client, &metadata, &round, io.now())
            .await;
        progress.lag_seconds = Some(self.lag_meter.seconds(io.wall_clock_ms()));
        progress.lag_bytes = self.lag_bytes;
        report.progress = Some(progress);
        self.lag.set(round.lag(false));
        self.late_offsets.set(round.lag(true));
        if !is_paused {
            for topics in self
                .promoter
                .find_drained(&round, lacks_topics, &mut report.waiting)
            {
                // Clients would meet other permissions or limits than at the source.
                let is_blocked =
                    |it: &&round::Topic| self.settings.blocked_topics.contains(&it.name);
                if self.settings.blocks_all || topics.topics.iter().any(is_blocked) {
                    report
                        .waiting
                        .push("configs, ACLs or quotas could not be copied".to_owned());
                    continue;
                }
                promotion::promote(
                    &source,
                    &mut client,
                    &mut self.groups,
                    &selection,
                    &topics,
                    &mut report.waiting,
                )
                .await?;
            }
            let copies = Vec::from_iter(round.topics.iter().filter(|it| !it.record.is_promoted()));
            let outcome = self
                .groups
                .copy(&source, &mut client, &selection, &copies, false)
                .await?;
            report.problems.extend(outcome.problems);
        }
        self.client = Some(client);
        Ok(())
    }

    async fn find_exposure(&self, client: &mut Client) -> Result<Exposure> {
        let image = self.source.shard.image();
        let topics = image.mirrors.topics_of(&self.source.name);
        let copies = topics.filter(|(_, it)| !it.is_promoted());
        let names = copies.filter_map(|(id, _)| Some(image.topics.get(&id)?.name.as_str()));
        protection::find_exposure(&self.source, client, &Vec::from_iter(names)).await
    }

    async fn copy_settings(
        &mut self,
        client: &mut Client,
        metadata: &kafka_client::metadata::Metadata,
        selection: &Selection,
    ) {
        let source = &*self.source;
        let now = source.shard.io.now();
        if now < self.settings_due && self.settings.problems.is_empty() && !is_draining(source) {
            return;
        }
        self.settings_due = now.after_ms(SETTINGS_INTERVAL_MS);
        let mut findings = Findings::default();
        let configs = topics::follow_configs(
            source,
            client,
            metadata,
            &self.tracker.keeping_up,
            &mut findings.problems,
        )
        .await;
        let configs = configs.map(|failed| findings.blocked_topics = failed);
        let image = source.shard.image();
        let ownership = Ownership::new(&image, &source.name, selection);
        let acls = security::copy_acls(source, client, &image, &ownership, &mut findings).await;
        let acls = acls.context("cannot copy the ACLs");
        let quotas = security::copy_quotas(source, client, &image, &ownership, &mut findings).await;
        let quotas = quotas.context("cannot copy the quotas");
        for error in [configs, acls, quotas].into_iter().filter_map(Result::err) {
            findings.problems.push(format!("{error:#}"));
            findings.blocks_all = true;
        }
        shorten(&mut findings.notes);
        self.settings = findings;
    }

    fn measured_lag(&mut self) -> Lag {
        let shard = &self.source.shard;
        let image = shard.image();
        let topics = image.mirrors.topics_of(&self.source.name);
        let copies = topics.filter(|(_, it)| !it.is_promoted() && !it.is_deleted_at_source());
        self.lag_meter.retain(&copies.map(|(id, _)| id).collect());
        Lag {
            seconds: self.lag_meter.seconds(shard.io.wall_clock_ms()),
            bytes: self.lag_bytes.unwrap_or(0),
        }
    }

    async fn publish(&mut self, mut report: MirrorReport) {
        let (shard, name) = (&self.source.shard, &self.source.name);
        self.problems.set(report.problems.len() as u64);
        let image = shard.image();
        for (share, reason) in self.stopped.iter_mut().zip(StopReason::VALUES) {
            let stopped = image
                .mirrors
                .topics_of(name)
                .flat_map(|(_, it)| it.stopped.values());
            share.set(stopped.filter(|it| **it == reason).count() as u64);
        }
        shorten(&mut report.problems);
        shorten(&mut report.waiting);
        report.notes.clone_from(&self.settings.notes);
        for problem in report
            .problems
            .iter()
            .filter(|it| !self.logged.contains(it))
        {
            tracing::warn!(mirror = name, ?problem, "a mirror has a problem");
        }
        self.logged.clone_from(&report.problems);
        // The control link reports unreachable controllers, and the next round reports again.
        let _ = shard
            .peers
            .call_controller(ReportMirror {
                name: name.clone(),
                report,
            })
            .await;
    }
}

fn shorten(lines: &mut Vec<String>) {
    let omitted = lines.len().saturating_sub(LINES_MAX);
    lines.truncate(LINES_MAX);
    lines
        .iter_mut()
        .for_each(|line| *line = line.chars().take(LINE_CHARS_MAX).collect());
    if omitted > 0 {
        lines.push(format!("and {omitted} more"));
    }
}
