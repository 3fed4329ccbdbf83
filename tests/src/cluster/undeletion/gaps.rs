//! A restore to any time is refused, or has every record that was acknowledged well before it.

use std::collections::{BTreeMap, VecDeque};

use control_api::ids::TopicId;
use dataplane::io::Io;

use crate::cluster::by_id::Place;
use crate::cluster::checks::backup_objects::read_verified;
use crate::cluster::history::begin_load;
use crate::cluster::workload::Work;
use crate::cluster::{Cluster, backup};

/// Two intervals of a second, the margin of a late round, and the time that a cut may take.
const LATENESS_MS_MAX: i64 = 7_000;

/// What was acknowledged when.
#[derive(Default)]
pub(super) struct Timeline(VecDeque<(i64, BTreeMap<Place, i64>)>);

impl Timeline {
    pub(super) fn note(&mut self, cluster: &Cluster, work: &Work) {
        let places = work.records.places().into_iter();
        let ends = places.map(|place| (work.records.end(&place), place));
        let ends = ends.map(|(end, place)| (place, end)).collect();
        self.0.push_back((cluster.clients.wall_clock_ms(), ends));
    }

    pub(super) fn start_ms(&self) -> i64 {
        self.0[0].0
    }

    /// The log ends that a restore to this time must reach.
    fn required(&self, at_ms: i64) -> impl Iterator<Item = (&Place, &i64)> {
        let noted = self
            .0
            .iter()
            .rfind(|(ms, _)| *ms <= at_ms - LATENESS_MS_MAX);
        noted.into_iter().flat_map(|(_, ends)| ends)
    }

    /// As `restore --from-bucket --at` does. Returns whether the time is in a gap.
    pub(super) fn check_cluster(&self, cluster: &Cluster, at_ms: i64, purged: &[TopicId]) -> bool {
        let objects = cluster.bucket.as_ref().unwrap().objects.borrow().clone();
        let snapshot = match read_verified(&objects, at_ms) {
            Ok(snapshot) => snapshot,
            Err(gap) => {
                assert!(gap.before_ms < at_ms && gap.after_ms.is_none_or(|it| at_ms < it));
                for nearest_ms in gap.after_ms.into_iter().chain([gap.before_ms]) {
                    assert!(!self.check_cluster(cluster, nearest_ms, purged));
                }
                return true;
            }
        };
        assert!(
            snapshot.missing_objects.is_empty(),
            "the history lacks objects at {at_ms}: {:?} {:?}",
            snapshot.missing_objects,
            snapshot.corrupt_objects
        );
        let image = &snapshot.image;
        assert!(
            purged
                .iter()
                .all(|it| image.is_purged(*it) && !image.is_live_or_retained(*it))
        );
        let ends = snapshot.backup_ends();
        let incomplete = snapshot.incomplete_partitions();
        for (place, end) in self.required(at_ms) {
            let key = (place.id, place.partition as u32);
            assert!(
                purged.contains(&place.id)
                    || incomplete.contains(&key)
                    || ends.get(&key) >= Some(end),
                "the cluster's restore to {at_ms} silently lacks records of {place} before {end}"
            );
        }
        false
    }

    /// As `topic restore` does.
    pub(super) fn check_topic(&self, cluster: &Cluster, source: &Place, at_ms: i64) {
        let name = format!("at-{at_ms}");
        let copy = begin_load(cluster, source, &name, Some(at_ms)).unwrap();
        backup::wait_for_requests(cluster);
        let plan = cluster.control.borrow().image().backup.loads[&copy.id]
            .plan
            .clone();
        let earlier = plan.unwrap().earlier.unwrap();
        if earlier.gap().is_some() || earlier.behind_partitions > 0 {
            return;
        }
        for (place, end) in self.required(at_ms).filter(|(it, _)| it.id == source.id) {
            assert!(
                earlier.ends.get(place.partition as usize) >= Some(end),
                "the restore of {place} to {at_ms} silently lacks records before {end}"
            );
        }
    }
}
