//! Copies the groups' committed offsets. Each is capped at the local high watermark, so that no group skips a record, and has no leader
//! epoch, because the source's epochs mean nothing here.

use super::round::Topic;
use crate::io::Io;
use crate::mirror::selection::Selection;
use crate::mirror::source::Source;
use anyhow::{Context, Result};
use control_api::calls::{ExportOffsets, ImportOffsets};
use control_api::groups::PartitionOffset;
use control_api::message::ControlError;
use control_api::mirror::{ImportKind, ImportedOffsets};
use control_api::share::PartitionId;
use kafka_client::Client;
use kafka_client::error::code_of;
use kafka_client::groups::Commits;
use kafka_client::offsets::TopicPartition;
use kafka_client::share_groups::SHARE;
use siphasher::sip::SipHasher13;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::rc::Rc;
use wire::ErrorCode;

/// Unchanged offsets are imported again once in this time, so that they do not expire here.
const RENEWAL_MS: i64 = 600_000;
/// Well below the size of a command.
const CALL_BYTES_MAX: usize = 256 << 10;
/// Beside its metadata.
const OFFSET_BYTES: usize = 80;
/// With the longest metadata, a part still fits a command.
const OFFSETS_PER_PART_MAX: usize = 100;
const GROUPS_PER_REQUEST_MAX: usize = 100;
const COUNTER_BITS: u32 = 40;

pub(super) struct GroupCopier {
    coordinator_epoch: i32,
    imports: Rc<Cell<u64>>,
    /// The groups that have offsets in the mirror's topics, each with a hash of what was last imported.
    known: BTreeMap<String, Option<u64>>,
    /// The same for share groups.
    known_shares: BTreeMap<String, Option<u64>>,
}

#[derive(Default)]
pub(super) struct Outcome {
    pub(super) problems: Vec<String>,
    /// The groups of these topics that have members at the source.
    pub(super) active: Vec<String>,
}

impl GroupCopier {
    pub(super) fn new(coordinator_epoch: i32, imports: Rc<Cell<u64>>) -> Self {
        GroupCopier {
            coordinator_epoch,
            imports,
            known: BTreeMap::new(),
            known_shares: BTreeMap::new(),
        }
    }

    /// The `is_final` copy, before a promotion, trusts no earlier one, waits for open transactions, and removes what the source has lost.
    pub(super) async fn copy<I: Io>(
        &mut self,
        source: &Source<I>,
        client: &mut Client,
        selection: &Selection,
        topics: &[&Topic],
        is_final: bool,
    ) -> Result<Outcome> {
        let mut outcome = Outcome::default();
        let image = source.shard.image();
        let topics = topics.iter().filter(|it| image.mirrors.is_read_only(it.id));
        let topics = BTreeMap::from_iter(topics.map(|it| (it.name.as_str(), *it)));
        if topics.is_empty() {
            return Ok(outcome);
        }
        let mut here = match is_final {
            true => offsets_here(source, &topics).await?,
            false => BTreeMap::new(),
        };
        here.retain(|group, _| selection.has_group(group));
        let mut listed = client
            .list_groups()
            .await
            .context("cannot list the source's groups")?;
        listed.retain(|name, _| selection.has_group(name));
        let mut share_groups =
            BTreeMap::from_iter(self.known_shares.keys().map(|it| (it.clone(), false)));
        listed.retain(|name, group| {
            let is_share_group = group.kind.eq_ignore_ascii_case(SHARE);
            share_groups.extend(is_share_group.then(|| (name.clone(), has_members(&group.state))));
            !is_share_group
        });
        for (group, is_active) in share_groups {
            let copying = self.copy_share_group(
                source,
                client,
                &group,
                &topics,
                is_final,
                &mut outcome.problems,
            );
            let uses_topics = copying.await?;
            outcome
                .active
                .extend((uses_topics && is_active).then_some(group));
        }
        // A listing misses the groups whose coordinator is changing.
        let names = BTreeSet::from_iter(
            listed
                .keys()
                .chain(self.known.keys())
                .chain(here.keys())
                .cloned(),
        );
        let mut by_coordinator: BTreeMap<Option<i32>, Vec<&str>> = BTreeMap::new();
        for name in &names {
            by_coordinator
                .entry(listed.get(name).map(|it| it.coordinator))
                .or_default()
                .push(name);
        }
        let brokers = client.metadata(Some(&[])).await?.brokers;
        for (coordinator, names) in &by_coordinator {
            let address = coordinator.and_then(|id| brokers.get(&id));
            for names in names.chunks(GROUPS_PER_REQUEST_MAX) {
                let mut imports = Vec::new();
                for (group, commits) in
                    read(client, address, names, is_final, &mut outcome.problems).await?
                {
                    let removed = here.remove(&group).unwrap_or_default().into_iter();
                    let removed = Vec::from_iter(
                        removed
                            .filter(|(key, _)| !commits.contains_key(key))
                            .map(|it| it.1),
                    );
                    let offsets = translate(commits, &topics, source.shard.io.clock().latest_ms);
                    let is_active = listed.get(&group).is_some_and(|it| has_members(&it.state));
                    outcome
                        .active
                        .extend((is_active && !offsets.is_empty()).then(|| group.clone()));
                    let hash = (!offsets.is_empty()).then(|| hash_of(&offsets));
                    let is_news = match hash {
                        Some(_) => self.known.insert(group.clone(), hash) != Some(hash) || is_final,
                        None => !removed.is_empty(),
                    };
                    if hash.is_none() && !is_final {
                        self.known.remove(&group);
                    }
                    if is_news {
                        self.split(
                            &group,
                            ImportKind::Commits,
                            &offsets,
                            &removed,
                            &mut imports,
                        );
                    }
                }
                self.import(source, imports, &mut outcome.problems).await;
            }
        }
        outcome.problems.dedup();
        Ok(outcome)
    }

    /// Copies the start offsets. Returns whether the group has any in these topics.
    async fn copy_share_group<I: Io>(
        &mut self,
        source: &Source<I>,
        client: &mut Client,
        group: &str,
        topics: &BTreeMap<&str, &Topic>,
        is_final: bool,
        problems: &mut Vec<String>,
    ) -> Result<bool> {
        let starts = match client.share_offsets(group).await {
            Ok(starts) => starts,
            Err(error) if code_of(&error) == Some(ErrorCode::GroupIdNotFound) => BTreeMap::new(),
            Err(error) if code_of(&error).is_some() => {
                problems.push(format!("{error:#}"));
                return Ok(false);
            }
            Err(error) => return Err(error),
        };
        if starts.is_empty() {
            self.known_shares.remove(group);
        }
        let unfinished = starts.iter().filter(|(key, it)| {
            is_final && it.lag > Some(0) && topics.contains_key(key.0.as_str())
        });
        let unfinished = Vec::from_iter(unfinished.map(|(key, _)| key.clone()));
        if !unfinished.is_empty() {
            let logs = client.log_ranges(&unfinished).await?;
            let mut logs = logs.iter();
            let repeating = logs.find(|(key, log)| {
                starts
                    .get(*key)
                    .is_some_and(|it| it.is_partly_finished(log))
            });
            problems.extend(repeating.map(|((topic, number), _)| {
                format!(
                    "share group {group} would repeat records of {topic}-{number}, because only its \
                     start offset moves; let it finish that partition"
                )
            }));
        }
        let starts = starts.into_iter().filter(|(_, it)| it.start >= 0);
        let commits = starts.map(|(key, it)| {
            // Kafka's start offset trails the last acknowledgements. The end was read before the lag.
            let topic = topics.get(key.0.as_str()).filter(|_| it.lag == Some(0));
            let end = topic.and_then(|topic| *topic.source_ends.get(key.1 as usize)?);
            (key, (it.start.max(end.unwrap_or(0)), String::new()))
        });
        let commits = commits.collect();
        let offsets = translate(commits, topics, source.shard.io.clock().latest_ms);
        if offsets.is_empty() {
            return Ok(false);
        }
        let hash = Some(hash_of(&offsets));
        if self.known_shares.insert(group.to_owned(), hash) != Some(hash) || is_final {
            let mut imports = Vec::new();
            self.split(group, ImportKind::ShareStarts, &offsets, &[], &mut imports);
            self.import(source, imports, problems).await;
        }
        Ok(true)
    }

    fn split(
        &self,
        group: &str,
        kind: ImportKind,
        offsets: &[PartitionOffset],
        removed: &[PartitionId],
        imports: &mut Vec<ImportedOffsets>,
    ) {
        self.imports.update(|it| it + 1);
        let sequence =
            u64::from(self.coordinator_epoch.unsigned_abs()) << COUNTER_BITS | self.imports.get();
        let part = |offsets: &[PartitionOffset], removed: &[PartitionId]| ImportedOffsets {
            group: group.to_owned(),
            sequence,
            offsets: offsets.to_vec(),
            removed: removed.to_vec(),
            kind,
        };
        imports.extend(offsets.chunks(OFFSETS_PER_PART_MAX).map(|it| part(it, &[])));
        imports.extend(removed.chunks(OFFSETS_PER_PART_MAX).map(|it| part(&[], it)));
    }

    async fn import<I: Io>(
        &mut self,
        source: &Source<I>,
        mut imports: Vec<ImportedOffsets>,
        problems: &mut Vec<String>,
    ) {
        while !imports.is_empty() {
            let mut bytes = 0;
            let fits = |it: &&ImportedOffsets| {
                let metadata: usize = it.offsets.iter().map(|it| it.metadata.len()).sum();
                bytes += it.group.len()
                    + metadata
                    + OFFSET_BYTES * (1 + it.offsets.len() + it.removed.len());
                bytes <= CALL_BYTES_MAX
            };
            let count = imports.iter().take_while(fits).count().max(1);
            let call = Vec::from_iter(imports.drain(..count));
            let groups = Vec::from_iter(call.iter().map(|it| it.group.clone()));
            let results = source
                .shard
                .peers
                .call_controller_batch(ImportOffsets(call))
                .await;
            for (group, result) in groups.into_iter().zip(results) {
                problems.push(match result {
                    Ok(()) => continue,
                    Err(ControlError::FencedCommit) => format!("group {group} has been used here on topics that are not promoted, so those offsets are not copied; stop that, and delete them here"),
                    Err(error) => format!("cannot store the offsets of group {group}: {error}"),
                });
                match self.known_shares.get_mut(&group) {
                    Some(hash) => *hash = None,
                    None => _ = self.known.insert(group, None),
                }
            }
        }
    }
}

fn has_members(state: &str) -> bool {
    !["Empty", "Dead"].contains(&state)
}

/// Asks the coordinator at `address` for all groups together, and then looks up each group that it did not serve.
async fn read(
    client: &mut Client,
    address: Option<&String>,
    groups: &[&str],
    require_stable: bool,
    problems: &mut Vec<String>,
) -> Result<BTreeMap<String, Commits>> {
    let mut found = match address {
        Some(address) => {
            client
                .commits_of_groups(address, groups, require_stable)
                .await?
        }
        None => BTreeMap::new(),
    };
    let mut all = BTreeMap::new();
    for group in groups {
        let commits = match found.remove(*group) {
            Some(commits) => Ok(commits),
            None => client.commits(group, require_stable).await,
        };
        match commits {
            Ok(commits) => drop(all.insert((*group).to_owned(), commits)),
            Err(error) if code_of(&error) == Some(ErrorCode::GroupIdNotFound) => {
                drop(all.insert((*group).to_owned(), Commits::new()))
            }
            Err(error) if code_of(&error).is_some() => problems.push(format!("{error:#}")),
            Err(error) => return Err(error),
        }
    }
    Ok(all)
}

/// The partitions of these topics in which each group has an offset here, by name and by id.
async fn offsets_here<I: Io>(
    source: &Source<I>,
    topics: &BTreeMap<&str, &Topic>,
) -> Result<BTreeMap<String, Vec<(TopicPartition, PartitionId)>>> {
    let names = BTreeMap::from_iter(topics.values().map(|it| (it.id, &it.name)));
    let (mut groups, mut after) = (BTreeMap::<String, Vec<_>>::new(), None);
    loop {
        let page = source
            .shard
            .peers
            .call_controller(ExportOffsets { after })
            .await?;
        after = page.last_key();
        for (group, offsets) in page.0 {
            let own = offsets.iter().filter_map(|it| {
                Some((
                    ((*names.get(&it.topic)?).clone(), it.partition as i32),
                    (it.topic, it.partition),
                ))
            });
            let own = Vec::from_iter(own);
            if !own.is_empty() {
                groups.entry(group).or_default().extend(own);
            }
        }
        if after.is_none() {
            return Ok(groups);
        }
    }
}

/// Leaves out the partitions that have no leader here.
fn translate(
    commits: Commits,
    topics: &BTreeMap<&str, &Topic>,
    now_ms: i64,
) -> Vec<PartitionOffset> {
    let offsets = commits
        .into_iter()
        .filter_map(|((name, number), (offset, metadata))| {
            let (topic, partition) = (topics.get(name.as_str())?, u32::try_from(number).ok()?);
            let end = (*topic.local_ends.get(partition as usize)?)?;
            Some(PartitionOffset {
                topic: topic.id,
                partition,
                offset: offset.min(end),
                leader_epoch: -1,
                metadata,
                timestamp_ms: now_ms,
                retention_ms: -1,
            })
        });
    offsets.collect()
}

fn hash_of(offsets: &[PartitionOffset]) -> u64 {
    let mut hasher = SipHasher13::new();
    for it in offsets {
        (
            it.topic,
            it.partition,
            it.offset,
            &it.metadata,
            it.timestamp_ms / RENEWAL_MS,
        )
            .hash(&mut hasher);
    }
    hasher.finish()
}
