//! The metadata image as release 475ee4b stored it. Frozen: these types never change, and use no other type of this project.

use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// Precedes every archive of that release. It is not used as a kind (`codec.rs`), so it identifies the format.
pub const VERSION: u8 = 1;

pub type Uuid = [u8; 16];
pub type Configs = BTreeMap<String, String>;

#[derive(Archive, Serialize, Deserialize, Default)]
pub struct Image {
    pub index: u64,
    pub cluster_id: String,
    pub brokers: BTreeMap<i32, Broker>,
    pub topics: BTreeMap<Uuid, Topic>,
    pub topic_ids: BTreeMap<String, Uuid>,
    pub broker_configs: BTreeMap<Option<i32>, Configs>,
    pub coordinators: Vec<Coordinator>,
    pub next_producer_id: i64,
}

#[derive(Archive, Serialize, Deserialize)]
pub struct Broker {
    pub id: i32,
    pub epoch: u64,
    pub incarnation: Uuid,
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
    pub fenced: bool,
    pub shutting_down: bool,
}

#[derive(Archive, Serialize, Deserialize)]
pub struct Topic {
    pub id: Uuid,
    pub name: String,
    pub partitions: Vec<Partition>,
    pub configs: Configs,
}

#[derive(Archive, Serialize, Deserialize)]
pub struct Partition {
    pub replicas: Vec<i32>,
    pub in_sync: Vec<i32>,
    pub leader: Option<i32>,
    pub leader_epoch: i32,
    pub partition_epoch: i32,
}

#[derive(Archive, Serialize, Deserialize)]
pub struct Coordinator {
    pub owner: Option<i32>,
    pub epoch: i32,
}
