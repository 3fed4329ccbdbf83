//! What an operator asks a running control plane, printed as tables or as JSON.

mod answers;
mod backup;
mod balancer;
mod broker_client;
mod brokers;
mod clocks;
mod configs;
mod cordon;
mod credentials;
mod decommission;
mod disks;
mod dump;
mod failures;
mod features;
mod health;
pub mod mirror;
mod mirror_status;
mod moves;
mod partition_health;
mod polling;
mod quorum;
mod quorum_backup;
mod recovery;
mod replacement;
mod round_trips;
mod security;
mod status;
mod storage_health;
mod table;
mod tiering;
mod time;
mod topic_restore;
mod topics;
mod transactions;
mod users;
mod verdict;
mod waiting;

pub use answers::{Answer, Form};
pub use backup::{LostCopiesRequest, PlannedDeletion, load_lost_copies};
pub use balancer::{balancer_status, set_balancer_mode, set_maintenance, set_manual_topics};
pub use broker_client::ask_brokers;
pub use brokers::{admit_broker, remove_broker};
pub use configs::{configs, set_configs};
pub use cordon::set_cordoned;
pub use dump::dump;
pub use moves::{Move, move_replicas};
pub use quorum::{change_quorum, init_quorum, quorum};
pub use quorum_backup::{back_up_quorum, check_unformed, form_restored, wait_for_restore};
pub use status::ClusterStatus;
pub use storage_health::losses;
pub use table::Table;
pub use time::{describe_gap, format_time, parse_past_time, parse_restore_time, parse_time};
pub use topic_restore::{RestoreTarget, TimeRestoreRequest, cancel_replacement, restore_topic_at};
pub use topics::describe_topic;
pub use users::{create_first_user, create_service_user, create_user, delete_user, list_users};
pub use verdict::{Health, PartitionState, Replication};

use answers::{Answers, print};
use anyhow::Context;
use control_api::client::ControlClient;
use control_api::level::Level;
use polling::{all_statuses, required_newest};
use std::collections::BTreeMap;

/// A row for each broker.
pub async fn list_brokers(
    client: &ControlClient,
    controllers: &[String],
    form: Form,
) -> anyhow::Result<Answer> {
    let answers = all_statuses(client, controllers).await;
    let newest = required_newest(&answers)?;
    let summary = security::summary(client, &answers, newest).await;
    let summary = summary.context("cannot fetch the listeners")?;
    let table = brokers::table(&newest.image, &summary, &last_beats(&answers));
    Ok(print(&table, form))
}

/// A row for each partition.
pub async fn list_partitions(
    client: &ControlClient,
    controllers: &[String],
    form: Form,
) -> anyhow::Result<Answer> {
    let answers = all_statuses(client, controllers).await;
    Ok(topics::list(&required_newest(&answers)?.image, form))
}

/// The feature levels of the cluster and its servers, after raising the cluster's if asked to.
pub async fn feature_levels(
    client: &ControlClient,
    controllers: &[String],
    raise: Option<Level>,
    form: Form,
) -> anyhow::Result<Answer> {
    if let Some(level) = raise {
        features::raise(client, level).await?;
    }
    let answers = all_statuses(client, controllers).await;
    required_newest(&answers)?;
    Ok(features::describe(&answers, form))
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
