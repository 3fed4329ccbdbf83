//! Who votes, for operators: both Raft groups' members as a table, and changes of them from beginning to end.

use crate::control::answers::{Form, print};
use crate::output::Table;
use anyhow::{anyhow, bail};
use control_api::calls::{Call, ChangeQuorum, DescribeQuorum, InitQuorum, QuorumProgress, Status};
use control_api::client::{ClientError, ControlClient};
use control_api::frame::{META_GROUP, OFFSETS_GROUP};
use control_api::level::Level;
use control_api::message::{QUORUM_GROUPS, QuorumChange, QuorumStatus};
use controlplane::raft::group_name;
use controlplane::raft::member::disk_text;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A leader is there by then if there is to be one.
const ASK_TIME_MAX: Duration = Duration::from_secs(5);
/// Between two looks at whether a change has come further.
const PENDING_PAUSE: Duration = Duration::from_millis(100);

/// A row for each member of each group.
pub(crate) async fn quorum(client: &ControlClient, form: Form) -> anyhow::Result<String> {
    let mut table = Table::new(&[
        "group",
        "controller",
        "disk",
        "address",
        "role",
        "last_index",
        "lag",
        "silent_ms",
    ]);
    for group in [META_GROUP, OFFSETS_GROUP] {
        let name = group_name(group);
        let quorum = describe(client, group).await?;
        for member in &quorum.members {
            let leads = quorum.leader == Some(member.node) && member.votes;
            let last = member.last_index;
            table.row([
                json!(name),
                json!(member.node),
                json!(disk_text(member.disk)),
                json!(member.address),
                json!(match (leads, member.votes) {
                    (true, _) => "leader",
                    (false, true) => "voter",
                    (false, false) => "learner",
                }),
                json!(last),
                json!(last.map(|last| quorum.last_index.saturating_sub(last))),
                json!(member.silent_ms),
            ]);
        }
    }
    Ok(print(&table, form).text)
}

/// Changes both groups and waits until it is done. Where one has come to nothing, that one and what was refused is said; the other
/// may have been changed, and the same change can be asked for again.
pub(crate) async fn change_quorum(
    client: &ControlClient,
    change: QuorumChange,
    time: Duration,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + time;
    check(client, &change).await?;
    for group in QUORUM_GROUPS {
        let change = change.clone();
        let done = repeat_until_done(client, ChangeQuorum { group, change }, deadline).await;
        done.map_err(|error| anyhow!("{}: {error}", group_name(group)))?;
    }
    Ok(())
}

/// Forms a new cluster, unless the controllers have one.
pub async fn init_quorum(client: &ControlClient, time: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + time;
    let status = client.call(Status, time).await?;
    // Controllers that run at such a level may not know the request.
    if (Level::FIRST..Level::SAFE_DEFAULTS).contains(&status.feature_level)
        && !status.image.cluster_id.is_empty()
    {
        return Ok(());
    }
    repeat_until_done(client, InitQuorum, deadline).await
}

pub(crate) async fn repeat_until_done(
    client: &ControlClient,
    call: impl Call<Reply = QuorumProgress> + Clone,
    deadline: Instant,
) -> anyhow::Result<()> {
    let mut waiting = None;
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            let waiting = waiting.as_deref().unwrap_or("no response yet");
            bail!("the quorum change timed out: {waiting}");
        }
        match client.call(call.clone(), left).await {
            Ok(QuorumProgress::Done) => return Ok(()),
            Ok(QuorumProgress::Pending(why)) => waiting = Some(why),
            // The deadline can interrupt the last call, which must not hide the reason.
            Err(error) => match (&error, waiting) {
                (ClientError::Unavailable(_), Some(why)) => {
                    bail!("the quorum change timed out: {why} (last request: {error})")
                }
                _ => bail!("{error}"),
            },
        }
        sleep(PENDING_PAUSE).await;
    }
}

/// What the groups would take for done already, since they cannot tell a repeated request from a mistaken one.
async fn check(client: &ControlClient, change: &QuorumChange) -> anyhow::Result<()> {
    let QuorumChange::Remove { node, .. } = change else {
        return Ok(());
    };
    for group in QUORUM_GROUPS {
        let quorum = describe(client, group).await?;
        if quorum.members.iter().any(|member| member.node == *node) {
            return Ok(());
        }
    }
    bail!("controller {node} is not a member of the quorum");
}

/// What the leader of the group says.
async fn describe(client: &ControlClient, group: u8) -> Result<QuorumStatus, ClientError> {
    let by_leader = true;
    client
        .call(DescribeQuorum { group, by_leader }, ASK_TIME_MAX)
        .await
}
