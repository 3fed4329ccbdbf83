//! What the leader of `meta` remembers for the balancer: the brokers' reports, and since when things have been as they are.
//!
//! None of it is stored. Every controller times the absence of brokers, so a new leader continues
//! those timers. It restarts the others, and waits for reports.

use super::destinations::Destinations;
use super::traffic::Traffic;
use config_tables::balancer::BalancerConfig;
use control_api::balancing::{BalancerStatus, BrokerState, REPORT_INTERVAL_MS, ShardReport};
use control_api::ids::{BrokerEpoch, BrokerId, TopicId};
use control_api::image::MetadataImage;
use control_api::message::ControlError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(super) const REPORT_AGE_MAX: Duration = Duration::from_millis(4 * REPORT_INTERVAL_MS);
/// How often a round is planned while the metadata stays the same, with and without work to do.
const BUSY_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_millis(REPORT_INTERVAL_MS);
const SHARDS_MAX: u32 = 4096;
/// Traffic is averaged over this many times `balancer.delay.ms`, and at least three reports.
const TRAFFIC_WINDOW_DELAYS: u32 = 5;

#[derive(Default)]
pub(crate) struct Monitor {
    term: u64,
    reports: BTreeMap<BrokerId, BTreeMap<u32, (Duration, Arc<ShardReport>)>>,
    brokers: BTreeMap<BrokerId, (Presence, Duration)>,
    /// When a broker last came, went or changed its state.
    changed_at: Duration,
    topics_seen_at: BTreeMap<TopicId, Duration>,
    /// The applied index and the time of the latest round.
    planned: Option<(u64, Duration)>,
    progress: Progress,
    status: Option<BalancerStatus>,
    traffic: Arc<Traffic>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Up(BrokerEpoch, BrokerState),
    Down(BrokerState),
}

/// What one round passes to the next.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    /// Once evening out has begun, it goes on to a narrower tolerance.
    pub(super) evens_replicas: bool,
    pub(super) evens_leaders: bool,
    pub(super) evens_bytes: bool,
    pub(super) evens_led_traffic: bool,
    /// Since when each running broker has had replicas on a failed or hung disk.
    pub(super) bad_disks: BTreeMap<BrokerId, Duration>,
    pub(super) is_busy: bool,
    pub(super) destinations: Destinations,
}

/// What a round knows beyond the metadata.
pub(crate) struct Observations {
    pub(super) now: Duration,
    /// The registered brokers, and others that have replicas.
    pub(super) brokers: BTreeMap<BrokerId, BrokerView>,
    pub(super) unchanged_for: Duration,
    pub(super) topic_ages: BTreeMap<TopicId, Duration>,
    pub(super) progress: Progress,
    pub(super) traffic: Arc<Traffic>,
}

pub(super) struct BrokerView {
    pub(super) is_up: bool,
    /// How long it has been up or down, in its present state.
    pub(super) duration: Duration,
    /// One for each shard, the newest last. Empty unless the broker is up and all are current.
    pub(super) reports: Vec<Arc<ShardReport>>,
}

impl Monitor {
    /// This controller leads `term`.
    pub(crate) fn lead(&mut self, term: u64, now: Duration) -> &mut Self {
        if self.term != term {
            let mut brokers = std::mem::take(&mut self.brokers);
            brokers.retain(|_, (presence, _)| matches!(presence, Presence::Down(..)));
            *self = Monitor {
                term,
                changed_at: now,
                brokers,
                ..Monitor::default()
            };
        }
        self
    }

    /// This controller does not lead.
    pub(crate) fn follow(&mut self, image: &MetadataImage, now: Duration) {
        self.time_brokers(image, &BTreeSet::new(), now);
    }

    pub(crate) fn record(
        &mut self,
        report: ShardReport,
        image: &MetadataImage,
        now: Duration,
    ) -> Result<(), ControlError> {
        let broker = image.brokers.get(&report.broker.id);
        if broker.ok_or(ControlError::UnknownBroker)?.epoch != report.broker.epoch {
            return Err(ControlError::StaleBrokerEpoch);
        }
        if report.shard >= report.shards || report.shards > SHARDS_MAX {
            let text = "the report names an invalid shard".to_owned();
            return Err(ControlError::InvalidRequest(text));
        }
        let delay = BalancerConfig::resolve(image.broker_configs.get(&None)).delay;
        let window = delay
            .saturating_mul(TRAFFIC_WINDOW_DELAYS)
            .max(3 * IDLE_INTERVAL);
        Arc::make_mut(&mut self.traffic).record(&report, image, now, window);
        let shards = self.reports.entry(report.broker.id).or_default();
        shards.retain(|_, (_, it)| (it.broker, it.shards) == (report.broker, report.shards));
        shards.insert(report.shard, (now, Arc::new(report)));
        Ok(())
    }

    pub(crate) fn is_due(&self, applied_index: u64, now: Duration) -> bool {
        let interval = match self.progress.is_busy {
            true => BUSY_INTERVAL,
            false => IDLE_INTERVAL,
        };
        (self.planned).is_none_or(|(index, at)| index != applied_index || now >= at + interval)
    }

    /// Advances the timers. `holders` are the brokers that have replicas.
    pub(crate) fn observe(
        &mut self,
        image: &MetadataImage,
        holders: &BTreeSet<BrokerId>,
        now: Duration,
    ) -> Observations {
        self.reports.retain(|id, _| image.brokers.contains_key(id));
        self.time_brokers(image, holders, now);
        if self
            .topics_seen_at
            .keys()
            .any(|id| !image.topics.contains_key(id))
        {
            Arc::make_mut(&mut self.traffic).forget_deleted(image);
        }
        let seen_at = |id: &TopicId| (*id, self.topics_seen_at.get(id).copied().unwrap_or(now));
        self.topics_seen_at = image.topics.keys().map(seen_at).collect();
        let age = |(id, at): (&TopicId, &Duration)| (*id, now.saturating_sub(*at));
        let view = |(&id, &(presence, since)): (&BrokerId, &(Presence, Duration))| {
            let view = BrokerView {
                is_up: matches!(presence, Presence::Up(..)),
                duration: now.saturating_sub(since),
                reports: self.current_reports(id, presence, now).unwrap_or_default(),
            };
            (id, view)
        };
        Observations {
            now,
            brokers: self.brokers.iter().map(view).collect(),
            unchanged_for: now.saturating_sub(self.changed_at),
            topic_ages: self.topics_seen_at.iter().map(age).collect(),
            progress: self.progress.clone(),
            traffic: Arc::clone(&self.traffic),
        }
    }

    fn time_brokers(&mut self, image: &MetadataImage, holders: &BTreeSet<BrokerId>, now: Duration) {
        let before = std::mem::take(&mut self.brokers);
        for &id in image.brokers.keys().chain(holders) {
            let state = BrokerState::of(image, id);
            let presence = match image.brokers.get(&id) {
                Some(it) if !it.fenced && !it.shutting_down => Presence::Up(it.epoch, state),
                _ => Presence::Down(state),
            };
            let unchanged = before.get(&id).filter(|(known, _)| *known == presence);
            if unchanged.is_none() {
                self.changed_at = now;
            }
            (self.brokers).insert(id, unchanged.copied().unwrap_or((presence, now)));
        }
    }

    fn current_reports(
        &self,
        id: BrokerId,
        presence: Presence,
        now: Duration,
    ) -> Option<Vec<Arc<ShardReport>>> {
        let mut shards: Vec<_> = self.reports.get(&id)?.values().collect();
        let is_current = |(at, report): &&(Duration, Arc<ShardReport>)| {
            matches!(presence, Presence::Up(epoch, _) if epoch == report.broker.epoch)
                && report.shards as usize == shards.len()
                && now.saturating_sub(*at) <= REPORT_AGE_MAX
        };
        shards.iter().all(is_current).then_some(())?;
        shards.sort_by_key(|(at, _)| *at);
        Some(shards.iter().map(|(_, it)| Arc::clone(it)).collect())
    }

    pub(crate) fn finish_round(
        &mut self,
        planned: (u64, Duration),
        progress: Progress,
        status: BalancerStatus,
    ) {
        (self.planned, self.progress, self.status) = (Some(planned), progress, Some(status));
    }

    /// `None` until the first round of this term has been planned.
    pub(crate) fn status(&self) -> Option<&BalancerStatus> {
        self.status.as_ref()
    }
}
