//! What a controller counts, and the Prometheus text of it.
//!
//! Counters are kept as things happen; everything that can be read off the node is read when it is asked for.

pub(crate) mod budget;
pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod group_ages;
mod group_lag;
pub(crate) mod groups;
mod kraft;
pub(crate) mod state;
pub(crate) mod topics;
mod transactions;

use self::kraft::KraftMetrics;
use self::transactions::TransactionMetrics;
use crate::group::{Group, Times, follower_lag};
use crate::handlers::metrics::HandlerMetrics;
use crate::meta::{Elections, MetaState};
use crate::offsets::OffsetsState;
use crate::raft::group_name;
use crate::raft::machine::Machine;
use crate::raft::member::node_of;
use crate::rules::Rules;
use control_api::image::{MetadataImage, PartitionRecord};
use openraft::ServerState;
use process_support::process::ProcessCollector;
use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, TextEncoder};
use std::time::Duration;

pub struct Metrics {
    registry: Registry,
    handlers: HandlerMetrics,
    pub connections: IntGauge,
    /// By result.
    pub handshakes: IntCounterVec,
    pub offsets_expired: IntCounter,
    /// By what the new leader was before.
    elections: IntCounterVec,
    raft: RaftGauges,
    cluster: ClusterGauges,
    kraft: KraftMetrics,
    transactions: TransactionMetrics,
}

/// The handlers' counters are public fields of this type in earlier releases.
impl std::ops::Deref for Metrics {
    type Target = HandlerMetrics;

    fn deref(&self) -> &HandlerMetrics {
        &self.handlers
    }
}

/// Each by group; the lag by follower too.
struct RaftGauges {
    leader: IntGaugeVec,
    majority: IntGaugeVec,
    leader_known: IntGaugeVec,
    term: IntGaugeVec,
    last_log: IntGaugeVec,
    applied: IntGaugeVec,
    snapshot: IntGaugeVec,
    purged: IntGaugeVec,
    snapshot_failures: IntCounterVec,
    voters: IntGaugeVec,
    learners: IntGaugeVec,
    follower_lag: IntGaugeVec,
}

struct ClusterGauges {
    sessions: IntGauge,
    live_brokers: IntGauge,
    fenced_brokers: IntGauge,
    topics: IntGauge,
    partitions: IntGauge,
    offline_partitions: IntGauge,
    data_loss_partitions: IntGauge,
    offset_groups: IntGauge,
    offsets: IntGauge,
    offset_groups_max: IntGauge,
    offsets_max: IntGauge,
    kafka: KafkaGauges,
}

/// The names that dashboards of Kafka's controller ask for.
struct KafkaGauges {
    /// Counts of the whole cluster. Only the active controller exports them, so that sums are right.
    active_only: Registry,
    active_controllers: IntGauge,
    active_brokers: IntGauge,
    fenced_brokers: IntGauge,
    topics: IntGauge,
    partitions: IntGauge,
    offline_partitions: IntGauge,
    not_preferred: IntGauge,
    unclean_elections: IntCounter,
}

impl KafkaGauges {
    fn new(registry: &Registry) -> prometheus::Result<Self> {
        let active_only = Registry::new();
        let gauge_in = |registry: &Registry, name: &str, help: &str| {
            let name = format!("kafka_controller_kafkacontroller_{name}");
            let gauge = IntGauge::new(name, help)?;
            registry.register(Box::new(gauge.clone()))?;
            prometheus::Result::Ok(gauge)
        };
        let gauge = |name: &str, help: &str| gauge_in(&active_only, name, help);
        let unclean_elections = IntCounter::new(
            "kafka_controller_controllerstats_uncleanleaderelections_total",
            "Unclean leader elections made by this controller. The new leader may lack acknowledged records.",
        )?;
        registry.register(Box::new(unclean_elections.clone()))?;
        Ok(KafkaGauges {
            unclean_elections,
            active_controllers: gauge_in(
                registry,
                "activecontrollercount",
                "1 on the active controller, which leads the meta Raft group; 0 on the others.",
            )?,
            active_brokers: gauge(
                "activebrokercount",
                "Brokers that are not fenced. Only on the active controller.",
            )?,
            fenced_brokers: gauge(
                "fencedbrokercount",
                "Registered brokers that are fenced. Only on the active controller.",
            )?,
            topics: gauge(
                "globaltopiccount",
                "Topics in the cluster. Only on the active controller.",
            )?,
            partitions: gauge(
                "globalpartitioncount",
                "Partitions in the cluster. Only on the active controller.",
            )?,
            offline_partitions: gauge(
                "offlinepartitionscount",
                "Partitions without a leader. Only on the active controller.",
            )?,
            not_preferred: gauge(
                "preferredreplicaimbalancecount",
                "Partitions whose leader is not their preferred replica. Only on the active controller.",
            )?,
            active_only,
        })
    }

    fn read(&self, image: &MetadataImage, leads: bool) {
        let set = |gauge: &IntGauge, count: usize| gauge.set(count as i64);
        let live = image.live_brokers().count();
        let partitions = || image.topics.values().flat_map(|topic| &topic.partitions);
        let count = |which: fn(&PartitionRecord) -> bool| {
            partitions().filter(|partition| which(partition)).count()
        };
        set(&self.active_controllers, leads.into());
        set(&self.active_brokers, live);
        set(&self.fenced_brokers, image.brokers.len() - live);
        set(&self.topics, image.topics.len());
        set(&self.partitions, partitions().count());
        set(&self.offline_partitions, count(|one| one.leader.is_none()));
        set(
            &self.not_preferred,
            count(|one| one.leader.as_ref() != one.replicas.first()),
        );
    }
}

impl Metrics {
    pub(crate) fn new(groups: [&Times; 2], handlers: &HandlerMetrics) -> prometheus::Result<Self> {
        let registry = Registry::new();
        handlers.register(&registry)?;
        for times in groups {
            registry.register(Box::new(times.proposal.clone()))?;
            registry.register(Box::new(times.flush.clone()))?;
        }
        registry.register(Box::new(ProcessCollector::new(env!("CARGO_PKG_VERSION"))?))?;
        let by_group = |name: &str, help: &str| {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["group"])?;
            registry.register(Box::new(gauge.clone()))?;
            prometheus::Result::Ok(gauge)
        };
        let by_group_counter = |name: &str, help: &str| {
            let counter = IntCounterVec::new(Opts::new(name, help), &["group"])?;
            registry.register(Box::new(counter.clone()))?;
            prometheus::Result::Ok(counter)
        };
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(name, help)?;
            registry.register(Box::new(gauge.clone()))?;
            prometheus::Result::Ok(gauge)
        };
        let follower_lag = IntGaugeVec::new(
            Opts::new(
                "millrace_raft_follower_lag_entries",
                "Log entries that a follower has not yet stored. Only on the group's leader.",
            ),
            &["group", "follower"],
        )?;
        registry.register(Box::new(follower_lag.clone()))?;
        let offsets_expired = IntCounter::new(
            "millrace_controller_offsets_expired_total",
            "Committed offsets that this controller removed because they expired.",
        )?;
        registry.register(Box::new(offsets_expired.clone()))?;
        let elections = IntCounterVec::new(
            Opts::new(
                "millrace_controller_elections_total",
                "Partition leader elections made by this controller, by the state of the new leader: in_sync, eligible (it has all committed records) or unclean.",
            ),
            &["replica"],
        )?;
        registry.register(Box::new(elections.clone()))?;
        let handshakes = IntCounterVec::new(
            Opts::new(
                "millrace_controller_handshakes_total",
                "Authentication attempts on the control port, by result: accepted or refused.",
            ),
            &["result"],
        )?;
        registry.register(Box::new(handshakes.clone()))?;
        for result in ["accepted", "refused"] {
            handshakes.with_label_values(&[result]);
        }
        Ok(Metrics {
            handlers: handlers.clone(),
            handshakes,
            connections: gauge(
                "millrace_controller_connections",
                "Open connections on the control port.",
            )?,
            offsets_expired,
            elections,
            raft: RaftGauges {
                leader: by_group(
                    "millrace_raft_leader",
                    "1 if this controller leads the Raft group.",
                )?,
                majority: by_group(
                    "millrace_raft_leader_with_majority",
                    "1 if this controller leads the Raft group and a majority responded within the last second.",
                )?,
                leader_known: by_group(
                    "millrace_raft_leader_known",
                    "1 if this controller knows the leader of the Raft group.",
                )?,
                term: by_group("millrace_raft_term", "Current Raft term.")?,
                last_log: by_group(
                    "millrace_raft_last_log_index",
                    "Index of the last log entry.",
                )?,
                applied: by_group(
                    "millrace_raft_applied_index",
                    "Index of the last applied log entry.",
                )?,
                snapshot: by_group(
                    "millrace_raft_snapshot_index",
                    "Last log index that the newest snapshot covers.",
                )?,
                purged: by_group(
                    "millrace_raft_purged_index",
                    "Index up to which the log has been deleted.",
                )?,
                snapshot_failures: by_group_counter(
                    "millrace_raft_snapshot_failures_total",
                    "Failed attempts to write, read or install a snapshot. They are retried.",
                )?,
                voters: by_group("millrace_raft_voters", "Voting members of the Raft group.")?,
                learners: by_group(
                    "millrace_raft_learners",
                    "Members that replicate the log without voting while they join the quorum.",
                )?,
                follower_lag,
            },
            cluster: ClusterGauges {
                sessions: gauge(
                    "millrace_controller_broker_sessions",
                    "Brokers with a live session; 0 except on the active controller.",
                )?,
                live_brokers: gauge(
                    "millrace_controller_live_brokers",
                    "Brokers that are not fenced, in this controller's metadata.",
                )?,
                fenced_brokers: gauge(
                    "millrace_controller_fenced_brokers",
                    "Registered brokers that are fenced, in this controller's metadata.",
                )?,
                topics: gauge(
                    "millrace_controller_topics",
                    "Topics in this controller's metadata.",
                )?,
                partitions: gauge(
                    "millrace_controller_partitions",
                    "Partitions in this controller's metadata.",
                )?,
                offline_partitions: gauge(
                    "millrace_controller_offline_partitions",
                    "Partitions without a leader, in this controller's metadata.",
                )?,
                data_loss_partitions: gauge(
                    "millrace_controller_data_loss_partitions",
                    "Partitions that may have lost records, until an operator acknowledges it.",
                )?,
                offset_groups: gauge(
                    "millrace_controller_offset_groups",
                    "Consumer groups with committed offsets.",
                )?,
                offsets: gauge(
                    "millrace_controller_committed_offsets",
                    "Committed offsets that are stored, one for each group and partition.",
                )?,
                offset_groups_max: gauge(
                    "millrace_controller_offset_groups_max",
                    "Limit on consumer groups with committed offsets. Commits of further groups are rejected.",
                )?,
                offsets_max: gauge(
                    "millrace_controller_committed_offsets_max",
                    "Limit on stored offsets. Commits for further partitions are rejected.",
                )?,
                kafka: KafkaGauges::new(&registry)?,
            },
            kraft: KraftMetrics::default(),
            transactions: TransactionMetrics::new(&registry)?,
            registry,
        })
    }

    fn read_elections(&self, counted: Elections) {
        let Elections {
            in_sync,
            eligible,
            unclean,
        } = counted;
        for (replica, count) in [
            ("in_sync", in_sync),
            ("eligible", eligible),
            ("unclean", unclean),
        ] {
            let counter = self.elections.with_label_values(&[replica]);
            counter.inc_by(count.saturating_sub(counter.get()));
        }
        let unclean_elections = &self.cluster.kafka.unclean_elections;
        unclean_elections.inc_by(unclean.saturating_sub(unclean_elections.get()));
    }

    /// The text that Prometheus reads.
    ///
    /// `brokers_live`: how many brokers have a session with the leader of `meta`.
    pub fn render(
        &self,
        (meta, offsets): (&Group<MetaState>, &Group<OffsetsState>),
        brokers_live: usize,
        now: Duration,
    ) -> prometheus::Result<String> {
        self.raft.read(meta);
        self.raft.read(offsets);
        self.cluster.read(meta, offsets, brokers_live);
        let read = |state: &OffsetsState| (state.transaction_store(), state.feature_level());
        let (store, level) = offsets.shared.read(read);
        self.transactions.read(&store.summary(), Rules::of(level));
        self.read_elections(meta.shared.elections());
        let mut families = self.registry.gather();
        if self.cluster.kafka.active_controllers.get() == 1 {
            families.extend(self.cluster.kafka.active_only.gather());
        }
        let mut page = TextEncoder::new().encode_to_string(&families)?;
        self.kraft.render(&mut page, meta, now);
        Ok(page)
    }
}

impl RaftGauges {
    fn read<M: Machine>(&self, group: &Group<M>) {
        let metrics = group.metrics();
        let name = group_name(group.id);
        let set = |gauge: &IntGaugeVec, value: u64| {
            gauge
                .with_label_values(&[name])
                .set(i64::try_from(value).unwrap_or(i64::MAX));
        };
        set(&self.leader, (metrics.state == ServerState::Leader).into());
        set(&self.majority, group.leads_majority().into());
        set(&self.leader_known, metrics.current_leader.is_some().into());
        set(&self.term, metrics.current_term);
        set(&self.last_log, metrics.last_log_index.unwrap_or(0));
        set(
            &self.applied,
            metrics.last_applied.as_ref().map_or(0, |id| id.index),
        );
        set(
            &self.snapshot,
            metrics.snapshot.as_ref().map_or(0, |id| id.index),
        );
        set(
            &self.purged,
            metrics.purged.as_ref().map_or(0, |id| id.index),
        );
        let failures = self.snapshot_failures.with_label_values(&[name]);
        failures.inc_by(
            group
                .shared
                .snapshot_failures()
                .saturating_sub(failures.get()),
        );
        let membership = metrics.membership_config.membership();
        let voters = membership.voter_ids().count();
        set(&self.voters, voters as u64);
        set(&self.learners, membership.learner_ids().count() as u64);
        let lag = follower_lag(&metrics);
        for member in metrics.membership_config.voter_ids() {
            let node = node_of(member);
            let follower = node.to_string();
            match lag.iter().find(|(id, _)| *id == node) {
                Some((_, entries)) => {
                    let gauge = self.follower_lag.with_label_values(&[name, &follower]);
                    gauge.set(i64::try_from(*entries).unwrap_or(i64::MAX));
                }
                // A value from a time as leader would only mislead.
                None => drop(self.follower_lag.remove_label_values(&[name, &follower])),
            }
        }
    }
}

impl ClusterGauges {
    fn read(&self, meta: &Group<MetaState>, offsets: &Group<OffsetsState>, brokers_live: usize) {
        let set = |gauge: &IntGauge, count: usize| gauge.set(count as i64);
        let leads = meta.led_term().is_some();
        set(&self.sessions, if leads { brokers_live } else { 0 });
        let image = meta.shared.read(|state| state.image().clone());
        self.kafka.read(&image, leads);
        set(
            &self.data_loss_partitions,
            meta.shared.read(MetaState::loss_count),
        );
        let live = image.live_brokers().count();
        set(&self.live_brokers, live);
        set(&self.fenced_brokers, image.brokers.len() - live);
        set(&self.topics, image.topics.len());
        let partitions = || image.topics.values().flat_map(|topic| &topic.partitions);
        set(&self.partitions, partitions().count());
        set(
            &self.offline_partitions,
            partitions().filter(|one| one.leader.is_none()).count(),
        );
        offsets.shared.read(|state| {
            let rules = Rules::of(state.feature_level());
            set(&self.offset_groups, state.group_count());
            set(&self.offsets, state.offset_count());
            set(&self.offset_groups_max, rules.groups_max);
            set(&self.offsets_max, rules.offsets_max);
        });
    }
}
