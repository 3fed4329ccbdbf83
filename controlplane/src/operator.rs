//! What an operator asks a running control plane, printed as tables or as JSON.

mod answers;
mod balancer;
mod brokers;
mod configs;
mod cordon;
mod decommission;
mod disks;
mod dump;
mod failures;
mod features;
mod groups;
mod health;
pub mod mirror;
mod mirror_status;
mod moves;
mod partition_health;
mod quorum;
mod recovery;
mod reset_target;
mod security;
mod storage_health;
mod table;
mod tiering;
mod time;
mod topics;
mod transactions;
mod users;
mod waiting;

pub use answers::{Answer, Form};
pub use balancer::{balancer_status, set_balancer_mode, set_maintenance, set_manual_topics};
pub use brokers::remove_broker;
pub use configs::{configs, set_configs};
pub use cordon::set_cordoned;
pub use dump::dump;
pub use groups::{Target, delete_groups, describe_group, lag_of, reset_group};
pub use kafka_client::groups::assignment;
pub use moves::{Move, move_replicas};
pub use quorum::{change_quorum, quorum};
pub use reset_target::TargetArgs;
pub use storage_health::losses;
pub use table::Table;
pub use tiering::restore_topic;
pub use time::{format_time, parse_past_time, parse_time};
pub use topics::describe_topic;
pub use users::{create_user, delete_user, list_users};

use answers::{Answers, TIME_MAX, newest, print};
use anyhow::{Context, bail};
use control_api::calls::Status;
use control_api::client::ControlClient;
use control_api::level::Level;
use control_api::message::{NodeStatus, RaftGroupStatus};
use control_api::security::SecuritySummary;
use control_api::transactions::TransactionSummary;
use partition_health::Findings;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

/// How long a follower may take to store what its leader had when it was looked at.
const SETTLE_TRIES: u32 = 10;
const SETTLE_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub enum Question {
    Status,
    Brokers,
    Topics,
    Groups,
    /// Which feature level the cluster is at, after it was raised to one, where that is asked for.
    Features {
        raise: Option<Level>,
    },
}

/// Asks the controllers through a client that knows all of them.
pub async fn ask(
    question: Question,
    client: &ControlClient,
    controllers: &[String],
    form: Form,
) -> anyhow::Result<Answer> {
    if matches!(question, Question::Groups) {
        return Ok(print(&groups::table(client).await?, form));
    }
    if let Question::Features { raise: Some(level) } = question {
        features::raise(client, level).await?;
    }
    let answers = match question {
        Question::Status => settled(client, controllers).await,
        _ => all_statuses(client, controllers).await,
    };
    let Some(newest) = newest(&answers) else {
        let reasons = answers.iter().filter_map(|(address, answer)| {
            let error = answer.as_ref().err()?;
            Some(format!("{address}: {error}"))
        });
        bail!(
            "no controller responded: {}",
            reasons.collect::<Vec<_>>().join("; ")
        );
    };
    Ok(match question {
        Question::Status => {
            let (mut findings, storage, summary, transactions, balancer, reported, mirrors, disks) = tokio::join!(
                partition_health::find(client, &newest.image),
                storage_health::find(client, &newest.image),
                security::summary(client, &answers, newest),
                transactions::summary(client, &answers),
                balancer::summary(client, &newest.image),
                failures::warnings(client, &newest.image),
                mirror_status::find(client, &newest.image),
                disks::find(client, &answers)
            );
            findings.problems.extend(disks.problems);
            findings.warnings.extend(disks.warnings);
            for line in reported {
                match line.starts_with("silent:") {
                    true => findings.problems.push(line),
                    false => findings.warnings.push(line),
                }
            }
            findings.problems.extend(mirrors.problems);
            findings.warnings.extend(mirrors.warnings);
            findings.warnings.extend(balancer.warning.clone());
            findings.problems.extend(storage.problems);
            (findings.problems).extend(tiering::restore_problem(&newest.image));
            findings.warnings.extend(storage.warnings);
            (findings.warnings).extend(configs::batch_limit_warning(&newest.image));
            findings.warnings.extend(match &transactions {
                Ok(transactions) => transactions::warnings(transactions, &newest.image),
                Err(error) => vec![format!("cannot fetch the transactions: {error}")],
            });
            if let Err(error) = &summary {
                let warning =
                    format!("cannot fetch the listeners, users, ACLs and quotas: {error}");
                findings.warnings.push(warning);
            }
            status(
                &answers,
                newest,
                findings,
                summary.ok().as_ref(),
                transactions.ok().as_ref(),
                &balancer,
                form,
            )
        }
        Question::Topics => print(&topics::table(&newest.image), form),
        Question::Features { .. } => features::describe(&answers, form),
        Question::Brokers | Question::Groups => {
            let summary = security::summary(client, &answers, newest).await;
            let summary = summary.context("cannot fetch the listeners")?;
            let table = brokers::table(&newest.image, &summary, &last_beats(&answers));
            print(&table, form)
        }
    })
}

async fn statuses(client: &ControlClient, controllers: &[String]) -> Answers {
    let asked = controllers.iter().map(|address| async {
        let status = client.call_one(address, Status, TIME_MAX).await;
        let status = status.map(|it| *it).map_err(|error| error.to_string());
        (address.clone(), status)
    });
    futures::future::join_all(asked).await
}

/// All controllers, those too that only the others name.
async fn all_statuses(client: &ControlClient, controllers: &[String]) -> Answers {
    let mut answers = statuses(client, controllers).await;
    let nodes = answers
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().ok());
    let answered: BTreeSet<u64> = nodes.clone().map(|node| node.node).collect();
    let voters = nodes
        .flat_map(|node| &node.groups)
        .flat_map(|group| &group.voters);
    let others = voters.filter(|(id, address)| {
        // A node may have been asked by another name than the others know it by.
        !answered.contains(id) && !controllers.contains(address)
    });
    let others: BTreeSet<String> = others.map(|(_, address)| address.clone()).collect();
    let others: Vec<String> = others.into_iter().collect();
    answers.extend(statuses(client, &others).await);
    answers
}

/// As [`statuses`], and a follower lags only by what its leader had at the start and it has not stored a while later.
async fn settled(client: &ControlClient, controllers: &[String]) -> Answers {
    let mut answers = all_statuses(client, controllers).await;
    let goals = leaders(&answers).map(|leader| (leader.name.clone(), leader.last_log_index));
    let goals: BTreeMap<String, u64> = goals.collect();
    for _ in 0..SETTLE_TRIES {
        if !health::lagging(&answers) {
            break;
        }
        sleep(SETTLE_PAUSE).await;
        // One that did not answer has cost its second.
        let answered = answers.iter().filter(|(_, answer)| answer.is_ok());
        let answered: Vec<String> = answered.map(|(address, _)| address.clone()).collect();
        answers.retain(|(_, answer)| answer.is_err());
        answers.extend(statuses(client, &answered).await);
        let nodes = answers
            .iter_mut()
            .filter_map(|(_, answer)| answer.as_mut().ok());
        for group in nodes.flat_map(|node| &mut node.groups) {
            let (last, goal) = (group.last_log_index, goals.get(&group.name));
            for (_, lag) in &mut group.follower_lag {
                let stored = last.saturating_sub(*lag);
                if goal.is_some_and(|goal| stored >= *goal) {
                    *lag = 0;
                }
            }
        }
    }
    answers
}

fn leaders(answers: &Answers) -> impl Iterator<Item = &RaftGroupStatus> {
    let nodes = answers
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().ok());
    nodes
        .flat_map(|node| &node.groups)
        .filter(|group| group.has_majority)
}

fn status(
    answers: &Answers,
    newest: &NodeStatus,
    findings: Findings,
    summary: Option<&SecuritySummary>,
    transactions: Option<&TransactionSummary>,
    balancer: &balancer::Summary,
    form: Form,
) -> Answer {
    let problems = [health::problems(answers), findings.problems].concat();
    let warnings = findings.warnings;
    let table = status_table(answers);
    let verdict = match problems.is_empty() {
        true => "well",
        false => "not well",
    };
    let image = &newest.image;
    let live = image.live_brokers().count();
    let partitions = image.topics.values().map(|topic| topic.partitions.len());
    let partitions: usize = partitions.sum();
    let listeners = image
        .brokers
        .keys()
        .filter_map(|id| Some((id.0, security::listeners(image, summary?, *id))));
    let listeners: BTreeMap<i32, Vec<String>> = listeners.collect();
    let text = match form {
        Form::Json => {
            let answer = json!({
                "verdict": verdict,
                "healthy": problems.is_empty(),
                "problems": problems,
                "warnings": warnings,
                "cluster_id": image.cluster_id,
                "feature_level": newest.feature_level.0,
                "brokers": image.brokers.len(),
                "live_brokers": live,
                "topics": image.topics.len(),
                "partitions": partitions,
                "groups": newest.offset_groups,
                "committed_offsets": newest.committed_offsets,
                "transactions": transactions.map(transactions::to_json),
                "balancer": balancer.json,
                "listeners": listeners,
                "users": summary.map(|it| it.users.len()),
                "acls": summary.map(|it| it.acl_count),
                "quota_entities": summary.map(|it| it.quota_entity_count),
                "controllers": table.json(),
            });
            format!("{answer:#}\n")
        }
        Form::Table => {
            let mut text = table.text();
            text.push_str(&format!(
                "\ncluster {} at feature level {}: {live} of {} brokers live, {} topics, {partitions} partitions, {} groups with {} offsets\n",
                match image.cluster_id.as_str() {
                    "" => "(not formed)",
                    id => id,
                },
                newest.feature_level,
                image.brokers.len(),
                image.topics.len(),
                newest.offset_groups,
                newest.committed_offsets,
            ));
            text.extend(transactions.map(transactions::to_text));
            text.push_str(&balancer.text);
            text.extend(summary.map(|it| {
                let (users, acls, entities) = (it.users.len(), it.acl_count, it.quota_entity_count);
                format!("{users} users, {acls} ACLs, {entities} entities with quotas\n")
            }));
            for (id, listeners) in &listeners {
                text.push_str(&format!("broker {id} listeners: {}\n", listeners.join(",")));
            }
            text.push_str(&format!("verdict: {verdict}\n"));
            let lines = problems.iter().map(|problem| format!("  {problem}\n"));
            text.extend(lines);
            text.extend(warnings.iter().map(|it| format!("  warning: {it}\n")));
            text
        }
    };
    Answer {
        text,
        healthy: problems.is_empty(),
    }
}

fn status_table(answers: &Answers) -> Table {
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

/// By broker: how long ago the leader of `meta` heard from it.
fn last_beats(answers: &Answers) -> BTreeMap<i32, u64> {
    let nodes = answers
        .iter()
        .filter_map(|(_, answer)| answer.as_ref().ok());
    let beats = nodes.flat_map(|node| &node.last_beats_ms);
    beats.map(|(id, age_ms)| (id.0, *age_ms)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::handshake::{Party, Role, accept};
    use control_api::secret::Secret;
    use tokio::net::TcpListener;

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
            answer = ask(Question::Status, &client, &addresses, Form::Table) => {
                let error = answer.unwrap_err().to_string();
                assert!(error.contains("no controller responded"), "{error}");
            }
            () = longer => panic!("the answer takes longer than a second"),
        }
    }
}
