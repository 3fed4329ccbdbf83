//! Verifies that the copy of a draining topic lacks nothing, and then promotes it.

use super::groups::GroupCopier;
use super::round::{Round, Topic, source_has};
use super::verification;
use crate::io::Io;
use crate::mirror::selection::Selection;
use crate::mirror::source::Source;
use crate::shard::calls::internal_client;
use anyhow::Result;
use control_api::ids::TopicId;
use control_api::mirror::{Drain, MirrorChange, MirrorState};
use kafka_client::Client;
use kafka_client::offsets::LATEST;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Promoter {
    /// Each draining topic's ends at the source in the previous round.
    previous: BTreeMap<(Drain, TopicId), Vec<Option<i64>>>,
}

/// Topics that are promoted together.
pub(super) struct Drained<'a> {
    drain: Drain,
    pub(super) topics: Vec<&'a Topic>,
}

impl Promoter {
    /// The requests whose topics have stood still at the source since the previous round, and are here in full.
    pub(super) fn find_drained<'a>(
        &mut self,
        round: &'a Round,
        lacks_topics: bool,
        waiting: &mut Vec<String>,
    ) -> Vec<Drained<'a>> {
        let previous = std::mem::take(&mut self.previous);
        let (mut requests, mut blocked) = (BTreeMap::<Drain, Vec<&Topic>>::new(), Vec::new());
        for (name, record) in &round.missing {
            if let MirrorState::Draining(drain) = record.state {
                waiting.push(format!(
                    "topic {name} is gone from the source, or hidden by its ACLs"
                ));
                blocked.push(drain);
            }
        }
        for topic in &round.topics {
            let MirrorState::Draining(drain) = topic.record.state else {
                continue;
            };
            if let Some(reason) = obstacle(topic, previous.get(&(drain, topic.id))) {
                waiting.push(format!("topic {} {reason}", topic.name));
                blocked.push(drain);
            }
            self.previous
                .insert((drain, topic.id), topic.source_ends.clone());
            requests.entry(drain).or_default().push(topic);
        }
        if lacks_topics && requests.keys().any(|it| it.includes_all) {
            waiting.push(
                "not all topics are copied; fix that, or name the topics with --topic".to_owned(),
            );
        }
        requests
            .retain(|drain, _| !(blocked.contains(drain) || lacks_topics && drain.includes_all));
        requests
            .into_iter()
            .map(|(drain, topics)| Drained { drain, topics })
            .collect()
    }
}

fn obstacle(topic: &Topic, previous: Option<&Vec<Option<i64>>>) -> Option<String> {
    let Some(lag) = topic.lag() else {
        return Some("has a partition without a leader".to_owned());
    };
    Some(match previous {
        _ if !topic.record.stopped.is_empty() => "has a stopped partition".to_owned(),
        Some(ends) if *ends != topic.source_ends => {
            "is still being written at the source; stop its producers".to_owned()
        }
        _ if lag > 0 => format!(
            "lacks {lag} offsets; an open transaction at the source also holds the copy back, as does a problem in `millrace status`"
        ),
        _ if topic.local_ends != topic.source_ends => {
            "ends elsewhere than at the source".to_owned()
        }
        None => "is being watched for writes".to_owned(),
        Some(_) => return None,
    })
}

/// The copy stops at the last stable offset, so equal ends also mean that no transaction is open.
pub(super) async fn promote<I: Io>(
    source: &Source<I>,
    client: &mut Client,
    groups: &mut GroupCopier,
    selection: &Selection,
    Drained { drain, topics }: &Drained<'_>,
    waiting: &mut Vec<String>,
) -> Result<()> {
    let outcome = groups.copy(source, client, selection, topics, true).await?;
    let are_groups_done = outcome.problems.is_empty() && outcome.active.is_empty();
    if !drain.ignores_groups && !are_groups_done {
        let active = outcome
            .active
            .iter()
            .map(|group| format!("group {group} has members at the source; stop them"));
        waiting.extend(
            active
                .chain(outcome.problems)
                .map(|reason| format!("{reason}, or add --ignore-groups")),
        );
        return Ok(());
    }
    // Copying the groups may have taken long.
    let ends = client
        .offsets_at(
            &Vec::from_iter(topics.iter().flat_map(|it| it.partitions())),
            LATEST,
        )
        .await?;
    let names = Vec::from_iter(topics.iter().map(|it| it.name.as_str()));
    let metadata = source.metadata(client, Some(&names)).await?;
    let is_unchanged = |topic: &&Topic| {
        source_has(&metadata, &topic.name, &topic.record)
            && metadata
                .topics
                .get(&topic.name)
                .is_some_and(|it| it.len() == topic.source_ends.len())
            && topic.pick(&ends) == topic.source_ends
    };
    if let Some(topic) = topics.iter().find(|it| !is_unchanged(it)) {
        waiting.push(format!(
            "topic {} is still being written at the source; stop its producers",
            topic.name
        ));
        return Ok(());
    }
    if let Some(obstacle) = verification::find_obstacle(client, &metadata, topics).await? {
        waiting.push(obstacle);
        return Ok(());
    }
    let topics = topics
        .iter()
        .map(|it| (it.id, it.end_sum().unwrap_or(0)))
        .collect();
    source
        .change(MirrorChange::Promote {
            drain: *drain,
            topics,
        })
        .await?;
    Ok(internal_client::refresh_metadata(&source.shard).await?)
}
