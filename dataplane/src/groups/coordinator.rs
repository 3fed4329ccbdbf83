//! The groups that one shard coordinates: it gives them what clients ask, lets time pass, and does what they want done.
//!
//! Which shard of which broker a group is on follows from its name and the metadata (`coordination/ownership.rs`); requests hop there.
//! The control plane keeps each generation before its members have their assignments, so another coordinator goes on with them
//! (`claims.rs`). Whenever another one has taken over, what is here is forgotten: whoever waits is told, and finds that one.

mod consumers;
mod decisions;
mod empty_groups;
mod generations;
mod lookups;
mod rosters;

use super::changes::Changes;
use super::classic::{self, ClassicGroup, GroupConfig, NEVER};
use super::consumer::{self, ConsumerConfig, ConsumerGroup, Migration};
use super::group::{Effect, Group};
use super::removed_members::RemovedMembers;
use super::roster::RosterGroup;
use super::stored;
use crate::coordination::ownership;
use crate::io::{Instant, Io};
use crate::limits::GROUPS_HELD_UP_MS;
use crate::messages::consumer_group::BeatAnswer;
use crate::messages::group::{
    Description, Descriptions, GroupQuestion, JoinAnswer, JoinRefusal, ListedGroup, ListedGroups,
    Name, SyncAnswer, Ticket,
};
use crate::messages::roster::RosterAnswer;
use crate::metrics::ShardMetrics;
use crate::partition::placement::routes::ShardId;
use crate::shard::calls::peers::Peers;
use crate::shard::metadata::reconcile::configs_of_broker;
use crate::shard::metadata::view::MetadataView;
use crate::task::calls::CallId;
use crate::task::event::Event;
use crate::task::log_limit::LogLimit;
use crate::task::select;
use config_tables::group_config::{HEARTBEAT_INTERVAL_MS, SESSION_TIMEOUT_MS, group_value};
use config_tables::topic_config::broker_value;
use control_api::groups::{StoredGroup, StoredMembers};
use control_api::ids::BrokerId;
use control_api::image::coordinator_shard;
use dataplane_base::io::pressure;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::str::FromStr;
use wire::ErrorCode;

pub struct Coordinator<I: Io> {
    io: I,
    broker: BrokerId,
    pub(super) metadata: Rc<MetadataView<I>>,
    pub(super) peers: Rc<Peers<I>>,
    metrics: Rc<ShardMetrics>,
    /// In bytes, for all groups.
    memory_budget: usize,
    /// By coordinator shard, the epoch in which its groups were loaded.
    pub(super) loaded: RefCell<BTreeMap<u32, i32>>,
    groups: RefCell<BTreeMap<Rc<str>, Held>>,
    /// What all of them take of memory.
    bytes: Cell<usize>,
    /// The highest generation of any group that was here and is not. A new one goes on from there, as it may have the name of that one.
    generation: Cell<i32>,
    /// When groups are to be looked at.
    due: RefCell<BTreeSet<(Instant, Rc<str>)>>,
    /// One is due sooner than those before.
    is_sooner: Event,
    tickets: Cell<u64>,
    /// How many decisions there have been, over all groups.
    decisions: Cell<u64>,
    changes: Rc<Changes>,
    lookups: Rc<lookups::Lookups>,
    failure_log: LogLimit,
    pub(super) removed: RefCell<RemovedMembers>,
    joins: RefCell<BTreeMap<Ticket, (ShardId, CallId<JoinAnswer>)>>,
    syncs: RefCell<BTreeMap<Ticket, (ShardId, CallId<SyncAnswer>)>>,
    beats: RefCell<BTreeMap<Ticket, (ShardId, CallId<BeatAnswer>)>>,
    roster_heartbeats: RefCell<BTreeMap<Ticket, (ShardId, CallId<RosterAnswer>)>>,
}

struct Held {
    group: Group,
    /// Under which this broker coordinates it.
    epoch: i32,
    /// Its place among what is due.
    due: Instant,
}

impl<I: Io> Coordinator<I> {
    pub(crate) fn new(
        io: I,
        broker: BrokerId,
        metadata: Rc<MetadataView<I>>,
        peers: Rc<Peers<I>>,
        metrics: Rc<ShardMetrics>,
        memory_budget: usize,
    ) -> Rc<Self> {
        Rc::new(Coordinator {
            io,
            broker,
            metadata,
            peers,
            metrics,
            memory_budget,
            loaded: RefCell::default(),
            groups: RefCell::default(),
            bytes: Cell::default(),
            generation: Cell::default(),
            due: RefCell::default(),
            is_sooner: Event::default(),
            tickets: Cell::default(),
            decisions: Cell::default(),
            changes: Rc::default(),
            lookups: Rc::default(),
            failure_log: LogLimit::default(),
            removed: RefCell::default(),
            joins: RefCell::default(),
            syncs: RefCell::default(),
            beats: RefCell::default(),
            roster_heartbeats: RefCell::default(),
        })
    }

    /// Answers what a shard asks, at once or when other members have come.
    pub(crate) fn serve(self: &Rc<Self>, from: ShardId, question: GroupQuestion) {
        let peers = &self.peers;
        self.removed.borrow_mut().note_request(&question);
        match question {
            GroupQuestion::Join(call, name, join) => {
                let ticket = self.ticket();
                self.joins.borrow_mut().insert(ticket, (from, call));
                let (id, config) = (join.member_id.clone(), self.config());
                let (consumers, image) = (self.consumer_config(&name), self.metadata.image());
                let joined = match config.session_ms.contains(&join.session_ms) {
                    true if !id.is_empty() && !join.has_protocols() && self.is_unloaded(&name) => {
                        return self.refuse_join(&name, ticket, id);
                    }
                    true => self.check_pressure(&name).and_then(|()| {
                        self.with_room(&name, |group, now| {
                            group.join(now, ticket, *join, (&config, &consumers), &image)
                        })
                    }),
                    false => Err(ErrorCode::InvalidSessionTimeout),
                };
                if let Err(error) = joined {
                    self.answer_join(ticket, Err(JoinRefusal::new(error, &id)));
                }
            }
            GroupQuestion::Sync(call, name, sync) => {
                let ticket = self.ticket();
                self.syncs.borrow_mut().insert(ticket, (from, call));
                let image = self.metadata.image();
                let synced =
                    self.with_room(&name, |group, now| group.sync(now, ticket, *sync, &image));
                if let Err(error) = synced {
                    self.answer_sync(ticket, Err(error));
                }
            }
            GroupQuestion::Heartbeat(call, name, sender) => {
                let image = self.metadata.image();
                let beaten = self.step(&name, |group, now| group.heartbeat(now, &sender, &image));
                let beaten = match beaten {
                    // Its session begins anew in any case.
                    Err(ErrorCode::CoordinatorLoadInProgress) => Ok(()),
                    beaten => beaten,
                };
                peers.reply(from, call, beaten);
            }
            GroupQuestion::Leave(call, name, leaving) => {
                let left = self.step(&name, |group, now| group.leave(now, &leaving));
                peers.reply(from, call, left);
            }
            GroupQuestion::Change(call, name, change) => {
                let peers = peers.clone();
                self.change(&name, *change, move |result| {
                    peers.reply(from, call, result)
                });
            }
            GroupQuestion::Describe(call, names) => {
                let described = names.iter().map(|name| self.describe(name));
                peers.reply(from, call, Descriptions(described.collect()));
            }
            GroupQuestion::List(call) => peers.reply(from, call, ListedGroups(self.list())),
            GroupQuestion::Beat(call, name, beat) => self.beat(&name, (from, call), *beat),
            GroupQuestion::Depart(call, name, departure) => {
                self.depart(&name, (from, call), &departure);
            }
            GroupQuestion::CheckReader(call, name, reader) => {
                self.check_reader(&name, (from, call), &reader);
            }
            GroupQuestion::DescribeConsumers(call, names) => {
                peers.reply(from, call, self.describe_consumers(&names));
            }
            GroupQuestion::RosterHeartbeat(call, name, heartbeat) => {
                let ticket = self.ticket();
                self.roster_heartbeats
                    .borrow_mut()
                    .insert(ticket, (from, call));
                self.roster_heartbeat(name, ticket, *heartbeat);
            }
            GroupQuestion::DescribeRosters(call, names) => {
                peers.reply(from, call, self.describe_rosters(&names));
            }
            GroupQuestion::ResetShares(call, name, reset) => {
                let peers = peers.clone();
                self.reset_shares(name, reset, move |result| peers.reply(from, call, result));
            }
        }
    }

    /// Lets time pass, for as long as the shard runs.
    pub(crate) async fn run(self: Rc<Self>) {
        loop {
            let seen = self.is_sooner.generation();
            let due = self.due.borrow().first().map_or(NEVER, |(at, _)| *at);
            if due == NEVER {
                self.is_sooner.changed_since(seen).await;
                continue;
            }
            let timeout = self.io.sleep_until(due);
            if select::first(self.is_sooner.changed_since(seen), timeout).await {
                continue;
            }
            let now = self.io.now();
            if now > due.after_ms(GROUPS_HELD_UP_MS) {
                self.forgive(now);
            }
            let over: Vec<Rc<str>> = {
                let due = self.due.borrow();
                let over = due.iter().take_while(|(at, _)| *at <= now);
                over.map(|(_, name)| name.clone()).collect()
            };
            for name in over {
                self.step_known(&name, |group, now| group.pass(now));
            }
        }
    }

    /// Lets go of groups that another broker coordinates by now, or this one under another epoch.
    pub(super) fn let_go(self: &Rc<Self>) {
        let lost: Vec<(Rc<str>, ErrorCode)> = {
            let groups = self.groups.borrow();
            let lost = groups
                .iter()
                .filter_map(|(name, held)| match self.owned(name) {
                    Ok(epoch) if epoch == held.epoch => None,
                    Ok(_) => Some((name.clone(), ErrorCode::NotCoordinator)),
                    Err(error) => Some((name.clone(), error)),
                });
            lost.collect()
        };
        for (name, error) in lost {
            self.resign(&name, error);
        }
    }

    /// Takes over a group with its members, unless it is here.
    pub(super) fn take_over(self: &Rc<Self>, name: &str, epoch: i32, members: StoredMembers) {
        if self.groups.borrow().contains_key(name) {
            return;
        }
        let now = self.io.now();
        let group = match members {
            StoredMembers::Classic(generation) => {
                Group::Classic(ClassicGroup::restored(now, stored::from_store(generation)))
            }
            StoredMembers::Consumer(consumers) => {
                let config = self.consumer_config(name);
                Group::Consumer(ConsumerGroup::restored(now, consumers, &config))
            }
            StoredMembers::Roster(roster) => {
                let group =
                    self.with_configs(name, |configs| RosterGroup::restore(now, *roster, configs));
                Group::Roster(Box::new(group))
            }
        };
        self.insert(name, group, epoch);
        self.step_known(name, |_, _| {});
    }

    /// Whether this coordinator has the groups of the coordinator shard, in its current epoch.
    pub(super) fn has_loaded(&self, shard: u32) -> bool {
        let record = (self.metadata).with_image(|it| it.coordinators.get(shard as usize).copied());
        let owned = record.filter(|it| it.owner == Some(self.broker));
        owned.is_some_and(|it| self.loaded.borrow().get(&shard) == Some(&it.epoch))
    }

    /// A group that is no longer here is taken over again, so that the removal is stored. Returns
    /// its epoch or generation afterwards.
    pub(super) fn remove_members(
        self: &Rc<Self>,
        stored: StoredGroup,
        ids: &[Name],
    ) -> Result<Option<i32>, ErrorCode> {
        self.take_over(&stored.name, self.epoch(&stored.name)?, stored.members);
        Ok(self.step_known(&stored.name, |group, now| {
            group.remove_members(now, ids);
            group.number()
        }))
    }

    /// The groups that are here, as far as they are meant.
    pub(super) fn names(&self, is_meant: impl Fn(&str) -> bool) -> Vec<Rc<str>> {
        let groups = self.groups.borrow();
        let meant = groups.keys().filter(|name| is_meant(name));
        meant.cloned().collect()
    }

    /// As [`Coordinator::step`], for what may make the group larger.
    fn with_room(
        self: &Rc<Self>,
        name: &str,
        action: impl FnOnce(&mut Group, Instant) -> Result<(), ErrorCode>,
    ) -> Result<(), ErrorCode> {
        match self.has_room_for(name) {
            true => self.step(name, action),
            false => Err(ErrorCode::GroupMaxSizeReached),
        }
    }

    /// New groups cannot take the last eighth of the budget, so that existing ones can still rebalance.
    fn has_room_for(&self, name: &str) -> bool {
        let (bytes, budget) = (self.bytes.get(), self.memory_budget);
        // The table is borrowed only while an existing group takes a step.
        let exists = || {
            self.groups
                .try_borrow()
                .map_or(true, |all| all.contains_key(name))
        };
        bytes < budget - budget / 8 || bytes < budget && exists()
    }

    /// Under memory pressure a new group waits, with an error that clients retry.
    fn check_pressure(&self, name: &str) -> Result<(), ErrorCode> {
        let is_over = self.bytes.get() >= pressure::reduced(self.memory_budget);
        if is_over && pressure::is_high() && !self.groups.borrow().contains_key(name) {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
        Ok(())
    }

    /// Has a group do something, which may be one that nobody is in yet.
    fn step<T>(
        self: &Rc<Self>,
        name: &str,
        action: impl FnOnce(&mut Group, Instant) -> Result<T, ErrorCode>,
    ) -> Result<T, ErrorCode> {
        let epoch = self.epoch(name)?;
        let is_earlier = |held: &Held| held.epoch != epoch;
        if self.groups.borrow().get(name).is_some_and(is_earlier) {
            self.resign(name, ErrorCode::NotCoordinator);
        }
        if !self.groups.borrow().contains_key(name) {
            let group = ClassicGroup::new(self.generation.get());
            self.insert(name, Group::Classic(group), epoch);
        }
        let output = self.step_known(name, action);
        output.expect("the group should exist")
    }

    fn insert(&self, name: &str, group: Group, epoch: i32) {
        self.bytes.set(self.bytes.get() + bytes_of(name, &group));
        let due = NEVER;
        let held = Held { group, epoch, due };
        self.groups.borrow_mut().insert(name.into(), held);
    }

    /// Has a group do something, unless it is gone.
    fn step_known<T>(
        self: &Rc<Self>,
        name: &str,
        action: impl FnOnce(&mut Group, Instant) -> T,
    ) -> Option<T> {
        let now = self.io.now();
        let (output, effects) = {
            let mut groups = self.groups.borrow_mut();
            let held = groups.get_mut(name)?;
            let before = held.group.bytes();
            let output = action(&mut held.group, now);
            let may_downgrade = |members: usize| {
                self.consumer_config(name).migration.downgrades
                    && members <= self.config().members_max
            };
            let effects = held
                .group
                .end_step(now, &self.metadata.image(), may_downgrade);
            self.bytes
                .set(self.bytes.get() + held.group.bytes() - before);
            (output, effects)
        };
        self.tidy(name);
        for effect in effects {
            self.carry_out(name, effect);
        }
        Some(output)
    }

    /// Notes when the group is due next, or lets it go if there is nothing in it.
    fn tidy(&self, name: &str) {
        let mut groups = self.groups.borrow_mut();
        let Some((name, held)) = groups.get_key_value(name) else {
            return;
        };
        let (name, before) = (name.clone(), held.due);
        let is_vacant = held.group.is_vacant();
        let next = match is_vacant {
            true => NEVER,
            false => held.group.wake_at(),
        };
        if next != before {
            let mut due = self.due.borrow_mut();
            due.remove(&(before, name.clone()));
            if next != NEVER {
                due.insert((next, name.clone()));
            }
            if next < before {
                self.is_sooner.notify();
            }
        }
        if !is_vacant {
            groups.entry(name).and_modify(|held| held.due = next);
        } else if let Some(held) = groups.remove(&name) {
            self.bytes
                .set(self.bytes.get() - bytes_of(&name, &held.group));
            self.generation
                .set(self.generation.get().max(held.group.number()));
        }
    }

    fn carry_out(self: &Rc<Self>, name: &str, effect: Effect) {
        match effect {
            Effect::Classic(classic::Effect::Join(ticket, answer)) => {
                self.answer_join(ticket, answer);
            }
            Effect::Classic(classic::Effect::Sync(ticket, answer)) => {
                self.answer_sync(ticket, answer);
            }
            Effect::Classic(classic::Effect::Store(generation)) => {
                self.store(name, generation, None);
            }
            Effect::Classic(classic::Effect::StoreThenJoin(generation, ticket, joined)) => {
                self.store(name, generation, Some((ticket, joined)));
            }
            Effect::Consumer(consumer::Effect::Classic(effect)) => {
                self.carry_out(name, Effect::Classic(effect));
            }
            Effect::Consumer(consumer::Effect::Answer(ticket, answer)) => {
                self.answer_beat(ticket, answer);
            }
            Effect::Consumer(consumer::Effect::Store(change)) => {
                self.store_consumers(name, change);
            }
            Effect::Roster(effect) => self.carry_out_for_roster(name, effect),
        }
    }

    fn answer_join(&self, ticket: Ticket, answer: JoinAnswer) {
        let waiting = self.joins.borrow_mut().remove(&ticket);
        if let Some((from, call)) = waiting {
            self.peers.reply(from, call, answer);
        }
    }

    fn answer_sync(&self, ticket: Ticket, answer: SyncAnswer) {
        let waiting = self.syncs.borrow_mut().remove(&ticket);
        if let Some((from, call)) = waiting {
            self.peers.reply(from, call, answer);
        }
    }

    fn resign(self: &Rc<Self>, name: &str, error: ErrorCode) {
        let Some(held) = self.groups.borrow_mut().remove(name) else {
            return;
        };
        self.due.borrow_mut().remove(&(held.due, name.into()));
        self.bytes
            .set(self.bytes.get() - bytes_of(name, &held.group));
        for effect in held.group.resign(error) {
            self.carry_out(name, effect);
        }
    }

    /// This process did not run for a while, so nobody could send heartbeats to it: members have their sessions once more.
    fn forgive(self: &Rc<Self>, now: Instant) {
        tracing::warn!(
            "this process was paused; resetting the session timeouts of all group members"
        );
        for name in self.names(|_| true) {
            let config = self.consumer_config(&name);
            self.step_known(&name, |group, _| group.forgive(now, &config));
        }
    }

    fn describe(&self, name: &str) -> Result<Option<Description>, ErrorCode> {
        self.epoch(name)?;
        let groups = self.groups.borrow();
        match groups.get(name).map(|held| &held.group) {
            Some(Group::Classic(classic)) => Ok(Some(classic.describe())),
            // As Kafka says of groups that only ConsumerGroupDescribe is for.
            Some(Group::Consumer(_) | Group::Roster(_)) => Err(ErrorCode::GroupIdNotFound),
            None => Ok(None),
        }
    }

    fn list(&self) -> Vec<ListedGroup> {
        let groups = self.groups.borrow();
        let listed = groups.iter().map(|(name, held)| ListedGroup {
            name: name.to_string(),
            is_consumer: !matches!(held.group, Group::Classic(_)),
            state: held.group.state(),
            protocol_type: held.group.protocol_type(),
        });
        listed.collect()
    }

    /// Under which epoch this broker coordinates the group, if it does and has what the one before it left.
    fn epoch(&self, name: &str) -> Result<i32, ErrorCode> {
        let epoch = self.owned(name)?;
        let is_loaded = self.loaded.borrow().get(&coordinator_shard(name)) == Some(&epoch);
        if is_loaded {
            Ok(epoch)
        } else {
            Err(ErrorCode::CoordinatorLoadInProgress)
        }
    }

    fn owned(&self, name: &str) -> Result<i32, ErrorCode> {
        ownership::check_coordinator(&self.metadata.image(), self.broker, name)
    }

    fn ticket(&self) -> Ticket {
        Ticket(self.tickets.replace(self.tickets.get() + 1))
    }

    fn config(&self) -> GroupConfig {
        let configs = configs_of_broker(&self.metadata.image(), self.broker);
        let session_ms_min = number(&configs, "group.min.session.timeout.ms");
        let session_ms_max = number(&configs, "group.max.session.timeout.ms");
        GroupConfig {
            initial_rebalance_delay_ms: number(&configs, "group.initial.rebalance.delay.ms"),
            session_ms: session_ms_min..=session_ms_max,
            members_max: number(&configs, "group.max.size"),
        }
    }

    /// What is set for the group goes before what is set for all.
    fn consumer_config(&self, group: &str) -> ConsumerConfig {
        let image = self.metadata.image();
        let configs = configs_of_broker(&image, self.broker);
        let own = image.group_configs.get(group);
        let of_group = |name| group_value(own, &configs, name).parse().unwrap_or_default();
        ConsumerConfig {
            session_ms: of_group(SESSION_TIMEOUT_MS),
            interval_ms: of_group(HEARTBEAT_INTERVAL_MS),
            members_max: number(&configs, "group.consumer.max.size"),
            has_room: self.has_room_for(group),
            migration: match broker_value(&configs, "group.consumer.migration.policy") {
                "upgrade" => Migration::new(true, false),
                "downgrade" => Migration::new(false, true),
                "disabled" => Migration::new(false, false),
                _ => Migration::new(true, true),
            },
        }
    }
}

fn number<N: FromStr + Default>(configs: &BTreeMap<String, String>, name: &str) -> N {
    broker_value(configs, name).parse().unwrap_or_default()
}

/// About what a group takes of memory.
fn bytes_of(name: &str, group: &Group) -> usize {
    const GROUP_BYTES: usize = 1024;
    GROUP_BYTES + name.len() + group.bytes()
}
