//! Consumer groups: which there are, how far one has come, and changes of where it goes on.
//!
//! What a group has committed is the control plane's to say; who is in it, and where the logs end, brokers are asked.

use super::answers::{Answer, Form, TIME_MAX, print};
use super::table::Table;
use super::waiting::metadata;
use anyhow::Context;
use control_api::calls::{FetchOffsets, ListGroups, LoadGroups};
use control_api::client::ControlClient;
use control_api::groups::{GroupSummaries, GroupSummary, StoredConsumers, StoredMembers};
use control_api::ids::TopicId;
use control_api::image::{MetadataImage, coordinator_shard};
use control_api::message::OffsetSelection;
use kafka_client::settings::Settings;
use kafka_client::share_groups::SHARE;
use kafka_client::{Client, address_of};
use process_support::printable::Printable;
use serde_json::json;
use std::collections::BTreeMap;
use std::ops::Range;

/// By topic and number.
type Partition = (String, i32);

const CONSUMER_PROTOCOL: &str = "of the consumer protocol";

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
    let image = metadata(client).await?;
    let live = match consumers(client, &image, name).await? {
        Some(live) => live,
        None => live(&image, name).await?,
    };
    let committed = committed(client, &image, name).await?;
    let mut readers: BTreeMap<Partition, Option<&Member>> =
        committed.keys().map(|one| (one.clone(), None)).collect();
    for member in &live.members {
        let own = member.assignment.iter().cloned();
        readers.extend(own.map(|partition| (partition, Some(member))));
    }
    let keys: Vec<Partition> = readers.keys().cloned().collect();
    let logs = with_brokers(&image, async move |it| it.log_ranges(&keys).await).await?;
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
        let log = logs.get(partition);
        let lag = log.zip(committed).map(|(log, at)| lag_of(at, log.clone()));
        table.row([
            json!(partition.0),
            json!(partition.1),
            json!(committed),
            json!(log.map(|it| it.end)),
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
    let image = metadata(client).await?;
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
    let (keys, group) = (partitions.clone(), name.to_owned());
    let (logs, timed) = with_brokers(&image, async move |it| {
        let described = it.describe_group(&group).await.ok().flatten();
        anyhow::ensure!(
            described.is_none_or(|it| it.kind != SHARE),
            "{group} is a share group; use `millrace group reset-offsets`"
        );
        let timed = match target {
            // ListOffsets gives negative timestamps other meanings.
            Target::Time(ms) => it.offsets_at(&keys, ms.max(0)).await?,
            _ => BTreeMap::new(),
        };
        Ok((it.log_ranges(&keys).await?, timed))
    })
    .await?;
    let mut table = Table::new(&["topic", "partition", "committed", "new"]);
    let mut changes = BTreeMap::new();
    for partition in partitions {
        let log = logs.get(&partition).with_context(|| {
            format!(
                "partition {} of topic {} has no leader",
                partition.1, partition.0
            )
        })?;
        let now = committed.get(&partition).copied().flatten();
        let new = target.offset(log.clone(), now, timed.get(&partition).copied());
        table.row([
            json!(partition.0),
            json!(partition.1),
            json!(now),
            json!(new),
        ]);
        changes.insert(partition, new);
    }
    if execute {
        let name = name.to_owned();
        with_brokers(&image, async move |it| {
            it.commit(&name, None, &changes).await
        })
        .await?;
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
    let (image, names) = (metadata(client).await?, names.to_vec());
    with_brokers(&image, async move |it| {
        for name in names {
            let deleted = it.delete_group(&name).await;
            deleted.with_context(|| format!("cannot delete group {name}"))?;
        }
        Ok(())
    })
    .await
}

/// Runs a Kafka client against the brokers of the controllers' cluster.
pub async fn ask_brokers<T: Send + 'static>(
    client: &ControlClient,
    work: impl AsyncFnOnce(&mut Client) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    with_brokers(&metadata(client).await?, work).await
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

/// Runs a Kafka client with the settings of this process, on a thread of its own. Without `bootstrap.servers` in them, it connects to
/// the addresses that the brokers have registered.
async fn with_brokers<T: Send + 'static>(
    image: &MetadataImage,
    work: impl AsyncFnOnce(&mut Client) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let settings = Settings::of_process();
    let mut bootstrap = settings.bootstrap_addresses(Vec::new())?;
    if bootstrap.is_empty() {
        bootstrap.extend(
            image
                .live_brokers()
                .map(|it| address_of(&it.host, it.port.into())),
        );
    }
    anyhow::ensure!(!bootstrap.is_empty(), "no broker is live");
    let cluster_id = image.cluster_id.clone();
    let run = move || {
        kafka_client::block_on(async {
            let mut client = Client::connect(bootstrap, settings).await?;
            anyhow::ensure!(
                client.metadata(Some(&[])).await?.cluster_id == Some(cluster_id),
                "the brokers belong to another cluster than the controllers; check bootstrap.servers of --command-config"
            );
            work(&mut client).await
        })
    };
    tokio::task::spawn_blocking(run).await?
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
            Some(StoredMembers::Classic(_) | StoredMembers::Roster(_)) => return Ok(None),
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

/// What the group's coordinator says of it.
async fn live(image: &MetadataImage, name: &str) -> anyhow::Result<Live> {
    let owned = name.to_owned();
    let group = with_brokers(image, async move |it| it.describe_group(&owned).await).await?;
    let group = group.with_context(|| format!("group {name} does not exist"))?;
    let members = group.members.into_iter().map(|member| Member {
        id: member.id,
        host: member.host,
        assignment: member.assignment,
    });
    Ok(Live {
        state: group.state,
        protocol: match group.kind {
            "consumer" => CONSUMER_PROTOCOL.to_owned(),
            _ => group.assignor,
        },
        members: members.collect(),
    })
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
