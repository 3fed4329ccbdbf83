//! The position of `millrace topic consume` in each partition, and how `--group` shares the partitions and stores the positions.

use super::membership::Membership;
use crate::output;
use anyhow::{Context, Result};
use kafka_client::Client;
use kafka_client::error::code_of;
use kafka_client::offsets::Offsets;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use wire::ErrorCode;

/// For each partition, the next offset to print and the offset to stop at.
pub(super) type Positions = BTreeMap<i32, (i64, i64)>;

/// The position in a partition that was added after the start.
pub(super) const NEW_PARTITION: (i64, i64) = (0, i64::MAX);

pub(super) struct GroupProgress<'a> {
    group: &'a str,
    topic: &'a str,
    /// `None` if the consumer commits from outside the group.
    membership: Option<Membership<'a>>,
    /// The last commit that the coordinator accepted.
    committed: Offsets,
    /// How far this process has printed. It is ahead of the group's offsets if a commit was refused.
    printed: Offsets,
    interrupted: Arc<AtomicBool>,
}

impl<'a> GroupProgress<'a> {
    /// From here on, SIGINT and SIGTERM let the consumer commit and leave. A second signal ends the process at once.
    pub(super) fn new(group: &'a str, topic: &'a str, join: bool) -> Result<Self> {
        let interrupted = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM] {
            flag::register_conditional_default(signal, Arc::clone(&interrupted))
                .and_then(|_| flag::register(signal, Arc::clone(&interrupted)))
                .context("cannot handle signals")?;
        }
        Ok(GroupProgress {
            group,
            topic,
            membership: join.then(|| Membership::new(group, topic)),
            committed: Offsets::new(),
            printed: Offsets::new(),
            interrupted,
        })
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    pub(super) fn owns(&self, index: i32) -> bool {
        let membership = self.membership.as_ref();
        membership.is_none_or(|member| member.partitions().contains(&index))
    }

    /// Sends a heartbeat if one is due, and takes over the positions that other members have committed: in newly assigned partitions,
    /// and with `until_end` in all of theirs, to tell when the group has finished.
    pub(super) async fn heartbeat(
        &mut self,
        client: &mut Client,
        positions: &mut Positions,
        until_end: bool,
    ) -> Result<()> {
        let Some(member) = self.membership.as_mut().filter(|it| it.is_heartbeat_due()) else {
            return Ok(());
        };
        let before = member.partitions().to_vec();
        if let Err(error) = member.heartbeat(client).await {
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
        if !(gained || (shared && until_end)) {
            return Ok(());
        }
        for (key, offset) in client.committed(self.group).await? {
            if key.0 != self.topic || before.contains(&key.1) {
                continue;
            }
            if !until_end {
                positions.entry(key.1).or_insert(NEW_PARTITION);
            }
            if let Some((next, _)) = positions.get_mut(&key.1) {
                *next = offset.max(self.printed.get(&key).copied().unwrap_or(0));
            }
        }
        Ok(())
    }

    /// Commits the positions of this consumer's partitions. Returns false if it must rejoin the group first.
    pub(super) async fn commit(
        &mut self,
        client: &mut Client,
        positions: &Positions,
    ) -> Result<bool> {
        let owned = positions.iter().filter(|(index, _)| self.owns(**index));
        let offsets = owned.map(|(index, (next, _))| ((self.topic.to_owned(), *index), *next));
        let offsets: Offsets = offsets.collect();
        if offsets.is_empty() || offsets == self.committed {
            return Ok(true);
        }
        self.printed.extend(offsets.clone());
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
