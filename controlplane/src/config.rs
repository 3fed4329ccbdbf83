//! What one controller is told at its start.

use crate::raft::member::NODE_MAX;
use control_api::secured::Credentials;
use process_support::parse;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub id: u64,
    /// Where brokers, operators and the other controllers connect to.
    pub listen: String,
    /// The nodes that a new cluster is formed of; none where the node waits until a cluster takes it in.
    pub peers: Peers,
    /// Controllers of that cluster, HOST:PORT.
    pub join: Vec<String>,
    /// Where others connect to this node, HOST:PORT.
    pub advertise: String,
    pub credentials: Credentials,
    /// Where metrics and health are served over HTTP.
    pub metrics: String,
    pub data: PathBuf,
    pub times: Times,
    /// A snapshot is taken when the log behind the last one is longer than it and than so many bytes.
    pub snapshot_log_bytes: u64,
    /// How long a committed offset is kept (`offsets.retention.minutes`).
    pub offsets_retention: Duration,
    /// How often partitions are given back to their first replicas (`leader.imbalance.check.interval.seconds`), if at all.
    pub leader_balance: Option<Duration>,
    /// How many entries stay in the log behind a snapshot, for followers that are a little behind.
    pub log_entries_kept: u64,
    /// The memory that the Raft logs are sized for.
    pub memory_bytes: usize,
}

/// The settings that have defaults.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The most series in each metric that is by partition, or by group and topic.
    pub metrics_series_max: usize,
    pub formation: Formation,
}

/// When controllers with empty data directories form a new cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Formation {
    /// At `quorum init`.
    OnRequest,
    /// Unless an existing cluster contacts them first.
    Automatic,
    /// The caller knows that no earlier cluster has this controller as a member.
    AtOnce,
}

impl Default for NodeOptions {
    fn default() -> Self {
        NodeOptions {
            metrics_series_max: 50_000,
            formation: Formation::OnRequest,
        }
    }
}

/// How soon a dead leader or broker is noticed. They depend on each other.
#[derive(Clone, Copy, Debug)]
pub struct Times {
    /// How often a leader tells its followers that it lives.
    pub heartbeat: Duration,
    /// The election timeout on a fast network with fast disks: see `raft/timeouts.rs`.
    pub election: Duration,
    /// A broker that is silent for so long is taken for dead.
    pub session: Duration,
}

impl Default for Times {
    fn default() -> Self {
        Times {
            heartbeat: Duration::from_millis(50),
            election: Duration::from_millis(200),
            session: Duration::from_millis(1_000),
        }
    }
}

impl Times {
    /// So many may be lost or late.
    const BEATS_MIN: u32 = 3;

    /// Fills in what is not given: the defaults, scaled down if the session is too short for them.
    pub fn derive(session_ms: u64, election_ms: Option<u64>, heartbeat_ms: Option<u64>) -> Times {
        let (default, session) = (Times::default(), Duration::from_millis(session_ms));
        let election = default.election.min(session / Self::BEATS_MIN);
        let heartbeat = default.heartbeat.min(election / (Self::BEATS_MIN + 1));
        Times {
            heartbeat: heartbeat_ms.map_or(heartbeat, Duration::from_millis),
            election: election_ms.map_or(election, Duration::from_millis),
            session,
        }
    }

    /// An error is one clear line for the operator.
    pub fn check(self) -> anyhow::Result<()> {
        let Times {
            heartbeat,
            election,
            session,
        } = self;
        anyhow::ensure!(
            !heartbeat.is_zero() && election >= heartbeat * Self::BEATS_MIN,
            "--election-ms {} is too short: it must be at least {} times --raft-heartbeat-ms {}",
            election.as_millis(),
            Self::BEATS_MIN,
            heartbeat.as_millis()
        );
        anyhow::ensure!(
            session >= election * Self::BEATS_MIN,
            "--session-ms {} is too short: it must be at least {} times --election-ms {}, so that an election fits into a session",
            session.as_millis(),
            Self::BEATS_MIN,
            election.as_millis()
        );
        Ok(())
    }
}

impl NodeConfig {
    /// Every controller's address that the node was told at its start.
    pub fn controllers(&self) -> impl Iterator<Item = &String> {
        self.peers.0.values().chain(&self.join)
    }
}

/// The nodes that a new control plane is formed of, by node id: the same on every one of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peers(pub BTreeMap<u64, String>);

/// More do not make a control plane safer, only slower.
pub const MEMBERS_MAX: usize = 5;

/// `ID@HOST:PORT` or `ID=HOST:PORT`.
pub fn parse_node(text: &str) -> Result<(u64, String), String> {
    let (id, address) = parse::voter(text)?;
    match (1..=NODE_MAX).contains(&id) {
        true => Ok((id, address)),
        false => Err(format!(
            "controller id {id} must be between 1 and {NODE_MAX}"
        )),
    }
}

/// Whether it is a `HOST:PORT` that one can connect to.
pub fn is_address(text: &str) -> bool {
    let parts = text.rsplit_once(':');
    parts.is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
    })
}

impl FromStr for Peers {
    type Err = String;

    /// `1=host:port,2=host:port,3=host:port`
    fn from_str(text: &str) -> Result<Self, String> {
        let mut peers = BTreeMap::new();
        for item in parse::items(text) {
            let (id, address) = parse_node(item)?;
            if peers.values().any(|other| *other == address) {
                return Err(format!("address {address} is listed twice"));
            }
            if peers.insert(id, address).is_some() {
                return Err(format!("controller id {id} is listed twice"));
            }
        }
        match peers.len() {
            count if count % 2 == 1 && count <= MEMBERS_MAX => Ok(Peers(peers)),
            count => Err(format!(
                "{count} controllers are listed, but there must be 1, 3 or {MEMBERS_MAX}"
            )),
        }
    }
}

impl std::fmt::Display for Peers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let items = self.0.iter().map(|(id, address)| format!("{id}={address}"));
        f.write_str(&items.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_that_cannot_hold_together_are_refused() {
        let ms = Duration::from_millis;
        let check = |heartbeat, election, session| {
            let times = Times {
                heartbeat: ms(heartbeat),
                election: ms(election),
                session: ms(session),
            };
            times.check().map_err(|error| error.to_string())
        };
        Times::default().check().unwrap();
        check(500, 1_500, 6_000).unwrap();
        for (heartbeat, election, session, flag) in [
            (50, 149, 1_000, "--election-ms 149"),
            (0, 150, 1_000, "--raft-heartbeat-ms 0"),
            (50, 1_000, 2_000, "--session-ms 2000"),
        ] {
            let error = check(heartbeat, election, session).unwrap_err();
            assert!(error.contains(flag), "{error}");
        }
    }

    #[test]
    fn every_session_gets_election_times_that_fit() {
        for session_ms in 100..=1_000 {
            Times::derive(session_ms, None, None).check().unwrap();
        }
        let ms = |times: Times| (times.election.as_millis(), times.heartbeat.as_millis());
        assert_eq!(ms(Times::derive(300, None, None)), (100, 25));
        assert_eq!(ms(Times::derive(60_000, None, None)), (200, 50));
        assert_eq!(ms(Times::derive(300, Some(90), Some(10))), (90, 10));
    }

    #[test]
    fn only_sound_odd_clusters_are_taken() {
        for good in [
            "1=a:1",
            "1@a:1, 2@CONTROLLER://b:1, 3@c:1",
            "1=a:1,2=b:1,3=c:1",
            "1=a:1, 7=a:2, 3=[::1]:3",
            "1=a:1,2=a:2,3=a:3,4=a:4,5=a:5",
        ] {
            let peers: Peers = good.parse().unwrap();
            assert_eq!(peers.to_string().parse(), Ok(peers), "{good}");
        }
        for bad in [
            "",
            "1",
            "1=",
            "1=a",
            "1=a:0",
            "1=a:70000",
            "0=a:1",
            "32768=a:1",
            "x=a:1",
            "1=:5",
            "1=a:1,2=b:1",
            "1=a:1,1=b:1,2=c:1",
            "1=a:1,2=a:1,3=c:1",
            "1=a:1,2=b:1,3=c:1,4=d:1",
            "1=a:1,2=a:2,3=a:3,4=a:4,5=a:5,6=a:6,7=a:7",
        ] {
            assert!(bad.parse::<Peers>().is_err(), "{bad}");
        }
    }
}
