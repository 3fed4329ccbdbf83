//! What members of the consumer protocol ask (KIP-848), and what is asked about them.

use super::Coordinator;
use crate::groups::group::Group;
use crate::io::Io;
use crate::partition::routes::ShardId;
use crate::shard::calls::CallId;
use crate::shard::consumer_question::{
    Beat, BeatAnswer, ConsumerDescription, ConsumerDescriptions, Departure,
};
use crate::shard::group_question::{Sender, Ticket};
use std::rc::Rc;
use wire::ErrorCode;

type Caller = (ShardId, CallId<BeatAnswer>);

impl<I: Io> Coordinator<I> {
    pub(super) fn beat(self: &Rc<Self>, name: &str, caller: Caller, beat: Beat) {
        let ticket = self.expect(caller);
        let (config, image) = (self.consumer_config(name), self.shard.image());
        let joins = beat.epoch == 0;
        let beaten = self.step(name, |group, now| {
            if joins {
                group.upgrade(now, beat.instance_id.as_ref(), &config, &image)?;
            }
            match group.consumer() {
                Ok(consumer) => consumer.beat(now, ticket, beat, &config, &image),
                // Its group is gone, or has gone back to the classic protocol.
                Err(_) if !joins => return Err(ErrorCode::UnknownMemberId),
                Err(error) => return Err(error),
            }
            Ok(())
        });
        if let Err(error) = beaten {
            self.answer_beat(ticket, Err(error));
        }
    }

    pub(super) fn depart(self: &Rc<Self>, name: &str, caller: Caller, departure: &Departure) {
        let ticket = self.expect(caller);
        let left = self.step(name, |group, _| match group {
            Group::Consumer(consumer) => {
                consumer.leave(ticket, departure);
                Ok(())
            }
            Group::Classic(_) => Err(ErrorCode::UnknownMemberId),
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
            self.shard.peers.reply(from, call, answer);
        }
    }

    /// Whether the sender may be told what the group has committed: a member that was replaced would begin where another one reads.
    pub(super) fn check_reader(&self, name: &str, sender: &Sender) -> Result<(), ErrorCode> {
        self.epoch(name)?;
        match self.groups.borrow().get(name).map(|held| &held.group) {
            Some(Group::Consumer(consumer)) => consumer.check_sender(sender),
            Some(Group::Classic(_)) | None => Ok(()),
        }
    }

    pub(super) fn describe_consumers(&self, names: &[String]) -> ConsumerDescriptions {
        let described = names.iter().map(|name| self.describe_one(name));
        ConsumerDescriptions(described.collect())
    }

    fn describe_one(&self, name: &str) -> Result<ConsumerDescription, ErrorCode> {
        self.epoch(name)?;
        match self.groups.borrow().get(name).map(|held| &held.group) {
            Some(Group::Consumer(consumer)) => Ok(consumer.describe()),
            Some(Group::Classic(_)) | None => Err(ErrorCode::GroupIdNotFound),
        }
    }
}
