//! What share groups and Streams groups have in common: sessions, and storing a member before it gets its response.
//!
//! Such a group stays in memory while it is empty, because requests for other group types must not take over its id. Like the other
//! groups it has no clock, and its responses are among its effects.

use super::classic::NEVER;
use super::consumer::NEVER_STORED;
use super::consumer::storing::{Answers, PAUSE_MS, Record, Refusable, Storing};
use super::share::ShareGroup;
use super::streams::StreamsGroup;
use crate::io::Instant;
use crate::messages::group::{Commit, Name, Sender, Ticket};
use crate::messages::roster::{
    Heartbeat, HeartbeatBody, HeartbeatReply, JOINING, RosterAnswer, RosterDescription,
};
use config_tables::share_config::ShareConfig;
use config_tables::streams_config::StreamsConfig;
use control_api::groups::roster::{Roster, RosterKind, RosterMember, RosterUpdate};
use control_api::image::MetadataImage;
use std::collections::BTreeMap;
use wire::ErrorCode;

/// The controllers expire an empty Streams group without telling its coordinator, which therefore asks at this interval.
const VERIFY_INTERVAL_MS: u64 = 300_000;

/// The configs of one group, as the group's own values and its broker's.
#[derive(Clone, Copy)]
pub struct Configs<'a> {
    pub of_group: Option<&'a BTreeMap<String, String>>,
    pub of_broker: &'a BTreeMap<String, String>,
    /// Whether the coordinator has memory for a new member or subscription.
    pub has_room: bool,
}

pub enum Effect {
    Answer(Ticket, RosterAnswer),
    /// The caller reports the outcome to [`RosterGroup::stored`].
    Store(RosterUpdate),
    /// The caller asks the controllers whether they have the group, and calls [`RosterGroup::forget`] with this epoch if not.
    Verify(i32),
}

pub struct RosterGroup {
    protocol: Protocol,
    sessions: BTreeMap<Name, Session>,
    session_ms: u64,
    storing: Storing<RosterAnswer>,
    /// Whether the controllers have the group, or may have.
    exists: bool,
    verify_at: Instant,
    /// Nothing is due before this.
    wake_at: Instant,
    effects: Vec<Effect>,
}

enum Protocol {
    Share(ShareGroup),
    Streams(StreamsGroup),
}

struct Session {
    expires: Instant,
    /// The member's last response may have been replaced by an error, or lost with a coordinator.
    resends: bool,
}

impl RosterGroup {
    pub fn new(now: Instant, kind: RosterKind, configs: Configs<'_>) -> RosterGroup {
        RosterGroup {
            exists: false,
            ..RosterGroup::restore(now, Roster::new(kind), configs)
        }
    }

    /// The members get a whole session to find this coordinator.
    pub fn restore(now: Instant, roster: Roster, configs: Configs<'_>) -> RosterGroup {
        let session_ms = configs.session_ms(roster.kind);
        let session = || Session {
            expires: now.after_ms(session_ms),
            resends: true,
        };
        let sessions = roster
            .members
            .iter()
            .map(|it| (Name::from(it.info().id.as_str()), session()))
            .collect();
        let (mut share, mut streams) = (Vec::new(), Vec::new());
        for member in roster.members {
            match member {
                RosterMember::Share(member) => share.push(member),
                RosterMember::Streams(member) => streams.push(member),
            }
        }
        let protocol = match roster.kind {
            RosterKind::Share => {
                Protocol::Share(ShareGroup::restore(roster.epoch, share.into_iter()))
            }
            RosterKind::Streams => Protocol::Streams(StreamsGroup::restore(
                now,
                roster.epoch,
                roster.topology,
                streams,
            )),
        };
        let mut group = RosterGroup {
            protocol,
            sessions,
            session_ms,
            storing: Storing::default(),
            exists: true,
            verify_at: NEVER,
            wake_at: NEVER,
            effects: Vec::new(),
        };
        group.wake_at = group.next_deadline();
        group.watch_expiry(now);
        group
    }

    pub fn kind(&self) -> RosterKind {
        match self.protocol {
            Protocol::Share(_) => RosterKind::Share,
            Protocol::Streams(_) => RosterKind::Streams,
        }
    }

    pub fn epoch(&self) -> i32 {
        match &self.protocol {
            Protocol::Share(group) => group.epoch,
            Protocol::Streams(group) => group.epoch,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Whether it is empty, and the controllers know that.
    pub fn is_idle(&self) -> bool {
        self.is_empty() && self.storing.is_done()
    }

    pub fn is_vacant(&self) -> bool {
        !self.exists && self.is_idle()
    }

    pub fn wake_at(&self) -> Instant {
        self.wake_at.min(self.verify_at)
    }

    /// An estimate of its memory.
    pub fn bytes(&self) -> usize {
        match &self.protocol {
            Protocol::Share(group) => group.bytes(),
            Protocol::Streams(group) => group.bytes(),
        }
    }

    /// Kafka's name of the state.
    pub fn state(&self) -> &'static str {
        match &self.protocol {
            _ if self.is_empty() => "Empty",
            Protocol::Share(_) => "Stable",
            Protocol::Streams(group) => group.state(),
        }
    }

    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    pub fn heartbeat(
        &mut self,
        now: Instant,
        ticket: Ticket,
        heartbeat: &Heartbeat,
        configs: Configs<'_>,
        image: &MetadataImage,
    ) {
        let id = &heartbeat.member_id;
        let answer = match heartbeat.epoch < JOINING {
            true => self.leave(heartbeat).map_err(Into::into),
            false => self.stay(now, heartbeat, configs, image),
        };
        self.session_ms = configs.session_ms(self.kind());
        if answer.is_ok() && self.protocol.has(id) {
            let expires = now.after_ms(self.session_ms);
            self.sessions.insert(
                id.clone(),
                Session {
                    expires,
                    resends: false,
                },
            );
            self.wake_at = self
                .wake_at
                .min(self.deadline_of(id))
                .min(self.protocol.delayed_until());
        }
        self.collect_changes();
        let ready = self.storing.hold(id, ticket, answer);
        self.answer(ready);
        self.store();
    }

    /// Does what is due at [`RosterGroup::wake_at`].
    pub fn pass(&mut self, now: Instant) {
        let expired = self
            .sessions
            .keys()
            .filter(|id| self.deadline_of(id) <= now);
        for id in Vec::from_iter(expired.cloned()) {
            self.protocol.remove(&id);
        }
        if let Protocol::Streams(group) = &mut self.protocol
            && group.delayed_until() <= now
        {
            group.assign(now);
        }
        self.collect_changes();
        self.wake_at = self.next_deadline();
        if self.verify_at <= now {
            self.verify_at = NEVER;
            if self.is_idle() {
                self.verify_at = now.after_ms(VERIFY_INTERVAL_MS);
                self.effects.push(Effect::Verify(self.epoch()));
            }
        }
        self.store();
    }

    pub fn remove_members(&mut self, now: Instant, ids: &[Name]) {
        for id in ids.iter().filter(|id| self.sessions.contains_key(*id)) {
            self.protocol.remove(id);
        }
        self.collect_changes();
        self.pass(now);
    }

    /// Renews every session, because this process could not receive heartbeats.
    pub fn forgive(&mut self, now: Instant) {
        let expires = now.after_ms(self.session_ms);
        self.sessions
            .values_mut()
            .for_each(|session| session.expires = expires);
    }

    /// The outcome of [`Effect::Store`].
    pub fn stored(&mut self, now: Instant, result: Result<(), ErrorCode>) {
        let part = self.storing.take_in_flight();
        let Err(error) = result else {
            part.into_values()
                .for_each(|(_, waiting)| self.answer(waiting));
            self.watch_expiry(now);
            return self.store();
        };
        let is_final = matches!(error, NEVER_STORED | ErrorCode::GroupIdNotFound);
        let has_members = part.values().any(|(record, _)| *record != Record::Removal);
        match &mut self.protocol {
            Protocol::Share(group) => group.forget_initialized(is_final),
            Protocol::Streams(group) => group.sends_topology = true,
        }
        for (id, (record, waiting)) in part {
            if is_final && !has_members {
                // Removals are refused only if the group itself cannot be stored, so there is nothing to remove.
                self.answer(waiting);
                continue;
            }
            self.storing.retry(&id, record, waiting);
            if is_final && record != Record::Removal {
                self.protocol.remove(&id);
            }
        }
        self.collect_changes();
        for id in self.storing.changed() {
            self.sessions
                .entry(id.clone())
                .and_modify(|session| session.resends = true);
        }
        let refused = self.storing.refuse_all(error);
        self.answer(refused);
        self.wake_at = self.wake_at.min(now.after_ms(PAUSE_MS));
        self.doubt(now);
    }

    /// Notes that the caller is about to store a change of its own.
    pub fn begin_change(&mut self) {
        self.exists = true;
    }

    /// A change has failed, so the controllers may not have the group.
    pub fn doubt(&mut self, now: Instant) {
        self.verify_at = now.after_ms(2 * PAUSE_MS);
    }

    /// The controllers did not have the group at this epoch.
    pub fn forget(&mut self, epoch: i32) {
        self.exists &= epoch != self.epoch();
    }

    /// Another broker coordinates the group from now on.
    pub fn resign(mut self, error: ErrorCode) -> Vec<Effect> {
        let refused = self.storing.refuse_all(error);
        self.answer(refused);
        self.effects
    }

    pub fn check_commit(&self, commit: &Commit) -> Result<(), ErrorCode> {
        match &self.protocol {
            Protocol::Share(_) => Err(ErrorCode::GroupIdNotFound),
            Protocol::Streams(_)
                if commit.transaction.is_some() && commit.sender.is_anonymous() =>
            {
                Ok(())
            }
            Protocol::Streams(group) => group.check_commit(commit),
        }
    }

    /// Whether offsets may be read in the sender's name. A share group has none.
    pub fn check_reader(&self, sender: &Sender) -> Result<(), ErrorCode> {
        let Protocol::Streams(group) = &self.protocol else {
            return Ok(());
        };
        let member = group
            .member(&sender.member_id)
            .ok_or(ErrorCode::UnknownMemberId)?;
        (member.info.epoch == sender.generation)
            .then_some(())
            .ok_or(ErrorCode::StaleMemberEpoch)
    }

    pub fn describe(&self) -> RosterDescription {
        let (assignment_epoch, topology, progress) = match &self.protocol {
            Protocol::Share(group) => (group.assigned_epoch, None, Vec::new()),
            Protocol::Streams(group) => (
                group.assigned_epoch,
                group.described_topology(),
                group.progress(),
            ),
        };
        let members = self
            .sessions
            .keys()
            .filter_map(|id| self.protocol.record(id))
            .collect();
        let roster = Roster {
            epoch: self.epoch(),
            topology,
            members,
            ..Roster::new(self.kind())
        };
        RosterDescription {
            state: self.state(),
            assignment_epoch,
            roster,
            progress,
        }
    }

    fn stay(
        &mut self,
        now: Instant,
        heartbeat: &Heartbeat,
        configs: Configs<'_>,
        image: &MetadataImage,
    ) -> RosterAnswer {
        let Configs {
            of_group,
            of_broker,
            has_room,
        } = configs;
        let resends = self
            .sessions
            .get(&heartbeat.member_id)
            .is_some_and(|it| it.resends);
        match (&mut self.protocol, &heartbeat.body) {
            (Protocol::Share(group), HeartbeatBody::Share { topics }) => {
                let config = ShareConfig::new(of_group, of_broker);
                group.heartbeat(
                    heartbeat,
                    topics.as_ref(),
                    (has_room, resends),
                    &config,
                    image,
                )
            }
            (Protocol::Streams(group), HeartbeatBody::Streams(streams)) => {
                let config = StreamsConfig::new(of_group, of_broker);
                group.heartbeat(
                    now,
                    (heartbeat, streams),
                    (has_room, resends),
                    config,
                    image,
                )
            }
            (Protocol::Share(_) | Protocol::Streams(_), _) => {
                Err(ErrorCode::GroupIdNotFound.into())
            }
        }
    }

    fn leave(&mut self, heartbeat: &Heartbeat) -> Result<HeartbeatReply, ErrorCode> {
        match (&mut self.protocol, &heartbeat.body) {
            (Protocol::Share(group), HeartbeatBody::Share { .. }) => {
                group
                    .member(&heartbeat.member_id)
                    .ok_or(ErrorCode::UnknownMemberId)?;
                group.remove(&heartbeat.member_id);
            }
            (Protocol::Streams(group), HeartbeatBody::Streams(streams)) => {
                group.leave(heartbeat, streams)?
            }
            (Protocol::Share(_) | Protocol::Streams(_), _) => {
                return Err(ErrorCode::GroupIdNotFound);
            }
        }
        Ok(HeartbeatReply {
            epoch: heartbeat.epoch,
            ..HeartbeatReply::default()
        })
    }

    fn deadline_of(&self, id: &str) -> Instant {
        let expires = self
            .sessions
            .get(id)
            .map_or(NEVER, |session| session.expires);
        match &self.protocol {
            Protocol::Share(_) => expires,
            Protocol::Streams(group) => expires.min(group.revoke_by(id)),
        }
    }

    fn next_deadline(&self) -> Instant {
        let deadlines = self.sessions.keys().map(|id| self.deadline_of(id));
        deadlines.fold(self.protocol.delayed_until(), Instant::min)
    }

    fn watch_expiry(&mut self, now: Instant) {
        if self.is_empty() {
            self.verify_at = self.verify_at.min(now.after_ms(VERIFY_INTERVAL_MS));
        }
    }

    fn collect_changes(&mut self) {
        let changed = match &mut self.protocol {
            Protocol::Share(group) => std::mem::take(&mut group.changed),
            Protocol::Streams(group) => std::mem::take(&mut group.changed),
        };
        for id in changed {
            if self.protocol.has(&id) {
                self.storing.touch(&id);
            } else {
                self.sessions.remove(&id);
                self.storing.touch_first(&id);
            }
        }
    }

    /// Sends the next part, unless one is in flight.
    fn store(&mut self) {
        if !self.storing.may_begin() {
            return;
        }
        let mut update = RosterUpdate {
            kind: self.kind(),
            epoch: self.epoch(),
            topology: None,
            members: Vec::new(),
            removed: Vec::new(),
            topics: Vec::new(),
            timestamp_ms: 0,
        };
        match &mut self.protocol {
            Protocol::Share(group) => update.topics = group.take_uninitialized(),
            Protocol::Streams(group) => {
                let sends_topology = std::mem::take(&mut group.sends_topology);
                update.topology = group.topology().filter(|_| sends_topology).cloned();
            }
        }
        let mut bytes = 0;
        while let Some(id) = self
            .storing
            .peek()
            .filter(|_| bytes < self.storing.part_bytes_max)
        {
            let member = self.protocol.record(&id);
            bytes += member
                .as_ref()
                .map_or(size_of::<String>() + id.len(), RosterMember::bytes);
            let record = member
                .as_ref()
                .map_or(Record::Removal, |_| Record::Progress);
            match member {
                Some(member) => update.members.push(member),
                None => update.removed.push(id.to_string()),
            }
            self.storing.send(id, record);
        }
        self.exists = true;
        self.effects.push(Effect::Store(update));
    }

    fn answer(&mut self, answers: Answers<RosterAnswer>) {
        let answers = answers.into_iter();
        self.effects
            .extend(answers.map(|(ticket, answer)| Effect::Answer(ticket, answer)));
    }
}

impl Protocol {
    fn has(&self, id: &str) -> bool {
        match self {
            Protocol::Share(group) => group.member(id).is_some(),
            Protocol::Streams(group) => group.member(id).is_some(),
        }
    }

    fn record(&self, id: &str) -> Option<RosterMember> {
        match self {
            Protocol::Share(group) => group.member(id).cloned().map(RosterMember::Share),
            Protocol::Streams(group) => group.member(id).cloned().map(RosterMember::Streams),
        }
    }

    fn remove(&mut self, id: &Name) {
        match self {
            Protocol::Share(group) => group.remove(id),
            Protocol::Streams(group) => group.remove(id),
        }
    }

    fn delayed_until(&self) -> Instant {
        match self {
            Protocol::Share(_) => NEVER,
            Protocol::Streams(group) => group.delayed_until(),
        }
    }
}

impl Configs<'_> {
    fn session_ms(self, kind: RosterKind) -> u64 {
        match kind {
            RosterKind::Share => ShareConfig::new(self.of_group, self.of_broker).session_ms,
            RosterKind::Streams => StreamsConfig::new(self.of_group, self.of_broker).session_ms,
        }
    }
}

impl Refusable for RosterAnswer {
    fn refuse(self, error: ErrorCode) -> Self {
        Err(error.into())
    }
}
