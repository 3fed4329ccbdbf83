//! Asks every controller for its own state.

use super::answers::{Answers, TIME_MAX, newest};
use super::problems;
use anyhow::{Context, Result};
use control_api::calls::Status;
use control_api::client::ControlClient;
use control_api::message::{NodeStatus, RaftGroupStatus};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

/// How long a follower may take to store what its leader had when it was looked at.
const SETTLE_TRIES: u32 = 10;
const SETTLE_PAUSE: Duration = Duration::from_millis(100);

/// The state of the controller that has applied most. It fails if none has responded.
pub(crate) fn required_newest(answers: &Answers) -> Result<&NodeStatus> {
    newest(answers).with_context(|| {
        let reasons = answers.iter().filter_map(|(address, answer)| {
            let error = answer.as_ref().err()?;
            Some(format!("{address}: {error}"))
        });
        let reasons = Vec::from_iter(reasons).join("; ");
        format!("no controller responded: {reasons}")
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
pub(crate) async fn all_statuses(client: &ControlClient, controllers: &[String]) -> Answers {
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
pub(crate) async fn settled(client: &ControlClient, controllers: &[String]) -> Answers {
    let mut answers = all_statuses(client, controllers).await;
    let goals = leaders(&answers).map(|leader| (leader.name.clone(), leader.last_log_index));
    let goals: BTreeMap<String, u64> = goals.collect();
    for _ in 0..SETTLE_TRIES {
        if !problems::lagging(&answers) {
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
