//! What producers send: the flags that every command with producers has, and the topic that they are for.

use anyhow::{Result, ensure};

use crate::codec::Codec;
use crate::idempotence::IN_FLIGHT_MAX;
use crate::keys::Keys;
use crate::lanes::Acks;
use crate::topic::{self, Topic};
use crate::units;
use kafka_client::connection::Connection;

const PARTITIONS_DEFAULT: i32 = 4;
const IN_FLIGHT_DEFAULT: u32 = 8;

#[derive(Clone, Debug, clap::Args)]
pub struct Workload {
    /// HOST:PORT of any broker
    #[arg(long, value_parser = kafka_client::settings::parse_address)]
    pub bootstrap: String,
    /// Name of the topic
    #[arg(long)]
    pub topic: String,
    /// Create the topic if it does not exist; with false, use the existing topic as it is
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set, value_name = "BOOL")]
    pub create: bool,
    /// Number of partitions [default: 4, or the topic's count with --create=false]
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..=10_000))]
    pub partitions: Option<i32>,
    /// Topic config as NAME=VALUE, applied when the topic is created; may be repeated
    #[arg(long = "config", value_parser = config)]
    pub configs: Vec<(String, String)>,
    /// Size of each record value [default: 1024, or less to fit the batch]
    #[arg(long, value_parser = units::message_bytes)]
    pub record_bytes: Option<usize>,
    /// Maximum batch size before compression
    #[arg(long, default_value = "64k", value_parser = units::message_bytes)]
    pub batch_bytes: usize,
    /// Requests in flight per connection [default: 8, or 5 with --idempotence or --keyed]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub in_flight: Option<u32>,
    /// Number of connections; at a fixed rate, at most one per partition. With --keyed, the number of producers
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub connections: u32,
    /// Required acknowledgements; with 0, a record counts as soon as it is written to the socket
    #[arg(long, value_enum, default_value = "all")]
    pub acks: Acks,
    /// Use idempotent producers, with one producer id per connection
    #[arg(long)]
    pub idempotence: bool,
    /// Compression codec; at maximum throughput one compressed batch is sent repeatedly, so `consume --verify` cannot check the order
    #[arg(long, value_enum, default_value = "none")]
    pub compression: Codec,
    /// How records are distributed over partitions; with --keyed the default is uniform
    #[arg(
        long,
        value_enum,
        default_value = "round-robin",
        default_value_if("keyed", "true", "uniform")
    )]
    pub keys: Keys,
    /// Send like stock producers with keys: each producer writes to all partitions, and a request carries a batch for every
    /// partition of its broker that has records. Without this, a request carries one batch
    #[arg(long)]
    pub keyed: bool,
}

fn config(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

impl Workload {
    /// Refuses flags that do not go together, before anything is sent.
    pub fn check(&self) -> Result<()> {
        if self.idempotence {
            ensure!(self.acks == Acks::All, "--idempotence needs --acks all");
            ensure!(
                self.in_flight() <= IN_FLIGHT_MAX as usize,
                "--idempotence allows --in-flight {IN_FLIGHT_MAX} at most"
            );
        }
        Ok(())
    }

    pub fn in_flight(&self) -> usize {
        let default = if self.idempotence || self.keyed {
            IN_FLIGHT_MAX
        } else {
            IN_FLIGHT_DEFAULT
        };
        self.in_flight.unwrap_or(default) as usize
    }

    /// Creates the topic unless it is to be taken as it is, and finds it.
    pub async fn prepare_topic(&self) -> Result<Topic> {
        let mut connection = Connection::open(&self.bootstrap).await?;
        let mut wanted = self.partitions;
        if self.create {
            let partitions = *wanted.get_or_insert(PARTITIONS_DEFAULT);
            topic::create(&mut connection, &self.topic, partitions, &self.configs).await?;
        }
        let found = topic::find(&mut connection, &self.topic).await?;
        if let Some(wanted) = wanted {
            ensure!(
                found.leaders.len() == wanted as usize,
                "topic {} has {} partitions, not {wanted}",
                self.topic,
                found.leaders.len()
            );
        }
        Ok(found)
    }

    /// For the report.
    pub fn settings(&self, topic: &Topic) -> Vec<(&'static str, String)> {
        let name = |value: &dyn std::fmt::Debug| format!("{value:?}").to_lowercase();
        vec![
            ("topic", self.topic.clone()),
            ("partitions", topic.leaders.len().to_string()),
            ("in_flight", self.in_flight().to_string()),
            ("connections", self.connections.to_string()),
            ("acks", format!("{:?}", self.acks)),
            ("idempotence", self.idempotence.to_string()),
            ("compression", name(&self.compression)),
            ("keys", name(&self.keys)),
            ("keyed", self.keyed.to_string()),
        ]
    }
}
