//! Which feature level the cluster is at, and what must be so before it is raised.
//!
//! Brokers say what they support when they register, so a command that raises the level is refused where it is applied. Controllers
//! are asked when they are needed: one that does not answer might run an older program, which could not go on. It takes the
//! leader of `meta` to raise the level; the leader of `offsets` follows.

use crate::command::OffsetsCommand;
use crate::group::Group;
use crate::node::Node;
use crate::raft::machine::Machine;
use crate::raft::member::node_of;
use crate::raft::network::introduce;
use control_api::level::{Level, Levels};
use control_api::message::ControlError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const FOLLOW_LOOK: Duration = Duration::from_millis(200);
/// How often the controllers of a new cluster are asked for their levels.
const FIRST_LEVEL_ATTEMPTS: u32 = 3;

/// Whether a controller may become a member while the cluster is where it is.
pub(crate) fn check_joining(node: &Node, member: u64, theirs: Levels) -> Result<(), ControlError> {
    let level = node.meta.shared.read(|state| state.feature_level());
    if level == Level::default() || theirs.contain(level) {
        return Ok(());
    }
    Err(ControlError::UnsupportedLevel(format!(
        "the cluster is at feature level {level}, and controller {} supports levels {theirs}",
        node_of(member)
    )))
}

/// The level that a new cluster starts at: the newest that its controllers support. One that stays
/// silent does not count, because a lost packet must not leave the cluster without its features. If
/// it is older, it exits with an error when it returns.
pub(crate) async fn first(node: &Node) -> Level {
    newest_common(|| all_supported(node)).await
}

async fn newest_common<F>(mut ask: impl FnMut() -> F) -> Level
where
    F: Future<Output = BTreeMap<u64, Option<Levels>>>,
{
    let mut known = BTreeMap::new();
    for _ in 0..FIRST_LEVEL_ATTEMPTS {
        let supported = ask().await;
        let members = supported.len();
        let responses = supported.into_iter();
        known.extend(responses.filter_map(|(member, levels)| Some((member, levels?.max))));
        if known.len() >= members {
            break;
        }
    }
    known
        .into_values()
        .fold(Levels::supported().max, Level::min)
}

/// What each member of either group supports; `None` for one that does not answer.
pub(crate) async fn all_supported(node: &Node) -> BTreeMap<u64, Option<Levels>> {
    let mut all = members(&node.meta);
    all.extend(members(&node.offsets));
    let asked = all.into_iter().map(|(member, address)| async move {
        if member == node.identity.member {
            return (member, Some(Levels::supported()));
        }
        let answer = introduce(&node.identity, &address, node.meta.id).await;
        // Another disk of the node is another member.
        let answer = answer.ok().filter(|(found, _)| *found == member);
        (member, answer.map(|(_, introduction)| introduction.levels))
    });
    futures::future::join_all(asked).await.into_iter().collect()
}

fn members<M: Machine>(group: &Group<M>) -> BTreeMap<u64, String> {
    let metrics = group.metrics();
    let membership = metrics.membership_config.membership();
    let nodes = membership.nodes();
    nodes
        .map(|(member, node)| (*member, node.addr.clone()))
        .collect()
}

/// While this node leads `offsets`: brings it to the level that `meta` is at.
pub(crate) async fn follow(node: Arc<Node>) {
    loop {
        sleep(FOLLOW_LOOK).await;
        let level = node.meta.shared.read(|state| state.feature_level());
        let behind = node.offsets.shared.read(|state| state.feature_level()) < level;
        if behind && node.offsets.led_term().is_some() {
            // What fails now is tried again at the next look.
            let _ = node
                .offsets
                .propose(&OffsetsCommand::RaiseFeatureLevel(level))
                .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_controller_is_asked_again_and_does_not_lower_the_first_level() {
        let own = Levels::supported();
        let older = Levels {
            max: Level::HANDOVERS,
            ..own
        };
        let responses = |other| BTreeMap::from([(1, Some(own)), (2, other)]);
        let silent = newest_common(|| std::future::ready(responses(None)));
        assert_eq!(silent.await, own.max);
        let mut others = [None, Some(older)].into_iter();
        let late = newest_common(|| std::future::ready(responses(others.next().unwrap())));
        assert_eq!(late.await, older.max);
    }
}
