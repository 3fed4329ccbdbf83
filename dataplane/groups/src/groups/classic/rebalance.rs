//! How a group comes from one generation to the next, and what time does to it.

use super::{ClassicGroup, Effect, NEVER, Phase};
use crate::groups::members::Member;
use crate::groups::subscription::CONSUMER;
use crate::io::Instant;
use crate::messages::group::{JoinRefusal, Name, SyncAnswer};
use wire::ErrorCode;

/// Between two looks at whether members with instance ids have come back, at least.
const RETURN_MS_MIN: u64 = 1000;

impl ClassicGroup {
    /// A group in which nobody speaks the consumer protocol any more. Unless it `is_stable`, its members are told to join the next generation.
    pub fn continued(
        now: Instant,
        generation: i32,
        members: Vec<(Name, Member)>,
        is_stable: bool,
    ) -> Self {
        let mut group = ClassicGroup::new(generation);
        group.protocol_type = Some(Name::from(CONSUMER));
        for (id, member) in members {
            group.due(member.expires);
            group.members.add(id, member);
        }
        group.protocol = group.members.choose_protocol();
        group.phase = Phase::Stable;
        group.record_subscriptions();
        match is_stable {
            true => group.store(),
            false => group.rebalance(now),
        }
        group
    }

    /// Does what is due. To be called at [`ClassicGroup::wake_at`], or later.
    pub fn pass(&mut self, now: Instant) {
        self.promised.retain(|_, until| *until > now);
        self.retained_until.take_if(|until| *until <= now);
        let count = self.members.len();
        for id in self.members.which(|member| member.expires <= now) {
            match self.members.get_mut(&id) {
                // Its session goes on when it is answered.
                Some(member) if member.is_waiting() => member.expires = NEVER,
                _ => self.dismiss(&id),
            }
        }
        self.go_on_without(now, self.members.len() < count);
        if let Phase::PreparingRebalance { ends, .. } = self.phase
            && ends <= now
        {
            self.begin_generation(now);
        }
        if self.sync_ends <= now {
            for id in self.members.which(|member| member.owes_sync) {
                self.dismiss(&id);
            }
            self.rebalance(now);
        }
        let expires = self.members.iter().map(|(_, member)| member.expires);
        let promised = self.promised.values().copied().chain(self.retained_until);
        let ends = match self.phase {
            Phase::PreparingRebalance { ends, .. } => ends,
            Phase::Empty | Phase::CompletingRebalance { .. } | Phase::Stable => NEVER,
        };
        let all = expires.chain(promised).chain([ends, self.sync_ends]);
        self.wake_at = all.min().unwrap_or(NEVER);
    }

    /// Everything begins anew that members have time for: they could not be heard.
    pub fn forgive(&mut self, now: Instant) {
        for id in self.members.which(|member| member.expires != NEVER) {
            self.renew(now, &id);
        }
        let rebalanced = now.after_ms(self.members.rebalance_ms());
        // An empty group that waits for more members has nobody to lose.
        if let Phase::PreparingRebalance {
            ends,
            initial: None,
        } = &mut self.phase
        {
            *ends = rebalanced;
        }
        if self.sync_ends != NEVER {
            self.sync_ends = rebalanced;
        }
    }

    /// Has all members join the next generation.
    pub(super) fn rebalance(&mut self, now: Instant) {
        let initial = match self.phase {
            Phase::PreparingRebalance { .. } => return self.complete_if_joined(now),
            Phase::Empty => {
                let most = self.members.rebalance_ms().max(self.initial_delay_ms);
                Some(now.after_ms(most))
            }
            Phase::CompletingRebalance { .. } => {
                self.refuse_syncs(now, ErrorCode::RebalanceInProgress);
                None
            }
            Phase::Stable => None,
        };
        self.sync_ends = NEVER;
        self.members
            .values_mut()
            .for_each(|member| member.owes_sync = false);
        let wait_ms = match initial {
            Some(_) => self.initial_delay_ms,
            None => self.members.rebalance_ms(),
        };
        let ends = self.due(now.after_ms(wait_ms));
        self.phase = Phase::PreparingRebalance { ends, initial };
        self.complete_if_joined(now);
    }

    /// Goes on to the next generation once nobody is missing. An empty group waits for more members all the same.
    pub(super) fn complete_if_joined(&mut self, now: Instant) {
        let all_joined = self.members.joining() == self.members.len() && self.promised.is_empty();
        if let Phase::PreparingRebalance { initial: None, .. } = self.phase
            && all_joined
        {
            self.begin_generation(now);
        }
    }

    /// Whoever has not joined is out, unless it has an instance id; the others are told of the new generation.
    fn begin_generation(&mut self, now: Instant) {
        for id in self
            .members
            .which(|member| !member.is_joining() && member.instance_id.is_none())
        {
            self.dismiss(&id);
        }
        if !self.members.is_empty() && !self.members.elect_joined() {
            let wait_ms = self.members.rebalance_ms().max(RETURN_MS_MIN);
            let ends = self.due(now.after_ms(wait_ms));
            let initial = None;
            self.phase = Phase::PreparingRebalance { ends, initial };
            return;
        }
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        self.protocol = self.members.choose_protocol();
        self.record_subscriptions();
        if self.members.is_empty() {
            self.phase = Phase::Empty;
            self.retain(now);
            let generation = self.completed();
            return self.push(Effect::Store(generation));
        }
        self.phase = Phase::CompletingRebalance { is_assigned: false };
        self.sync_ends = self.due(now.after_ms(self.members.rebalance_ms()));
        for id in self.members.which(|_| true) {
            if let Some(ticket) = self.members.take_joining(&id) {
                let joined = self.joined(&id);
                self.push(Effect::Join(ticket, Ok(joined)));
            }
            if let Some(member) = self.members.get_mut(&id) {
                member.is_new = false;
                member.owes_sync = true;
            }
            self.renew(now, &id);
        }
    }

    /// Members are gone, or ids that were waited for.
    pub(super) fn go_on_without(&mut self, now: Instant, lost_members: bool) {
        match self.phase {
            Phase::Empty => {}
            Phase::PreparingRebalance { .. } => self.complete_if_joined(now),
            Phase::CompletingRebalance { .. } | Phase::Stable if lost_members => {
                self.rebalance(now);
            }
            Phase::CompletingRebalance { .. } | Phase::Stable => {}
        }
    }

    /// Removes a member. If it is still there, it comes again as a new one.
    pub(super) fn dismiss(&mut self, id: &str) {
        let joining = self.members.take_joining(id);
        let member = self.members.remove(id);
        let error = ErrorCode::UnknownMemberId;
        if let Some(ticket) = joining {
            self.push(Effect::Join(ticket, Err(JoinRefusal::nameless(error))));
        }
        if let Some(ticket) = member.and_then(|member| member.syncing) {
            self.push(Effect::Sync(ticket, Err(error)));
        }
    }

    pub(super) fn refuse_syncs(&mut self, now: Instant, error: ErrorCode) {
        self.members.assign(Vec::new());
        for id in self.members.which(|member| member.syncing.is_some()) {
            self.answer_sync(now, &id, Err(error));
        }
    }

    pub(super) fn answer_sync(&mut self, now: Instant, id: &str, answer: SyncAnswer) {
        let member = self.members.get_mut(id);
        if let Some(ticket) = member.and_then(|member| member.syncing.take()) {
            self.push(Effect::Sync(ticket, answer));
        }
        self.renew(now, id);
    }

    pub(super) fn renew(&mut self, now: Instant, id: &str) {
        if let Some(member) = self.members.get_mut(id) {
            member.expires = now.after_ms(member.session_ms);
            self.wake_at = self.wake_at.min(member.expires);
        }
    }

    pub(super) fn due(&mut self, at: Instant) -> Instant {
        self.wake_at = self.wake_at.min(at);
        at
    }
}
