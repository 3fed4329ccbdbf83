//! Restores topics and clusters to earlier cuts. Each result must equal the restore that was made
//! and checked while that cut was the newest one.

use std::collections::{BTreeMap, BTreeSet};

use config_tables::backup::HISTORY_MS;
use control_api::backup::{BackupChange, EarlierTopic, REPLACEMENT_PREFIX, replacement_name};
use control_api::calls::{ChangeBackup, DescribeStorage, FetchOffsets};
use control_api::ids::TopicId;
use control_api::message::{ConfigResource, NewTopic, OffsetSelection};
use control_api::share::PartitionId;
use control_api::storage_health::LossCause;
use dataplane::io::Io;

use super::Cluster;
use super::by_id::Place;
use super::checks::restored::{Restore, RestoredLog};
use super::committed::{self, Committed, call};
use super::coverage::Effect;
use super::transactional::calls::GROUP;
use super::undeletion;
use super::workload::Work;

pub const DAY_MS: u64 = 86_400_000;
const LENGTHS_MS: [u64; 5] = [0, 4_000, 15_000, DAY_MS, DAY_MS];
const LOADS_MAX: usize = 2;
const LOADS_ONE_IN: u64 = 5;

pub(super) struct History {
    /// Whether no cut can expire.
    is_lasting: bool,
    cuts: Vec<Cut>,
    loads: Vec<Load>,
    /// The partitions that have had a data loss, whether or not it was acknowledged since.
    losses: BTreeMap<PartitionId, LossCause>,
}

struct Cut {
    snapshot: u64,
    end_ms: i64,
    logs: BTreeMap<Place, Committed>,
    /// The committed offsets of the consume-transform-produce loop.
    offsets: BTreeMap<PartitionId, i64>,
}

struct Load {
    cut: usize,
    source: TopicId,
    topic: TopicId,
    /// Whether it is hidden until it gets its name, and has the groups' offsets.
    is_replacement: bool,
}

pub fn set_length(cluster: &Cluster, ms: u64) {
    let configs = [(HISTORY_MS, &*ms.to_string())];
    cluster.set_configs(ConfigResource::Broker(None), &configs);
}

/// As `topic restore` does, with a time or for lost copies. It does not wait, and returns
/// the partition of the new topic that gets this one. `None` if the controllers refuse.
pub fn begin_load(
    cluster: &Cluster,
    source: &Place,
    name: &str,
    at_ms: Option<i64>,
) -> Option<Place> {
    let image = cluster.control.borrow().image().clone();
    let deleted = image
        .deleted_topics
        .retained(source.id)
        .map(|it| &it.record);
    let partitions = &image.topics.get(&source.id).or(deleted)?.partitions;
    let topic = NewTopic {
        name: name.to_owned(),
        id: TopicId::random(|| cluster.clients.random_u64()),
        partitions: partitions.len() as i32,
        replication_factor: partitions.iter().map(|it| it.replicas.len()).min()? as i16,
        assignment: Vec::new(),
        configs: [("retention.ms".to_owned(), "-1".to_owned())].into(),
    };
    let place = Place {
        id: topic.id,
        topic: name.into(),
        partition: source.partition,
    };
    let load = BackupChange::BeginLoad {
        topic,
        source: source.id,
        partitions: None,
        at_ms,
    };
    call(cluster, ChangeBackup(load)).map(|()| place)
}

impl History {
    pub(super) fn start(cluster: &Cluster, has_right_clocks: bool) -> History {
        let length_ms = cluster.pick(LENGTHS_MS.into()).unwrap();
        set_length(cluster, length_ms);
        History {
            is_lasting: length_ms == DAY_MS && has_right_clocks,
            cuts: Vec::new(),
            loads: Vec::new(),
            losses: BTreeMap::new(),
        }
    }

    pub(super) fn note(&mut self, restore: Restore) {
        let Some((snapshot, end_ms)) = restore.snapshot.point() else {
            return;
        };
        let groups = restore.snapshot.offsets.iter().flat_map(|it| &it.offsets.0);
        let offsets = groups.filter(|it| it.0 == GROUP).flat_map(|it| &it.1);
        let offsets = offsets.map(|it| ((it.topic, it.partition), it.offset));
        // A topic that is being loaded is restored from its plan, which is no part of the cut.
        let loads = &restore.snapshot.image.backup.loads;
        let logs = restore.logs.into_iter();
        let logs = logs.filter(|(place, _)| !loads.contains_key(&place.id));
        self.cuts.push(Cut {
            snapshot,
            end_ms,
            offsets: offsets.collect(),
            logs: logs.map(|(place, log)| (place, log.committed)).collect(),
        });
    }

    /// Now and then begins to restore a topic, amid whatever is going wrong.
    pub(super) fn step(&mut self, cluster: &Cluster) {
        self.note_losses(cluster);
        if self.loads.len() == LOADS_MAX || cluster.draw(LOADS_ONE_IN) > 0 {
            return;
        }
        let Some(index) = cluster.pick((0..self.cuts.len()).collect()) else {
            return;
        };
        let cut = &self.cuts[index];
        let Some(source) = cluster.pick(cut.logs.keys().collect()) else {
            return;
        };
        let mut name = format!("restored-{}", self.loads.len());
        let is_replacement = cluster.draw(2) == 0;
        if is_replacement {
            name = replacement_name(&name);
        }
        let begun = begin_load(cluster, source, &name, Some(cut.end_ms));
        self.loads.extend(begun.map(|place| Load {
            cut: index,
            source: source.id,
            topic: place.id,
            is_replacement,
        }));
    }

    fn note_losses(&mut self, cluster: &Cluster) {
        let losses = call(cluster, DescribeStorage).map_or_else(Vec::new, |it| it.losses);
        for (topic, number, loss) in losses {
            self.losses.insert((topic, number), loss.cause);
        }
    }

    /// The time of an earlier cut, for the restore of a cluster.
    pub(super) fn pick_time(&self, cluster: &Cluster) -> Option<i64> {
        cluster.pick(self.cuts.iter().map(|it| it.end_ms).collect())
    }

    /// `logs` are those of a cluster that was restored from the snapshot with this number.
    pub(super) fn check_cluster(&self, snapshot: u64, logs: &BTreeMap<Place, RestoredLog>) {
        let cut = self.cuts.iter().find(|it| it.snapshot == snapshot);
        for (place, expected) in cut.into_iter().flat_map(|it| &it.logs) {
            if let Some(log) = logs.get(place) {
                compare(place, &log.committed, expected);
            }
        }
    }

    /// The cluster is healthy, and its loads have ended.
    pub(super) fn finish(&mut self, cluster: &mut Cluster, work: &Work) {
        self.note_losses(cluster);
        let image = cluster.control.borrow().image().clone();
        for load in &self.loads {
            let cut = &self.cuts[load.cut];
            let plan = image.backup.loads[&load.topic].plan.as_ref().unwrap();
            let earlier = plan.earlier.as_ref().unwrap();
            let has_source = image.is_live_or_retained(load.source);
            let record = image.topics.get(&load.topic);
            let name = record.and_then(|it| it.name.strip_prefix(REPLACEMENT_PREFIX));
            if let Some(name) = name.filter(|_| has_source) {
                work.undeleted.borrow_mut().insert(load.topic);
                undeletion::assign_amid_kills(cluster, load.topic, name);
                cluster.coverage.count(Effect::TopicReplaced);
            } else if name.is_some() {
                let cancellation = BackupChange::CancelReplacement(load.topic);
                call(cluster, ChangeBackup(cancellation)).unwrap();
            }
            if has_source && self.has_cut(earlier, cut) {
                self.check_topic(cluster, load, cut);
            }
        }
    }

    fn has_cut(&self, earlier: &EarlierTopic, cut: &Cut) -> bool {
        // A later cut may end at an earlier time, once the bounds of the clock have narrowed.
        assert!(
            earlier.snapshot >= cut.snapshot || !self.is_lasting,
            "snapshot {} was restored in the place of {}",
            earlier.snapshot,
            cut.snapshot
        );
        earlier.snapshot == cut.snapshot
    }

    fn check_topic(&self, cluster: &Cluster, load: &Load, cut: &Cut) {
        let request = FetchOffsets {
            group: GROUP.to_owned(),
            which: OffsetSelection::All,
        };
        let offsets = call(cluster, request).unwrap();
        let offsets =
            BTreeSet::from_iter(offsets.iter().map(|it| (it.topic, it.partition, it.offset)));
        for place in cluster.places().iter().filter(|it| it.id == load.topic) {
            let number = place.partition as u32;
            let loss = self.losses.get(&(load.topic, number));
            assert_ne!(loss, Some(&LossCause::IncompleteBackup), "{place}");
            let mut logs = cut.logs.iter();
            let source =
                logs.find(|(it, _)| (it.id, it.partition) == (load.source, place.partition));
            let Some((_, expected)) = source.filter(|_| loss.is_none()) else {
                continue;
            };
            compare(place, &committed::read(cluster, place), expected);
            if let Some(offset) = cut.offsets.get(&(load.source, number)) {
                let restored = (load.topic, number, *offset);
                let has_it = offsets.contains(&restored);
                assert_eq!(has_it, load.is_replacement, "{restored:?}: {offsets:?}");
            }
            cluster.coverage.count(Effect::PartitionRestoredToTime);
        }
    }
}

fn compare(place: &Place, found: &Committed, expected: &Committed) {
    assert_eq!(
        found.start..found.end,
        expected.start..expected.end,
        "the offsets of {place} differ from those of its cut"
    );
    assert!(
        found.records == expected.records,
        "the records of {place} differ from those of its cut"
    );
}
