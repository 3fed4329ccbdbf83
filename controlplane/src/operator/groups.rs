//! Consumer groups: which there are, how far one has come, and changes of where it goes on.
//!
//! What a group has committed is the control plane's to say; who is in it, and where the logs end, brokers are asked.

use super::answers::{Answer, Form, TIME_MAX, print};
use super::kafka::{Body, Broker, Reader, check};
use super::moves;
use super::table::Table;
use anyhow::{Context, ensure};
use control_api::calls::{FetchOffsets, ListGroups, LoadGroups, SummarizeGroups};
use control_api::client::ControlClient;
use control_api::groups::{GroupSummaries, GroupSummary, StoredConsumers, StoredMembers};
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{MetadataImage, coordinator_shard};
use control_api::message::OffsetSelection;
use process_support::printable::Printable;
use serde_json::json;
use std::collections::BTreeMap;
use std::ops::Range;

/// By topic and number.
type Partition = (String, i32);

const CONSUMER_PROTOCOL: &str = "of the consumer protocol";

/// As ListOffsets has them.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// How many records a group has yet to read. Records below the log start are deleted and do not count.
pub fn lag_of(committed: i64, log: Range<i64>) -> i64 {
    log.end.saturating_sub(committed.max(log.start)).max(0)
}

/// Where a group is to go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Earliest,
    Latest,
    Offset(i64),
    /// So many records further, or back.
    Shift(i64),
    /// With the first record that is not older, in milliseconds since 1970.
    Time(i64),
}

impl Target {
    /// The new offset, clamped to the log. `at_time` is what ListOffsets found for [`Target::Time`].
    pub fn offset(self, log: Range<i64>, committed: Option<i64>, at_time: Option<i64>) -> i64 {
        let wanted = match self {
            Target::Earliest => log.start,
            Target::Latest => log.end,
            Target::Offset(offset) => offset,
            Target::Shift(by) => committed.unwrap_or(log.start).saturating_add(by),
            Target::Time(_) => at_time.filter(|offset| *offset >= 0).unwrap_or(log.end),
        };
        wanted.max(log.start).min(log.end)
    }
}

/// A row for each group.
pub(super) async fn table(client: &ControlClient) -> anyhow::Result<Table> {
    let mut table = Table::new(&["group", "committed_offsets", "protocol_type", "members"]);
    for group in all(client).await? {
        table.row([
            json!(group.name),
            json!(group.offsets),
            json!(group.protocol_type),
            json!(group.members),
        ]);
    }
    Ok(table)
}

/// All groups, asked for some at a time.
async fn all(client: &ControlClient) -> anyhow::Result<Vec<GroupSummary>> {
    let mut groups: Vec<GroupSummary> = Vec::new();
    loop {
        let after = groups.last().map(|group| group.name.clone());
        let page = client.call(ListGroups { after }, 3 * TIME_MAX).await;
        let GroupSummaries(page) = page.context("cannot list the groups")?;
        if page.is_empty() {
            return Ok(groups);
        }
        groups.extend(page);
    }
}

/// One group: a row for each partition that it reads or has committed anything for, and who reads it.
pub async fn describe_group(
    client: &ControlClient,
    name: &str,
    form: Form,
) -> anyhow::Result<Answer> {
    let image = moves::metadata(client).await?;
    let live = match consumers(client, &image, name).await? {
        Some(live) => live,
        None => match live(&image, name).await? {
            Some(live) => live,
            None => without_members(client, name).await?,
        },
    };
    let committed = committed(client, &image, name).await?;
    let mut readers: BTreeMap<Partition, Option<&Member>> =
        committed.keys().map(|one| (one.clone(), None)).collect();
    for member in &live.members {
        let own = member.assignment.iter().cloned();
        readers.extend(own.map(|partition| (partition, Some(member))));
    }
    let starts = offsets_at(&image, readers.keys(), EARLIEST).await?;
    let ends = offsets_at(&image, readers.keys(), LATEST).await?;
    let mut table = Table::new(&[
        "topic",
        "partition",
        "committed",
        "end",
        "lag",
        "member",
        "host",
    ]);
    for (partition, reader) in &readers {
        let committed = committed.get(partition).copied().flatten();
        let (start, end) = (starts.get(partition), ends.get(partition));
        let lag = start.zip(end).zip(committed);
        let lag = lag.map(|((start, end), committed)| lag_of(committed, *start..*end));
        table.row([
            json!(partition.0),
            json!(partition.1),
            json!(committed),
            json!(end),
            json!(lag),
            json!(reader.map(|member| &member.id)),
            json!(reader.map(|member| &member.host)),
        ]);
    }
    let (state, protocol) = (&live.state, &live.protocol);
    let members = live.members.len();
    let text = match form {
        Form::Json => {
            let described = json!({
                "group": name,
                "state": state,
                "protocol": protocol,
                "members": members,
                "partitions": table.json(),
            });
            format!("{described:#}\n")
        }
        Form::Table => {
            let rows = print(&table, form).text;
            let title = format!("{name}: {state}, {members} members {protocol}");
            format!("{}\n\n{rows}", Printable(&title))
        }
    };
    let healthy = true;
    Ok(Answer { text, healthy })
}

/// Has a group without members go on somewhere else: with all that it has committed, or with all partitions of these topics. Says what that
/// comes to, and does it only if told so.
pub async fn reset_group(
    client: &ControlClient,
    name: &str,
    topics: &[String],
    target: Target,
    execute: bool,
    form: Form,
) -> anyhow::Result<Answer> {
    let image = moves::metadata(client).await?;
    let committed = committed(client, &image, name).await?;
    let mut partitions: Vec<Partition> = committed.keys().cloned().collect();
    if !topics.is_empty() {
        partitions.clear();
    }
    for topic in topics {
        let record = image.topic(topic);
        let record = record.with_context(|| format!("topic {topic} does not exist"))?;
        let numbers = (0..).zip(&record.partitions);
        partitions.extend(numbers.map(|(number, _)| (topic.clone(), number)));
    }
    let first = offsets_at(&image, partitions.iter(), EARLIEST).await?;
    let end = offsets_at(&image, partitions.iter(), LATEST).await?;
    let timed = match target {
        Target::Time(ms) => offsets_at(&image, partitions.iter(), ms).await?,
        _ => BTreeMap::new(),
    };
    let mut table = Table::new(&["topic", "partition", "committed", "new"]);
    let mut changes = Vec::new();
    for partition in partitions {
        let known = first.get(&partition).zip(end.get(&partition));
        let (first, end) = known.with_context(|| {
            format!(
                "partition {} of topic {} has no leader",
                partition.1, partition.0
            )
        })?;
        let now = committed.get(&partition).copied().flatten();
        let new = target.offset(*first..*end, now, timed.get(&partition).copied());
        table.row([
            json!(partition.0),
            json!(partition.1),
            json!(now),
            json!(new),
        ]);
        changes.push((partition, new));
    }
    if execute {
        commit(&image, name, &changes).await?;
    }
    let mut answer = print(&table, form);
    if !execute && form == Form::Table {
        answer
            .text
            .push_str("\ndry run: add --execute to reset the offsets\n");
    }
    Ok(answer)
}

/// Removes groups without members, and all that they have committed.
pub async fn delete_groups(client: &ControlClient, names: &[String]) -> anyhow::Result<()> {
    const DELETE_GROUPS: i16 = 42;
    let image = moves::metadata(client).await?;
    for name in names {
        let mut broker = coordinator(&image, name).await?;
        let body = Body::default().array([name].into_iter(), |body, name| body.text(name));
        let answer = broker.ask(DELETE_GROUPS, 0, body).await?;
        let mut reader = Reader::new(&answer);
        reader.i32()?;
        for code in reader.array(|reader| reader.text().and_then(|_| reader.i16()))? {
            check(code).with_context(|| format!("cannot delete group {name}"))?;
        }
    }
    Ok(())
}

struct Live {
    state: String,
    protocol: String,
    members: Vec<Member>,
}

struct Member {
    id: String,
    host: String,
    assignment: Vec<Partition>,
}

async fn coordinator(image: &MetadataImage, group: &str) -> anyhow::Result<Broker> {
    let record = image.coordinators.get(coordinator_shard(group) as usize);
    let owner = record.and_then(|record| record.owner);
    Broker::connect(
        image,
        owner.context("the group has no coordinator; check that a broker is live")?,
    )
    .await
}

/// A group whose members speak the consumer protocol: of these the control plane knows what they read.
async fn consumers(
    client: &ControlClient,
    image: &MetadataImage,
    name: &str,
) -> anyhow::Result<Option<Live>> {
    // There is hardly a group between what is before its last letter and the name itself.
    let mut before = name.to_owned();
    before.pop();
    let mut after = Some(before);
    loop {
        let shards = vec![coordinator_shard(name)];
        let Ok(groups) = client
            .call(LoadGroups { shards, after }, 3 * TIME_MAX)
            .await
        else {
            // Below feature level 5 there are none.
            return Ok(None);
        };
        let Some(last) = groups.last() else {
            return Ok(None);
        };
        after = Some(last.name.clone());
        let is_behind = last.name.as_str() >= name;
        let found = groups.into_iter().find(|group| group.name == name);
        match found.map(|group| group.members) {
            Some(StoredMembers::Consumer(consumers)) => return Ok(Some(read_by(image, consumers))),
            Some(StoredMembers::Classic(_)) => return Ok(None),
            None if is_behind => return Ok(None),
            None => {}
        }
    }
}

fn read_by(image: &MetadataImage, consumers: StoredConsumers) -> Live {
    let members = consumers.members.into_iter().map(|member| {
        let assigned = member.assigned.iter().filter_map(|(topic, partition)| {
            let name = image.topics.get(topic)?.name.clone();
            Some((name, i32::try_from(*partition).ok()?))
        });
        Member {
            assignment: assigned.collect(),
            id: member.id,
            host: member.client_host,
        }
    });
    Live {
        state: format!("at epoch {}", consumers.epoch),
        protocol: CONSUMER_PROTOCOL.to_owned(),
        members: members.collect(),
    }
}

/// DescribeGroups does not know an empty group of the consumer protocol, but the controllers do.
async fn without_members(client: &ControlClient, name: &str) -> anyhow::Result<Live> {
    let groups = vec![name.to_owned()];
    let found = client.call(SummarizeGroups { groups }, 3 * TIME_MAX).await;
    let GroupSummaries(found) = found.context("cannot look up the group")?;
    let is_consumer = found.first().is_some_and(|group| group.is_consumer);
    ensure!(is_consumer, "group {name} does not exist");
    Ok(Live {
        state: "Empty".to_owned(),
        protocol: CONSUMER_PROTOCOL.to_owned(),
        members: Vec::new(),
    })
}

/// What the group's coordinator says of it, if it is a classic group.
async fn live(image: &MetadataImage, name: &str) -> anyhow::Result<Option<Live>> {
    const DESCRIBE_GROUPS: i16 = 15;
    let mut broker = coordinator(image, name).await?;
    let body = Body::default().array([name].into_iter(), Body::text);
    let answer = broker.ask(DESCRIBE_GROUPS, 0, body).await?;
    let groups = Reader::new(&answer).array(|reader| {
        check(reader.i16()?)?;
        reader.text()?;
        let (state, kind) = (reader.text()?, reader.text()?);
        let protocol = reader.text()?;
        let members = reader.array(|reader| {
            let (id, _client, host) = (reader.text()?, reader.text()?, reader.text()?);
            reader.bytes()?;
            let said = reader.bytes()?;
            let assignment = match kind.as_str() {
                "consumer" => assignment(said).unwrap_or_default(),
                // What others are assigned, only they know.
                _ => Vec::new(),
            };
            Ok(Member {
                id,
                host,
                assignment,
            })
        })?;
        Ok(Live {
            state,
            protocol,
            members,
        })
    })?;
    let live = groups
        .into_iter()
        .next()
        .context("the DescribeGroups response is empty")?;
    Ok((live.state != "Dead").then_some(live))
}

/// What a consumer was assigned (`ConsumerProtocolAssignment`), which begins in the same way in every version.
pub fn assignment(bytes: &[u8]) -> anyhow::Result<Vec<Partition>> {
    let mut reader = Reader::new(bytes);
    reader.i16()?;
    let topics = reader.array(|reader| Ok((reader.text()?, reader.array(Reader::i32)?)))?;
    let partitions = topics.into_iter().flat_map(|(topic, numbers)| {
        let numbers = numbers.into_iter();
        numbers.map(move |number| (topic.clone(), number))
    });
    Ok(partitions.collect())
}

/// `None` where the group committed a negative offset, which means that it has no position.
async fn committed(
    client: &ControlClient,
    image: &MetadataImage,
    name: &str,
) -> anyhow::Result<BTreeMap<Partition, Option<i64>>> {
    let (group, which) = (name.to_owned(), OffsetSelection::All);
    let committed = client
        .call(FetchOffsets { group, which }, 3 * TIME_MAX)
        .await;
    let committed = committed.context("cannot fetch the group's committed offsets")?;
    let name_of = |topic: &TopicId| Some(image.topics.get(topic)?.name.clone());
    let committed = committed.iter().filter_map(|one| {
        let number = i32::try_from(one.partition).ok()?;
        let offset = (one.offset >= 0).then_some(one.offset);
        Some(((name_of(&one.topic)?, number), offset))
    });
    Ok(committed.collect())
}

/// Where partitions begin, end, or are at a time; without those that nobody leads.
async fn offsets_at<'a>(
    image: &MetadataImage,
    partitions: impl Iterator<Item = &'a Partition>,
    timestamp: i64,
) -> anyhow::Result<BTreeMap<Partition, i64>> {
    const LIST_OFFSETS: i16 = 2;
    const CONSUMER: i32 = -1;
    let mut led: BTreeMap<BrokerId, Vec<&Partition>> = BTreeMap::new();
    for partition in partitions {
        let record = image.topic(&partition.0);
        let record = record.and_then(|topic| topic.partitions.get(partition.1 as usize));
        if let Some(leader) = record.and_then(|record| record.leader) {
            led.entry(leader).or_default().push(partition);
        }
    }
    let mut found = BTreeMap::new();
    for (leader, partitions) in led {
        let body = Body::default().i32(CONSUMER);
        let body = body.array(partitions.into_iter(), |body, (topic, number)| {
            let numbers = [number].into_iter();
            body.text(topic)
                .array(numbers, |body, number| body.i32(*number).i64(timestamp))
        });
        let answer = Broker::connect(image, leader)
            .await?
            .ask(LIST_OFFSETS, 1, body)
            .await?;
        let topics = Reader::new(&answer).array(|reader| {
            let topic = reader.text()?;
            let partitions = reader.array(|reader| {
                let (number, code) = (reader.i32()?, reader.i16()?);
                check(code)?;
                reader.i64()?;
                Ok((number, reader.i64()?))
            })?;
            Ok((topic, partitions))
        })?;
        for (topic, partitions) in topics {
            let partitions = partitions.into_iter();
            found.extend(partitions.map(|(number, offset)| ((topic.clone(), number), offset)));
        }
    }
    Ok(found)
}

/// As a client that is in no generation.
async fn commit(
    image: &MetadataImage,
    name: &str,
    changes: &[(Partition, i64)],
) -> anyhow::Result<()> {
    const OFFSET_COMMIT: i16 = 8;
    const AS_LONG_AS_OTHERS: i64 = -1;
    let body = Body::default().text(name).i32(-1).text("");
    let body = body.i64(AS_LONG_AS_OTHERS);
    let body = body.array(changes.iter(), |body, ((topic, number), offset)| {
        let one = [(number, offset)].into_iter();
        body.text(topic).array(one, |body, (number, offset)| {
            body.i32(*number).i64(*offset).text("")
        })
    });
    let answer = coordinator(image, name)
        .await?
        .ask(OFFSET_COMMIT, 2, body)
        .await?;
    let topics = Reader::new(&answer).array(|reader| {
        reader.text()?;
        reader.array(|reader| reader.i32().and_then(|_| reader.i16()))
    })?;
    let mut codes = topics.into_iter().flatten();
    codes.try_for_each(|code| check(code).context("cannot reset the offsets"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assignment_is_read_whatever_follows_it() {
        let said = b"\x00\x01\x00\x00\x00\x01\x00\x01t\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x05\xff\xff\xff\xff";
        let expected = vec![("t".to_owned(), 0), ("t".to_owned(), 5)];
        assert_eq!(assignment(said).unwrap(), expected);
        assert!(assignment(&said[..12]).is_err());
    }
}
