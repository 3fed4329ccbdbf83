//! `millrace mirror reverse`: makes this cluster's topics copies of the ones that were promoted from
//! them, and saves the records that those never got.

use super::records::{RecordReader, fetch};
use crate::topic::record_json::encode_bytes;
use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use control_api::handover::{CONFIG_KEY, Handover, RewindPoint};
use control_api::ids::TopicId;
use control_api::mirror::LastEpoch;
use dataplane::mirror::selection::Selection;
use kafka_client::error::{check, code_of};
use kafka_client::offsets::TopicPartition;
use kafka_client::{Client, ErrorCode};
use serde_json::json;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use wire::Array;
use wire::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use wire::messages::fetch::FetchPartition;

const TOPICS_PER_REQUEST: usize = 100;
const TOPIC_RESOURCE: i8 = 2;
const UNKNOWN_EPOCH: i32 = -1;

/// A topic here whose copy was promoted in the other cluster.
pub(crate) struct Pair {
    pub(crate) name: String,
    pub(crate) local_id: TopicId,
    pub(crate) partitions: usize,
    pub(crate) source_id: TopicId,
    pub(crate) handover: Handover,
}

/// What a reversal does with one partition.
pub(crate) struct PartitionPlan {
    pub(crate) point: RewindPoint,
    /// The offsets here whose records the other cluster lacks.
    pub(crate) left_behind: Range<i64>,
}

/// It is 0 for a partition that was added after the promotion.
pub(crate) fn cut_of(pairs: &[Pair], (name, number): &TopicPartition) -> i64 {
    let pair = pairs.iter().find(|it| it.name == *name);
    let cut = pair.and_then(|it| it.handover.cuts.get(&number.unsigned_abs()));
    cut.map_or(0, |it| it.end)
}

/// `promoted` is the cluster that has the handovers, and `former` the one that they came from.
pub(crate) async fn find_pairs(
    promoted: &mut Client,
    former: &mut Client,
    selection: &Selection,
) -> Result<Vec<Pair>> {
    let theirs = promoted.metadata(None).await?;
    let ours = former.metadata(None).await?;
    let names = ours.topics.keys().map(String::as_str);
    let names = names.filter(|it| selection.has_topic(it) && theirs.topics.contains_key(*it));
    let mut pairs = Vec::new();
    for names in Vec::from_iter(names).chunks(TOPICS_PER_REQUEST) {
        let of_former = former.topic_config_values(names, CONFIG_KEY).await?;
        for (name, text) in promoted.topic_config_values(names, CONFIG_KEY).await? {
            let handover: Handover = text.parse().map_err(anyhow::Error::msg)?;
            let ids = ours.topic_ids.get(&name).zip(theirs.topic_ids.get(&name));
            let Some((local_id, source_id)) = ids else {
                continue;
            };
            if handover.is_promoted && handover.source_id == TopicId(local_id.0) {
                // A reversal starts its record after the time of the one that it reverses.
                let later = of_former
                    .get(&name)
                    .and_then(|it| it.parse::<Handover>().ok());
                let later = later.filter(|it| {
                    it.source_id == TopicId(source_id.0)
                        && it.current_as_of_ms > handover.current_as_of_ms
                });
                ensure!(
                    !later.is_some_and(|it| it.is_promoted),
                    "topic {name} was promoted last in the cluster that this would overwrite; run the command against the other one"
                );
                pairs.push(Pair {
                    partitions: ours.topic(&name)?.len(),
                    local_id: TopicId(local_id.0),
                    source_id: TopicId(source_id.0),
                    handover,
                    name,
                });
            }
        }
    }
    for pair in &pairs {
        let name = &pair.name;
        let copied = theirs.topic(name)?.len();
        ensure!(
            pair.partitions <= copied,
            "topic {name} has {} partitions in the former source, and its copy has {copied}; add the others to the copy",
            pair.partitions
        );
        ensure!(
            !pair.handover.cuts.is_empty(),
            "topic {name} has no stored cut, because it was promoted below feature level 11 or a leader is missing; leave it out with --exclude-topic"
        );
    }
    Ok(pairs)
}

/// Waits until every leader knows that the topic is read-only.
pub(crate) async fn wait_until_frozen(here: &mut Client, pair: &Pair) -> Result<()> {
    let name = pair.name.as_str();
    let keys = [CONFIG_KEY];
    let resources = [DescribeConfigsResource {
        resource_type: TOPIC_RESOURCE,
        resource_name: name,
        configuration_keys: Some(Array::from(&keys)),
    }];
    let request = DescribeConfigsRequest {
        resources: Array::from(&resources),
        ..Default::default()
    };
    let waiting = kafka_client::retry(async || {
        let metadata = here.metadata(Some(&[name])).await?;
        let leaders = (0..pair.partitions as i32).map(|it| metadata.leader(name, it));
        for leader in leaders.collect::<Result<BTreeSet<_>>>()? {
            let asking = here.call(leader, &request, |response| {
                let mut configs = response.results.iter().flat_map(|it| it.configs.iter());
                let handover = configs
                    .next()
                    .and_then(|it| it.value?.parse::<Handover>().ok());
                match handover.is_some_and(|it| !it.is_promoted) {
                    true => Ok(()),
                    false => check(ErrorCode::LeaderNotAvailable.code(), None),
                }
            });
            asking.await?;
        }
        Ok(())
    });
    (waiting.await)
        .with_context(|| format!("a leader of topic {name} does not know yet that it is read-only"))
}

/// Fails while a transaction is open, because its outcome decides what is left behind.
pub(crate) async fn plan(
    here: &mut Client,
    source: &mut Client,
    pair: &Pair,
) -> Result<Vec<PartitionPlan>> {
    let partitions = Vec::from_iter((0..pair.partitions as i32).map(|it| (pair.name.clone(), it)));
    let ranges = here.log_ranges(&partitions).await?;
    let stable_ends = here.last_stable_offsets(&partitions).await?;
    let source_ranges = source.log_ranges(&partitions).await?;
    let mut plans = Vec::new();
    for partition in &partitions {
        let (name, number) = partition;
        let no_leader = || format!("{name}-{number} has no leader in one of the clusters");
        let log = ranges.get(partition).with_context(no_leader)?;
        let source_log = source_ranges.get(partition).with_context(no_leader)?;
        ensure!(
            stable_ends.get(partition) == Some(&log.end),
            "{name}-{number} has an open transaction; run the command again once it has timed out"
        );
        // A partition without a cut was added after the promotion.
        let cut = pair.handover.cuts.get(&number.unsigned_abs()).copied();
        let common = match cut {
            Some(cut) => common_prefix(here, partition, log, cut).await?,
            None => CommonPrefix::default(),
        };
        let mut point = RewindPoint::default();
        point.offset = common.verified_end.min(source_log.end);
        point.source_epoch = epoch_before(source, partition, source_log, point.offset).await?;
        point.drops_records = point.offset < log.end;
        plans.push(PartitionPlan {
            point,
            left_behind: common.likely_end.min(source_log.end).max(log.start)..log.end,
        });
    }
    Ok(plans)
}

#[derive(Default)]
struct CommonPrefix {
    /// Both logs have the same records below it.
    verified_end: i64,
    /// The records here are saved from this offset on.
    likely_end: i64,
}

/// This log may have lost records since they were copied. The epoch of the last one tells.
async fn common_prefix(
    here: &mut Client,
    partition: &TopicPartition,
    log: &Range<i64>,
    cut: LastEpoch,
) -> Result<CommonPrefix> {
    let end = cut.end.min(log.end);
    let unverified = |likely_end| CommonPrefix {
        verified_end: 0,
        likely_end,
    };
    let verified = |end| CommonPrefix {
        verified_end: end,
        likely_end: end,
    };
    // Below -1, the copy was empty at its cut.
    if cut.source_epoch < UNKNOWN_EPOCH || end <= log.start {
        return Ok(verified(end));
    }
    if cut.source_epoch == UNKNOWN_EPOCH {
        return Ok(unverified(end));
    }
    let position = FetchPartition {
        fetch_offset: end,
        last_fetched_epoch: cut.source_epoch,
        ..Default::default()
    };
    let diverging = fetch(here, partition, position, |data| {
        Ok(data.diverging_epoch.clone())
    })
    .await;
    Ok(match diverging {
        Ok(it) if it.end_offset < 0 => verified(end),
        Ok(it) if it.epoch == cut.source_epoch => verified(it.end_offset.min(end)),
        Ok(_) => unverified(0),
        Err(error) if code_of(&error) == Some(ErrorCode::OffsetOutOfRange) => unverified(0),
        Err(error) => return Err(error),
    })
}

/// The leader epoch of the batch that has the offset before `end`.
async fn epoch_before(
    client: &mut Client,
    partition: &TopicPartition,
    log: &Range<i64>,
    end: i64,
) -> Result<i32> {
    if end <= log.start {
        return Ok(UNKNOWN_EPOCH);
    }
    let position = FetchPartition {
        fetch_offset: end - 1,
        partition_max_bytes: 1,
        ..Default::default()
    };
    let epoch = fetch(client, partition, position, |data| {
        let first = data
            .records
            .unwrap_or_default()
            .batches()
            .next()
            .and_then(Result::ok);
        let covering = first.filter(|it| it.header.base_offset < end);
        Ok(covering.map_or(UNKNOWN_EPOCH, |it| it.header.partition_leader_epoch))
    });
    epoch.await
}

/// The records of one topic that a reversal has saved.
pub(crate) struct Saved {
    pub(crate) records: u64,
    pub(crate) file: Option<PathBuf>,
}

/// Writes one line of JSON for each record. The file stays hidden until [`publish`].
pub(crate) async fn save(
    here: &mut Client,
    pair: &Pair,
    plans: &[PartitionPlan],
    directory: Option<&Path>,
) -> Result<Saved> {
    let name = &pair.name;
    let mut output: Option<(PathBuf, BufWriter<File>)> = None;
    let mut records = 0;
    for (number, plan) in (0..).zip(plans) {
        let partition = (name.clone(), number);
        let mut reader = RecordReader::new(&partition, plan.left_behind.clone());
        while let Some(record) = reader.next(here).await? {
            let Some(directory) = directory else {
                bail!(
                    "topic {name} has records that the source lacks; name a directory for them with --save-to"
                );
            };
            let (_, file) = match &mut output {
                Some(output) => output,
                None => output.insert(create_file(directory, name)?),
            };
            let encode = |bytes: &Option<Vec<u8>>| bytes.as_ref().map(|it| STANDARD.encode(it));
            let headers = record.headers.iter();
            let headers = headers.map(
                |(key, value)| json!({ "key": encode_bytes(Some(key)), "value": encode(value) }),
            );
            let line = json!({
                "topic": name,
                "partition": number,
                "offset": record.offset,
                "timestamp": record.timestamp,
                "key": encode(&record.key),
                "value": encode(&record.value),
                "headers": Vec::from_iter(headers),
                "encoding": "base64",
            });
            writeln!(file, "{line}").context("cannot save a record")?;
            records += 1;
        }
    }
    let Some((path, mut file)) = output else {
        return Ok(Saved {
            records,
            file: None,
        });
    };
    let synced = file.flush().and_then(|()| file.get_ref().sync_all());
    synced.with_context(|| format!("cannot write {}", path.display()))?;
    Ok(Saved {
        records,
        file: Some(path),
    })
}

/// Gives a saved file its name, durably. If an interrupted reversal has saved the same records, that
/// file is used, so that a replay of the directory does not repeat them.
pub(crate) fn publish(hidden: &Path, topic: &str) -> Result<PathBuf> {
    let directory = hidden.parent().context("the file has no directory")?;
    let publishing = || {
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            if path.extension().is_some_and(|it| it == "jsonl") && are_equal(&path, hidden)? {
                return std::fs::remove_file(hidden).map(|()| path);
            }
        }
        let time = chrono::Utc::now().format("%Y%m%dT%H%M%S%.3fZ");
        let path = directory.join(format!("{topic:.200}-{time}.jsonl"));
        std::fs::rename(hidden, &path).map(|()| path)
    };
    let published = publishing().and_then(|path| File::open(directory)?.sync_all().map(|()| path));
    published.with_context(|| format!("cannot save the records in {}", directory.display()))
}

fn are_equal(one: &Path, other: &Path) -> std::io::Result<bool> {
    if one.metadata()?.len() != other.metadata()?.len() {
        return Ok(false);
    }
    let bytes = |path| File::open(path).map(|it| BufReader::new(it).bytes());
    for (one, other) in bytes(one)?.zip(bytes(other)?) {
        if one? != other? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn create_file(directory: &Path, topic: &str) -> Result<(PathBuf, BufWriter<File>)> {
    let path = directory.join(format!(".{topic:.200}.partial"));
    let created = std::fs::create_dir_all(directory).and_then(|()| {
        File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&path)
    });
    let file = created.with_context(|| format!("cannot create {}", path.display()))?;
    Ok((path, BufWriter::new(file)))
}
