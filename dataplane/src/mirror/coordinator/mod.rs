//! Copies a mirror's metadata, measures its lag and promotes its topics. It runs on the shard that would coordinate a group of the
//! mirror's name. It keeps nothing that its successor needs.

mod groups;
mod progress;
mod promotion;
mod round;
mod security;
mod topics;

use self::groups::GroupCopier;
use self::progress::Tracker;
use self::promotion::Promoter;
use self::round::Round;
use super::selection::Selection;
use super::source::Source;
use crate::coordination::ownership::{check_coordinator, home_of};
use crate::io::{Instant, Io};
use crate::shard::internal_client;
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
    settings_problems: Vec<String>,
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
pub(super) async fn run<I: Io>(source: Rc<Source<I>>, imports: Rc<Cell<u64>>) {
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
        coordinator.publish(report).await;
        source.sleep(DRAINING_INTERVAL_MS).await;
        let deadline = shard.io.now().after_ms(INTERVAL_MS - DRAINING_INTERVAL_MS);
        shard
            .metadata
            .wait_until(deadline, || source.has_ended() || is_draining(&source))
            .await;
    }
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
            settings_problems: Vec::new(),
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
        if source.with_record(|it| it.source_cluster_id.is_empty()) == Some(true) {
            source
                .change(MirrorChange::SetSourceCluster(
                    metadata.cluster_id.clone().unwrap_or_default(),
                ))
                .await?;
        }
        let is_paused = source.with_record(|it| it.is_paused).unwrap_or(true);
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
        }
        let lacks_topics = !report.problems.is_empty();
        if !is_paused {
            self.copy_settings(&mut client, &metadata).await;
            report
                .problems
                .extend(self.settings_problems.iter().cloned());
        }
        let round = Round::measure(&source, &mut client, &metadata)
            .await
            .context("cannot measure the lag")?;
        report.progress = Some(
            self.tracker
                .update(&source, &round, &mut report.problems)
                .await,
        );
        self.lag.set(round.lag(false));
        self.late_offsets.set(round.lag(true));
        if !is_paused {
            for topics in self
                .promoter
                .find_drained(&round, lacks_topics, &mut report.waiting)
            {
                // Clients would meet other permissions or limits than at the source.
                if !self.settings_problems.is_empty() {
                    report
                        .waiting
                        .push("configs, ACLs or quotas could not be copied".to_owned());
                    break;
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

    async fn copy_settings(
        &mut self,
        client: &mut Client,
        metadata: &kafka_client::metadata::Metadata,
    ) {
        let (source, problems) = (&*self.source, &mut self.settings_problems);
        let now = source.shard.io.now();
        if now < self.settings_due && problems.is_empty() && !is_draining(source) {
            return;
        }
        self.settings_due = now.after_ms(SETTINGS_INTERVAL_MS);
        problems.clear();
        let configs = topics::follow_configs(source, client, metadata, problems).await;
        let acls = security::copy_acls(source, client)
            .await
            .context("cannot copy the ACLs");
        let quotas = security::copy_quotas(source, client)
            .await
            .context("cannot copy the quotas");
        problems.extend(
            [configs, acls, quotas]
                .into_iter()
                .filter_map(Result::err)
                .map(|error| format!("{error:#}")),
        );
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
