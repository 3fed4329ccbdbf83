//! Sends a consumer group's changed members to the control plane, and handles the outcome.

use super::storing::{Answer, Answers, PAUSE_MS, Record};
use super::{ConsumerGroup, Effect};
use crate::groups::classic;
use crate::io::Instant;
use crate::messages::group::{Name, Ticket};
use control_api::groups::parts::{ConsumerUpdate, ConsumersUpdate};
use wire::ErrorCode;

/// The outcome of a change that the control plane will never accept, and the error for the members that caused it.
pub const NEVER_STORED: ErrorCode = ErrorCode::GroupMaxSizeReached;

/// What a removed member takes in a request besides its id.
const REMOVAL_BYTES: usize = 16;

impl ConsumerGroup {
    /// What became of [`Effect::Store`].
    pub fn stored(&mut self, now: Instant, result: Result<(), ErrorCode>) {
        let part = self.storing.take_in_flight().into_iter();
        let part = part.map(|(id, (record, waiting))| (id, record, waiting));
        match result {
            Ok(()) => part.for_each(|(_, _, waiting)| self.answer(waiting)),
            Err(NEVER_STORED) => self.evict(part.collect()),
            Err(error) => {
                part.for_each(|(id, record, waiting)| self.retry(&id, record, waiting));
                for id in self.storing.changed() {
                    self.members.mark_unacknowledged(id);
                }
                let refused = self.storing.refuse_all(error);
                self.answer(refused);
                // Not at once, or this would go round as fast as it can.
                self.wake_at = self.wake_at.min(now.after_ms(PAUSE_MS));
                return;
            }
        }
        self.store();
    }

    /// Another broker coordinates the group from now on: waiting requests get an error.
    pub fn resign(mut self, error: ErrorCode) -> Vec<Effect> {
        let refused = self.storing.refuse_all(error);
        self.answer(refused);
        self.take_effects()
    }

    /// Responds to a member once the control plane has its state.
    pub(super) fn answer_when_stored(&mut self, id: &str, ticket: Ticket, answer: Answer) {
        let ready = self.storing.hold(id, ticket, answer);
        self.answer(ready);
        self.store();
    }

    /// Sends the next part, unless one is in flight.
    pub(super) fn store(&mut self) {
        if !self.storing.may_begin() {
            return;
        }
        let mut update = ConsumersUpdate {
            epoch: self.epoch,
            members: Vec::new(),
            removed: Vec::new(),
            timestamp_ms: 0,
        };
        let mut bytes = 0;
        while let Some(id) = self.storing.peek() {
            let (record, member) = match self.members.record(&id) {
                None => (Record::Removal, None),
                Some((member, true)) => {
                    let member = ConsumerUpdate::new(member, true);
                    (Record::Progress, Some(member))
                }
                Some((member, false)) => {
                    let member = ConsumerUpdate::new(member, false);
                    (Record::Subscription, Some(member))
                }
            };
            let is_first = bytes == 0;
            bytes += member
                .as_ref()
                .map_or(REMOVAL_BYTES + id.len(), ConsumerUpdate::bytes);
            if !is_first && bytes > self.storing.part_bytes_max {
                break;
            }
            match member {
                Some(member) => update.members.push(member),
                None => update.removed.push(id.to_string()),
            }
            self.members.set_subscription_sent(&id, true);
            self.storing.send(id, record);
        }
        self.effects.push(Effect::Store(update));
    }

    fn retry(&mut self, id: &Name, record: Record, waiting: Answers) {
        if record == Record::Subscription {
            self.members.set_subscription_sent(id, false);
        }
        self.storing.retry(id, record, waiting);
    }

    /// Removes the members that made a part unacceptable: those with new subscriptions or, if it has none, all. The rest is sent again.
    fn evict(&mut self, part: Vec<(Name, Record, Answers)>) {
        let has = |wanted: &Record| part.iter().any(|(_, record, _)| record == wanted);
        let Some(cause) = [Record::Subscription, Record::Progress]
            .into_iter()
            .find(has)
        else {
            // Removals are refused only when the group itself cannot be created, so there is nothing to remove.
            part.into_iter()
                .for_each(|(_, _, waiting)| self.answer(waiting));
            return;
        };
        for (id, record, waiting) in part {
            self.retry(&id, record, waiting);
            if record == cause {
                let refused = self.storing.refuse(&id, NEVER_STORED);
                self.answer(refused);
                self.dismiss(&id);
            }
        }
    }

    fn answer(&mut self, answers: Answers) {
        let answers = answers.into_iter();
        let answers = answers.map(|(ticket, answer)| match answer {
            Answer::Beat(answer) => Effect::Answer(ticket, answer),
            Answer::Join(answer) => Effect::Classic(classic::Effect::Join(ticket, answer)),
        });
        self.effects.extend(answers);
    }
}
