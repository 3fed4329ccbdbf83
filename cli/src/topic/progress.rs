//! The position of `millrace topic consume` in each partition, and how `--group` shares the partitions and stores the positions.

use super::interrupt::Interrupt;
use super::membership::{Membership, Protocol};
use crate::output;
use anyhow::Result;
use kafka_client::Client;
use kafka_client::error::code_of;
use kafka_client::offsets::{Offsets, TopicPartition};
use std::collections::BTreeMap;
use wire::ErrorCode;

pub(super) type Positions = BTreeMap<TopicPartition, Position>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    /// The next offset to print.
    pub(super) next: i64,
    /// The first offset that is not printed.
    pub(super) stop: i64,
}

/// The position in a partition that was added after the start.
pub(super) const NEW_PARTITION: Position = Position {
    next: 0,
    stop: i64::MAX,
};

pub(super) struct GroupProgress<'a> {
    group: &'a str,
    /// `None` if the consumer commits from outside the group.
    membership: Option<Membership<'a>>,
    /// The last commit that the coordinator accepted.
    committed: Offsets,
    /// How far this process has printed. It is ahead of the group's offsets if a commit was refused.
    printed: Offsets,
    pub(super) interrupt: Interrupt,
}

impl<'a> GroupProgress<'a> {
    /// From here on, SIGINT and SIGTERM let the consumer commit and leave. A second signal ends the process at once.
    pub(super) fn new(group: &'a str, join: bool) -> Result<Self> {
        Ok(GroupProgress {
            group,
            membership: join.then(|| Membership::new(group, Protocol::Consumer)),
            committed: Offsets::new(),
            printed: Offsets::new(),
            interrupt: Interrupt::install()?,
        })
    }

    /// The records from this offset on were taken back from the printer.
    pub(super) fn note_unprinted(&mut self, partition: TopicPartition, offset: i64) {
        self.printed.insert(partition, offset);
    }

    pub(super) fn owns(&self, partition: &TopicPartition) -> bool {
        let membership = self.membership.as_ref();
        membership.is_none_or(|member| member.partitions().contains(partition))
    }

    /// Sends a heartbeat if one is due, and takes over the positions that other members have committed: in newly assigned partitions,
    /// and with `has_end` in all of theirs, to tell when the group has finished.
    pub(super) async fn heartbeat(
        &mut self,
        client: &mut Client,
        topics: &[&str],
        positions: &mut Positions,
        has_end: bool,
    ) -> Result<()> {
        let Some(member) = self.membership.as_mut().filter(|it| it.is_heartbeat_due()) else {
            return Ok(());
        };
        // A topic that a pattern has lost may come back with new offsets.
        self.printed
            .retain(|(topic, _), _| topics.contains(&topic.as_str()));
        let before = member.partitions().clone();
        if let Err(error) = member.heartbeat(client, topics).await {
            if code_of(&error) != Some(ErrorCode::UnsupportedVersion) {
                return Err(error);
            }
            self.membership = None;
            client.require_no_members(self.group).await?;
            output::warn(
                "millrace: the cluster does not support the consumer protocol; reading all partitions without joining the group",
            );
            return Ok(());
        }
        let gained = member.partitions().iter().any(|it| !before.contains(it));
        let shared = member.partitions().len() < positions.len();
        if !(gained || (shared && has_end)) {
            return Ok(());
        }
        for (key, offset) in client.committed(self.group).await? {
            if !topics.contains(&key.0.as_str()) || before.contains(&key) {
                continue;
            }
            if !has_end {
                positions.entry(key.clone()).or_insert(NEW_PARTITION);
            }
            if let Some(position) = positions.get_mut(&key) {
                position.next = offset.max(self.printed.get(&key).copied().unwrap_or(0));
            }
        }
        Ok(())
    }

    /// Commits the positions of this consumer's partitions, but no unread record. Returns false if
    /// it must rejoin the group first.
    pub(super) async fn commit(
        &mut self,
        client: &mut Client,
        positions: &Positions,
        first_unread: &Offsets,
    ) -> Result<bool> {
        let owned = positions.iter().filter(|(key, _)| self.owns(key));
        let offsets = owned.map(|(key, position)| (key.clone(), position.next));
        let mut offsets: Offsets = offsets.collect();
        self.printed.extend(offsets.clone());
        for (key, offset) in &mut offsets {
            *offset = first_unread.get(key).map_or(*offset, |it| *it.min(offset));
        }
        if offsets.is_empty() || offsets == self.committed {
            return Ok(true);
        }
        let accepted = match &mut self.membership {
            Some(member) => member.commit(client, &offsets).await?,
            None => {
                client.commit(self.group, None, &offsets).await?;
                true
            }
        };
        if accepted {
            self.committed = offsets;
        }
        Ok(accepted)
    }

    pub(super) async fn leave(&self, client: &mut Client) {
        if let Some(member) = &self.membership {
            member.leave(client).await;
        }
    }
}
