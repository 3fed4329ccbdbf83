//! `status`: collects what the controllers know about the cluster, and prints the verdict first.

use super::credentials::ServerCredentials;
use super::tiering::StoreSummary;
use super::{clocks, disks, failures, mirror_status, round_trips, transactions};
use crate::backup::continuous;
use crate::brokers::{balancer, security};
use crate::control::answers::{Answer, Answers, Form};
use crate::control::polling::{required_newest, settled};
use crate::control::{configs, problems};
use crate::health::verdict::Health;
use crate::health::{partition_health, storage_health};
use crate::output::Table;
use crate::quorum::features;
use control_api::client::ControlClient;
use control_api::clock::ClockStatus;
use control_api::latency::RoundTrip;
use control_api::level::Level;
use control_api::message::NodeStatus;
use control_api::security::SecuritySummary;
use control_api::transactions::TransactionSummary;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(crate) struct ClusterStatus {
    health: Health,
    newest: NodeStatus,
    controllers: Table,
    security: Option<SecuritySummary>,
    transactions: Option<TransactionSummary>,
    balancer: balancer::Summary,
    store: Option<StoreSummary>,
    clocks: ClockStatus,
    round_trips: Vec<RoundTrip>,
    credentials: ServerCredentials,
    responding: usize,
    /// The addresses of the controllers.
    asked: Vec<String>,
}

impl ClusterStatus {
    /// It fails only if no controller responds.
    pub(crate) async fn read(
        client: &ControlClient,
        controllers: &[String],
    ) -> anyhow::Result<Self> {
        let answers = settled(client, controllers).await;
        let newest = required_newest(&answers)?;
        let image = &newest.image;
        if newest.feature_level < Level::SERVING_MIN {
            return Ok(ClusterStatus::not_serving(client, &answers, newest).await);
        }
        let (
            partitions,
            storage,
            security,
            transactions,
            balancer,
            reported,
            mirrors,
            disks,
            clocks,
            round_trips,
            credentials,
        ) = tokio::join!(
            partition_health::find(client, image),
            storage_health::find(client, image),
            security::summary(client, &answers, newest),
            transactions::summary(client, &answers),
            balancer::summary(client, image),
            failures::warnings(client),
            mirror_status::find(client),
            disks::find(client, &answers),
            clocks::read(client, image),
            round_trips::read(client, image),
            ServerCredentials::read(client, &answers, image)
        );
        let is_problem = |line: &String| line.starts_with("silent:");
        let (silent, reported): (Vec<_>, Vec<_>) = reported.into_iter().partition(is_problem);
        let backup = continuous::find(image, reported);
        let problems = [
            problems::problems(&answers),
            partitions.problems,
            disks.problems,
            silent,
            mirrors.problems,
            storage.problems,
            backup.problems,
        ];
        let security_error = security.as_ref().err();
        let security_error = security_error
            .map(|it| format!("cannot fetch the listeners, users, ACLs and quotas: {it}"));
        let warnings = [
            partitions.warnings,
            disks.warnings,
            backup.warnings,
            mirrors.warnings,
            Vec::from_iter(balancer.warning.clone()),
            storage.warnings,
            clocks::warnings(&clocks),
            round_trips::warnings(&round_trips),
            credentials.warnings(),
            Vec::from_iter(configs::batch_limit_warning(image)),
            match &transactions {
                Ok(transactions) => transactions::warnings(transactions, image),
                Err(error) => vec![format!("cannot fetch the transactions: {error}")],
            },
            Vec::from_iter(security_error),
        ];
        let health = Health {
            problems: problems.concat(),
            warnings: warnings.concat(),
        };
        Ok(ClusterStatus {
            security: security.ok(),
            transactions: transactions.ok(),
            balancer,
            store: StoreSummary::read(client, &answers).await,
            clocks,
            round_trips,
            credentials,
            ..ClusterStatus::of_quorum(health, &answers, newest)
        })
    }

    /// For a cluster that is not formed or whose level is outdated, which refuses most calls.
    async fn not_serving(client: &ControlClient, answers: &Answers, newest: &NodeStatus) -> Self {
        let disks = disks::find(client, answers).await;
        let problems = [
            Vec::from_iter(features::outdated_level(answers, newest)),
            problems::problems(answers),
            disks.problems,
        ];
        let health = Health {
            problems: problems.concat(),
            warnings: disks.warnings,
        };
        ClusterStatus::of_quorum(health, answers, newest)
    }

    fn of_quorum(health: Health, answers: &Answers, newest: &NodeStatus) -> Self {
        ClusterStatus {
            health,
            newest: newest.clone(),
            controllers: raft_table(answers),
            security: None,
            transactions: None,
            balancer: balancer::Summary::default(),
            store: None,
            clocks: ClockStatus::default(),
            round_trips: Vec::new(),
            credentials: ServerCredentials::default(),
            responding: answers.iter().filter(|(_, it)| it.is_ok()).count(),
            asked: Vec::from_iter(answers.iter().map(|(address, _)| address.clone())),
        }
    }

    pub(crate) fn health(&self) -> &Health {
        &self.health
    }

    pub(crate) fn has_topic(&self, name: &str) -> bool {
        self.newest.image.topics.values().any(|it| it.name == name)
    }

    /// For what the controllers cannot know.
    pub(crate) fn add_warnings(&mut self, warnings: Vec<String>) {
        self.health.warnings.extend(warnings);
    }

    pub(crate) fn into_health(self) -> Health {
        self.health
    }

    /// JSON always has the state of the Raft groups.
    pub(crate) fn answer(&self, form: Form, shows_raft: bool) -> Answer {
        let text = match form {
            Form::Json => format!("{:#}\n", self.json()),
            Form::Table if shows_raft => format!("{}\n{}", self.text(), self.controllers.text()),
            Form::Table => self.text(),
        };
        Answer {
            text,
            healthy: self.health.is_well(),
        }
    }

    fn partition_count(&self) -> usize {
        let topics = self.newest.image.topics.values();
        topics.map(|topic| topic.partitions.len()).sum()
    }

    /// By broker.
    fn listeners(&self) -> BTreeMap<i32, Vec<String>> {
        let image = &self.newest.image;
        let listeners = image.brokers.keys().filter_map(|id| {
            let listeners = security::listeners(image, self.security.as_ref()?, *id);
            Some((id.0, listeners))
        });
        listeners.collect()
    }

    fn json(&self) -> Value {
        let image = &self.newest.image;
        let security = self.security.as_ref();
        json!({
            "verdict": self.health.verdict(),
            "healthy": self.health.is_well(),
            "problems": self.health.problems,
            "warnings": self.health.warnings,
            "cluster_id": image.cluster_id,
            "feature_level": self.newest.feature_level.0,
            "brokers": image.brokers.len(),
            "live_brokers": image.live_brokers().count(),
            "topics": image.topics.len(),
            "partitions": self.partition_count(),
            "groups": self.newest.offset_groups,
            "committed_offsets": self.newest.committed_offsets,
            "transactions": self.transactions.as_ref().map(transactions::to_json),
            "balancer": self.balancer.json,
            "object_store": self.store.as_ref().map(StoreSummary::json),
            "clocks": clocks::json(&self.clocks),
            "round_trips": round_trips::json(&self.round_trips),
            "credentials": self.credentials.json(),
            "listeners": self.listeners(),
            "users": security.map(|it| it.users.len()),
            "acls": security.map(|it| it.acl_count),
            "quota_entities": security.map(|it| it.quota_entity_count),
            "controllers": self.controllers.json(),
        })
    }

    fn text(&self) -> String {
        let image = &self.newest.image;
        let mut text = self.health.text();
        text += &format!(
            "\ncluster {} at feature level {}: {} of {} brokers live, {} topics, {} partitions, {} groups with {} offsets\n",
            match image.cluster_id.as_str() {
                "" => "(not formed)",
                id => id,
            },
            self.newest.feature_level,
            image.live_brokers().count(),
            image.brokers.len(),
            image.topics.len(),
            self.partition_count(),
            self.newest.offset_groups,
            self.newest.committed_offsets,
        );
        text += &format!(
            "controllers at {}: {} of {} respond\n",
            self.asked.join(","),
            self.responding,
            self.asked.len()
        );
        text.extend(clocks::text(&self.clocks));
        text.extend(round_trips::text(&self.round_trips));
        text.extend(self.store.as_ref().map(StoreSummary::text));
        text.extend(self.transactions.as_ref().map(transactions::to_text));
        text += &self.balancer.text;
        text.extend(self.security.as_ref().map(|it| {
            format!(
                "{} users, {} ACLs, {} entities with quotas\n",
                it.users.len(),
                it.acl_count,
                it.quota_entity_count
            )
        }));
        text += &self.credentials.text();
        for (id, listeners) in self.listeners() {
            text += &format!("broker {id} listeners: {}\n", listeners.join(","));
        }
        text
    }
}

fn raft_table(answers: &Answers) -> Table {
    let mut table = Table::new(&[
        "controller",
        "node",
        "version",
        "group",
        "role",
        "leader",
        "majority",
        "term",
        "log",
        "applied",
        "digest",
        "snapshot",
        "snapshot_age_s",
        "follower_lag",
    ]);
    for (address, answer) in answers {
        let Ok(node) = answer else {
            let none = Value::Null;
            let mut cells: [Value; 14] = std::array::from_fn(|_| none.clone());
            cells[0] = json!(address);
            cells[4] = json!("unreachable");
            table.row(cells);
            continue;
        };
        for group in &node.groups {
            let lag = group.follower_lag.iter();
            let lag = lag.map(|(id, entries)| (id.to_string(), json!(entries)));
            // Nodes that have applied as much have equal ones.
            let digest = group.digests.last();
            let digest = digest.map(|(index, digest)| format!("{digest:08x}@{index}"));
            table.row([
                json!(address),
                json!(node.node),
                json!(node.version),
                json!(group.name),
                json!(group.role),
                json!(group.leader),
                // Only a leader knows whether a majority responds.
                json!((group.role == "leader").then_some(group.has_majority)),
                json!(group.term),
                json!(group.last_log_index),
                json!(group.applied_index),
                json!(digest),
                json!(group.snapshot_index),
                json!(group.snapshot_age_ms.map(|age_ms| age_ms / 1000)),
                Value::Object(lag.collect()),
            ]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::ClusterStatus;
    use control_api::client::ControlClient;
    use control_api::handshake::{Party, Role, accept};
    use control_api::secret::Secret;
    use std::time::Duration;
    use tokio::net::TcpListener;
    use tokio::time::sleep;

    fn party() -> Party {
        Party::client(Secret::none(), String::new())
    }

    /// A controller that is stopped before it says who it is, or behind that.
    async fn hung(greets: bool) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let mut kept = Vec::new();
            loop {
                let (mut stream, _) = listener.accept().await.unwrap();
                if greets {
                    accept(&mut stream, &party()).await.unwrap();
                }
                kept.push(stream);
            }
        });
        address
    }

    /// Two timers of one thread: whatever else the machine does meanwhile, the shorter one ends first.
    #[tokio::test]
    async fn controllers_that_hang_cost_a_second_all_together() {
        let mut addresses = Vec::new();
        for greets in [false, true, true] {
            addresses.push(hung(greets).await);
        }
        let client = ControlClient::new(addresses.clone(), party(), Role::Operator);
        let longer = sleep(Duration::from_millis(1_500));
        tokio::select! {
            biased;
            status = ClusterStatus::read(&client, &addresses) => {
                let error = status.err().unwrap().to_string();
                assert!(error.contains("no controller responded"), "{error}");
            }
            () = longer => panic!("the answer takes longer than a second"),
        }
    }
}
