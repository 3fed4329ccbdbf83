//! The health model that every command shares: the state of a partition, and the verdict on a
//! cluster with what to do about each finding.

use process_support::printable::Printable;

const MANUAL: &str = "docs/troubleshooting.md";
/// These warnings stay until an operator acts, and are no reason to put off a restart.
const LASTING_WARNINGS: [&str; 8] = [
    "audit mode",
    "backup paused",
    "limit",
    "lost copies",
    "optional TLS",
    "registry",
    "slow link",
    "two secrets",
];

/// How well a partition is replicated, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PartitionState {
    InSync,
    UnderReplicated,
    /// It rejects `acks=all`.
    UnderMinIsr,
    Offline,
}

/// What [`PartitionState`] depends on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Replication {
    pub(crate) has_leader: bool,
    pub(crate) replicas: usize,
    pub(crate) in_sync: usize,
    /// Replicas that a reassignment is adding. They do not count as missing (KIP-352).
    pub(crate) adding: usize,
    pub(crate) min_isr: usize,
}

impl Replication {
    pub(crate) fn state(self) -> PartitionState {
        if !self.has_leader {
            PartitionState::Offline
        } else if self.in_sync < self.min_isr.min(self.replicas) {
            PartitionState::UnderMinIsr
        } else if self.in_sync + self.adding < self.replicas {
            PartitionState::UnderReplicated
        } else {
            PartitionState::InSync
        }
    }
}

/// A cluster is well if it has no problem. Warnings need attention, but do not fail it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Health {
    pub(crate) problems: Vec<String>,
    pub(crate) warnings: Vec<String>,
}

impl Health {
    pub(crate) fn is_well(&self) -> bool {
        self.problems.is_empty()
    }

    /// The findings that `status --wait` waits out.
    pub(crate) fn awaited(&self) -> Vec<String> {
        let is_lasting = |it: &&String| LASTING_WARNINGS.iter().any(|kind| it.starts_with(kind));
        let warnings = self.warnings.iter().filter(|it| !is_lasting(it));
        self.problems.iter().chain(warnings).cloned().collect()
    }

    pub(crate) fn verdict(&self) -> &'static str {
        match self.is_well() {
            true => "well",
            false => "not well",
        }
    }

    /// The verdict, and then each finding with its remedy.
    pub(crate) fn text(&self) -> String {
        let mut text = format!("verdict: {}\n", self.verdict());
        let problems = self.problems.iter().map(|it| ("", it));
        let warnings = self.warnings.iter().map(|it| ("warning: ", it));
        for (label, finding) in problems.chain(warnings) {
            text += &format!("  {label}{}\n", Printable(finding));
            text.extend(remedy(finding).map(|it| format!("    to do: {it}\n")));
        }
        if !self.is_well() || !self.warnings.is_empty() {
            text += &format!("  {MANUAL}#read-the-status explains each line\n");
        }
        text
    }
}

/// `None` for the findings that name their remedy themselves.
fn remedy(finding: &str) -> Option<&'static str> {
    // A command that asks only brokers names the server or the partitions too.
    let kind = finding.split(':').next()?.trim_end_matches(" partitions");
    let kind = kind.rsplit_once(" is ").map_or(kind, |(_, state)| state);
    Some(match kind {
        "unreachable" => "start that controller, or repair its network; stop no other controller",
        _ if kind.starts_with("unavailable") || kind == "no majority" => {
            "start the stopped controllers; if they run, check this host's network"
        }
        "diverged" if finding.contains("controllers") => {
            "back up the controllers, and report a bug"
        }
        "diverged" => "keep the follower's disk; choose which records to keep before you act",
        "behind" => "check that controller's disk and network, if this lasts",
        "several clusters" => "give only the controllers of one cluster",
        "not formed" => "start a majority of the controllers",
        "fenced" => "start the broker and read its log; if its host is lost, replace it",
        "silent" => "check that the brokers run, and that they reach the controllers",
        "offline" => "start the brokers that hold these partitions, and check their disks",
        "stalled" => "free space on that broker's disk, or stop the broker if the disk hangs",
        "under min ISR" | "under-replicated" => {
            "start or repair the brokers that `millrace topic describe` shows outside the ISR"
        }
        "slow or catching up" => "check that broker's disk and network, if this lasts",
        "corrupt" | "unhealthy follower" | "uncleanable" => {
            "read that broker's log, and check its disk"
        }
        "disk full" if finding.contains("controller") => "free space on that controller's disk",
        "registry" => "start that instance of the schema registry, and read its log",
        "blocked" => "run `millrace balancer` for the reasons",
        "backup" | "object store" => "check the object store, and read the brokers' logs",
        _ if finding.starts_with("mirror") => "run `millrace mirror status`",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_is_being_added_is_not_missing() {
        let state = |in_sync, adding| {
            let replication = Replication {
                has_leader: true,
                replicas: 4,
                in_sync,
                adding,
                min_isr: 2,
            };
            replication.state()
        };
        assert_eq!(state(3, 1), PartitionState::InSync);
        assert_eq!(state(3, 0), PartitionState::UnderReplicated);
        assert_eq!(state(1, 1), PartitionState::UnderMinIsr);
        assert_eq!(Replication::default().state(), PartitionState::Offline);
    }
}
