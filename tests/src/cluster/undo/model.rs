//! What the clients of the name have seen, and what must hold for it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use control_api::ids::TopicId;
use dataplane::io::Io;

use super::{NAME, PARTITIONS, PATIENCE_MS};
use crate::cluster::by_id::Place;
use crate::cluster::control::ControlPlane;
use crate::cluster::customer::Leader;
use crate::cluster::{Cluster, committed};

pub(super) struct Model {
    pub(super) control: Rc<RefCell<ControlPlane>>,
    pub(super) is_writing: Cell<bool>,
    /// Makes the member rejoin by itself and keep its positions, as kafka-python does when its
    /// topic changes.
    pub(super) wants_rejoin: Cell<bool>,
    /// By partition, how many records were acknowledged.
    acknowledged: [Cell<usize>; PARTITIONS as usize],
    /// Raised when the name begins a new life, for which the group's member is restarted.
    pub(super) life: Cell<u32>,
    /// By partition, the highest offset that was acknowledged in this life.
    highest: RefCell<BTreeMap<i32, i64>>,
    /// What `highest` was when the name last got a log back. Empty while a new topic has the name.
    floors: RefCell<BTreeMap<i32, i64>>,
    /// The values that the group's member has fetched.
    delivered: RefCell<BTreeSet<Vec<u8>>>,
    /// The values of transactions that were aborted.
    aborted: RefCell<BTreeSet<Vec<u8>>>,
}

impl Model {
    pub(super) fn new(cluster: &Cluster) -> Model {
        Model {
            control: cluster.control.clone(),
            is_writing: Cell::new(true),
            wants_rejoin: Cell::new(false),
            acknowledged: Default::default(),
            life: Cell::new(0),
            highest: RefCell::default(),
            floors: RefCell::default(),
            delivered: RefCell::default(),
            aborted: RefCell::default(),
        }
    }

    /// The topic that has the name.
    pub(super) fn holder(&self) -> Option<TopicId> {
        self.control.borrow().image().topic(NAME).map(|it| it.id)
    }

    /// What a client learns when it refreshes its metadata.
    pub(super) fn leader(&self, partition: i32) -> Option<(Place, Leader)> {
        let control = self.control.borrow();
        let topic = control.image().topic(NAME)?;
        let record = &topic.partitions[partition as usize];
        let leader = Leader {
            broker: record.leader?,
            epoch: record.leader_epoch.0,
        };
        Some((place(topic.id, partition), leader))
    }

    /// Every record in this life has such a value.
    pub(super) fn value(&self, label: &str) -> Vec<u8> {
        format!("{}{label}", prefix(self.life.get())).into_bytes()
    }

    /// An offset that a record which is sent now must exceed.
    pub(super) fn floor(&self, partition: i32) -> i64 {
        self.floors.borrow().get(&partition).copied().unwrap_or(-1)
    }

    pub(super) fn highest(&self, partition: i32) -> i64 {
        self.highest.borrow().get(&partition).copied().unwrap_or(-1)
    }

    pub(super) fn acknowledged_in(&self, partition: i32) -> usize {
        self.acknowledged[partition as usize].get()
    }

    pub(super) fn note_acknowledged(&self, partition: i32, offset: i64) {
        self.acknowledged[partition as usize].update(|it| it + 1);
        let mut highest = self.highest.borrow_mut();
        let known = highest.entry(partition).or_insert(offset);
        *known = offset.max(*known);
    }

    pub(super) fn note_delivered(&self, value: Vec<u8>) {
        self.delivered.borrow_mut().insert(value);
    }

    pub(super) fn note_aborted(&self, values: Vec<Vec<u8>>) {
        self.aborted.borrow_mut().extend(values);
    }

    /// A new topic has the name, and begins at offset 0 as in Kafka.
    pub(super) fn note_creation(&self) {
        self.floors.borrow_mut().clear();
    }

    pub(super) fn note_assignment(&self) {
        self.floors.replace(self.highest.borrow().clone());
    }

    pub(super) fn begin_life(&self) {
        self.life.set(self.life.get() + 1);
        self.highest.borrow_mut().clear();
        self.floors.borrow_mut().clear();
    }

    /// The member reads every record of the log that has the name, and no transaction stays open.
    pub(super) fn finish(&self, cluster: &mut Cluster) {
        cluster.pass(2_000);
        self.is_writing.set(false);
        cluster.pass(10_000);
        self.check_delivered(cluster);
    }

    /// The member gets every record that the name's log has now, and none that was aborted.
    pub(super) fn check_delivered(&self, cluster: &mut Cluster) {
        let topic = self.holder().expect("the name should have a log");
        for partition in 0..PARTITIONS {
            let place = place(topic, partition);
            let records = committed::read(cluster, &place).records;
            let deadline = cluster.clients.now().after_ms(PATIENCE_MS);
            for (offset, record) in records {
                let value = record.value.expect("every record should have a value");
                let text = String::from_utf8_lossy(&value);
                assert!(
                    !self.aborted.borrow().contains(&value),
                    "{text} was aborted"
                );
                while !self.delivered.borrow().contains(&value) {
                    let is_late = cluster.clients.now() >= deadline;
                    assert!(
                        !is_late,
                        "the group has skipped {text}, at {offset} of {place}"
                    );
                    cluster.pass(1_000);
                }
            }
        }
    }
}

pub(super) fn prefix(life: u32) -> String {
    format!("life-{life}:")
}

pub(super) fn place(id: TopicId, partition: i32) -> Place {
    Place {
        id,
        topic: NAME.into(),
        partition,
    }
}
