//! `millrace topic consume`: its flags, and the choice of a consumer.

use super::bounds::Bounds;
use super::consumer::Consumer;
use super::printer::{PrintOptions, Printer};
use super::progress::GroupProgress;
use super::share_consumer;
use super::subscription::Subscription;
use crate::output::Format;
use crate::schema::codec::Decoder;
use crate::schema::{Registry, RegistryOption};
use crate::target::Access;
use anyhow::Result;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, value_parser};
use kafka_client::offsets::{Offsets, TopicPartition};
use kafka_client::{Client, retry};

#[derive(Args)]
pub(super) struct Consume {
    /// The topics to read. With --json, each line is an object with topic, partition, offset, timestamp, key, value and headers
    #[arg(required = true)]
    topic: Vec<String>,
    /// Treat each TOPIC as a regular expression that must match a whole name. Without an end or --partition, also read topics that are created later
    #[arg(short, long)]
    regex: bool,
    #[command(flatten)]
    bounds: Bounds,
    /// Read only these partitions of each topic, separated by commas [default: all]
    #[arg(short, long, value_delimiter = ',', value_parser = value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// Exit after N records
    #[arg(short = 'n', long, alias = "num", value_name = "N")]
    count: Option<u64>,
    /// Join this consumer group, share the partitions with its members, and commit what is printed. With --partition, use the group's
    /// offsets without joining; it must then have no members
    #[arg(short, long, value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Join this share group, and acknowledge the records that are printed. The group's configs decide where it starts
    #[arg(
        long,
        value_name = "GROUP",
        conflicts_with_all = ["group", "partition", "offset", "start_time", "end_offset", "end_time", "read_committed", "read_uncommitted"],
        value_parser = NonEmptyStringValueParser::new()
    )]
    share_group: Option<String>,
    #[command(flatten)]
    print: PrintOptions,
    /// Print Avro, Protobuf and JSON Schema data as JSON, with the schemas of the registry. Keys and
    /// values without a schema id stay as they are
    #[arg(long)]
    decode: bool,
    #[command(flatten)]
    registry: RegistryOption,
}

impl Consume {
    pub(super) fn registry(&self) -> Option<&RegistryOption> {
        self.decode.then_some(&self.registry)
    }

    pub(super) fn access(&self) -> Access {
        match self.group.is_some() || self.share_group.is_some() {
            true => Access::Stream,
            false => Access::Read,
        }
    }
}

pub(super) async fn run(
    client: &mut Client,
    options: &Consume,
    registry: Option<Registry>,
    format: Format,
) -> Result<()> {
    let bounds = &options.bounds;
    let mut printer = Printer::new(&options.print, format, options.count)?;
    printer.decoder = registry.map(Decoder::new);
    if options.access() == Access::Stream {
        printer.track_reader();
    }
    let mut subscription = Subscription::new(client, &options.topic, options.regex).await?;
    let all_partitions = options.partition.is_empty();
    let reads_new_partitions = all_partitions && !bounds.has_end();
    if !reads_new_partitions {
        subscription.freeze();
    }
    if let Some(group) = &options.share_group {
        return share_consumer::run(client, group, subscription, printer, bounds.until_end).await;
    }
    let mut committed = Offsets::new();
    if let Some(group) = &options.group {
        if !all_partitions {
            client.require_no_members(group).await?;
        }
        committed = client.committed(group).await?;
    }
    let partitions =
        retry(async || led_partitions(client, &mut subscription, &options.partition).await);
    let partitions = partitions.await?;
    let positions = bounds.positions(client, &partitions, &committed).await?;
    let group = options.group.as_deref();
    let group = group.map(|group| GroupProgress::new(group, all_partitions));
    let consumer = Consumer {
        subscription,
        printer,
        positions,
        reads_new_partitions,
        group: group.transpose()?,
        read_committed: bounds.reads_committed(),
    };
    consumer.run(client).await
}

/// The partitions with these indexes, or all. Each must have a leader.
async fn led_partitions(
    client: &mut Client,
    subscription: &mut Subscription,
    indexes: &[i32],
) -> Result<Vec<TopicPartition>> {
    let metadata = subscription.metadata(client).await?;
    let mut partitions = subscription.partitions();
    partitions.retain(|(_, index)| indexes.is_empty() || indexes.contains(index));
    let topics = subscription.topics().into_iter();
    let named = topics.flat_map(|topic| indexes.iter().map(move |index| (topic, *index)));
    let found = partitions
        .iter()
        .map(|(topic, index)| (topic.as_str(), *index));
    let checked = named
        .chain(found)
        .try_for_each(|(topic, index)| metadata.leader(topic, index).map(drop));
    checked.inspect_err(|_| subscription.expire_metadata())?;
    Ok(partitions)
}
