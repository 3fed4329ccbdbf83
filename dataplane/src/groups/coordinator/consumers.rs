//! What members of the consumer protocol ask (KIP-848), and what is asked about them.

use super::Coordinator;
use crate::groups::consumer::ConsumerGroup;
use crate::groups::group::Group;
use crate::io::Io;
use crate::messages::consumer_group::{
    Beat, BeatAnswer, ConsumerDescription, ConsumerDescriptions, Departure,
};
use crate::messages::group::{GroupAnswer, Reader, Ticket};
use crate::partition::placement::routes::ShardId;
use crate::task::calls::CallId;
use control_api::share::PartitionId;
use std::rc::Rc;
use wire::ErrorCode;

type Caller = (ShardId, CallId<BeatAnswer>);

impl<I: Io> Coordinator<I> {
    pub(super) fn beat(self: &Rc<Self>, name: &str, caller: Caller, beat: Beat) {
        let ticket = self.expect(caller);
        if beat.epoch != 0 && self.is_unloaded(name) {
            return self.refuse_beat(name, ticket);
        }
        let (config, image) = (self.consumer_config(name), self.metadata.image());
        let beaten = self.check_pressure(name).and_then(|()| {
            self.step(name, |group, now| {
                group.beat(now, ticket, beat, &config, &image)
            })
        });
        if let Err(error) = beaten {
            self.answer_beat(ticket, Err(error));
        }
    }

    pub(super) fn depart(self: &Rc<Self>, name: &str, caller: Caller, departure: &Departure) {
        let ticket = self.expect(caller);
        if self.is_unloaded(name) {
            return self.refuse_beat(name, ticket);
        }
        let left = self.step(name, |group, _| match group {
            Group::Consumer(consumer) => {
                consumer.leave(ticket, departure);
                Ok(())
            }
            Group::Classic(_) | Group::Roster(_) => Err(ErrorCode::GroupIdNotFound),
        });
        if let Err(error) = left {
            self.answer_beat(ticket, Err(error));
        }
    }

    fn expect(&self, caller: Caller) -> Ticket {
        let ticket = self.ticket();
        self.beats.borrow_mut().insert(ticket, caller);
        ticket
    }

    pub(super) fn answer_beat(&self, ticket: Ticket, answer: BeatAnswer) {
        let waiting = self.beats.borrow_mut().remove(&ticket);
        if let Some((from, call)) = waiting {
            self.peers.reply(from, call, answer);
        }
    }

    /// Whether the sender may be told what the group has committed: a member that was replaced would begin where another one reads.
    pub(super) fn check_reader(
        &self,
        name: &str,
        (from, call): (ShardId, CallId<GroupAnswer>),
        reader: &Reader,
    ) {
        let peers = self.peers.clone();
        let reply = move |result| peers.reply(from, call, result);
        let sender = match reader {
            Reader::Member(sender) => sender,
            Reader::Unnamed(partitions) => {
                self.note_unnamed_reader(name, partitions);
                return reply(Ok(()));
            }
        };
        if self.is_unloaded(name) {
            return self.check_unknown_reader(name, reply);
        }
        let check = |_| match self.groups.borrow().get(name).map(|held| &held.group) {
            Some(Group::Consumer(consumer)) => consumer.check_reader(sender),
            Some(Group::Roster(roster)) => roster.check_reader(sender),
            Some(Group::Classic(_)) | None => Ok(()),
        };
        let result = self.epoch(name).and_then(check);
        if result.is_ok() {
            (self.removed.borrow_mut()).note_offset_fetch(name, &sender.member_id);
        }
        reply(result);
    }

    /// It counts as the members that own these partitions.
    fn note_unnamed_reader(&self, name: &str, partitions: &[PartitionId]) {
        if let Some(Group::Consumer(group)) = self.groups.borrow().get(name).map(|it| &it.group) {
            for owner in partitions.iter().filter_map(|it| group.owner(*it)) {
                self.removed.borrow_mut().note_offset_fetch(name, owner);
            }
        }
    }

    /// A group that is not in memory is described as empty, at the epoch from which it would continue. The caller checks that it exists.
    pub(super) fn describe_consumers(&self, names: &[String]) -> ConsumerDescriptions {
        let described = names.iter().map(|name| self.describe_one(name));
        ConsumerDescriptions(described.collect())
    }

    fn describe_one(&self, name: &str) -> Result<ConsumerDescription, ErrorCode> {
        self.epoch(name)?;
        match self.groups.borrow().get(name).map(|held| &held.group) {
            Some(Group::Consumer(consumer)) => Ok(consumer.describe()),
            Some(Group::Classic(_) | Group::Roster(_)) => Err(ErrorCode::GroupIdNotFound),
            None => Ok(ConsumerGroup::new(self.generation.get()).describe()),
        }
    }
}
