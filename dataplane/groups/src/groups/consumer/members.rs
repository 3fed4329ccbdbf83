//! The members of a group, what each reads, and who has which partition.

mod classic;
pub(super) mod reconcile;
mod totals;

pub(super) use self::classic::Classic;
use self::totals::{Share, Totals};
use super::assignors::{Assignor, Candidate};
use super::subscriptions::{Subscription, SubscriptionId, Subscriptions};
use crate::groups::classic::NEVER;
use crate::io::Instant;
use crate::messages::consumer_group::{Beat, DescribedConsumer, Partitions};
use crate::messages::group::Name;
use control_api::groups::StoredConsumer;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use std::collections::BTreeMap;
use wire::ErrorCode;

/// The epoch of a member that has left.
pub(super) const GONE: i32 = -1;
/// The epoch of a member that has left and will be back with its instance id.
pub(super) const AWAY: i32 = -2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    pub instance_id: Option<Name>,
    pub epoch: i32,
    pub assigned: Partitions,
    /// What it is to have in the end.
    pub target: Partitions,
    rack: Option<String>,
    client_id: String,
    client_host: String,
    rebalance_ms: u64,
    subscription: SubscriptionId,
    /// Whether the control plane has its subscription, or will once the part in flight is stored.
    is_subscription_sent: bool,
    assignor: Option<Assignor>,
    /// Its answer may have been lost, and then it still says this one.
    previous_epoch: i32,
    /// Its last response may have been replaced by an error or lost with a coordinator, and it has not confirmed its epoch since.
    pub(super) is_unacknowledged: bool,
    /// What it was told to give up, and still has as far as is known.
    revoking: Partitions,
    /// Whether somebody else still has something of its target.
    awaits: bool,
    /// When it is taken for dead.
    expires: Instant,
    /// When it must have given up what it is to.
    revoked_by: Instant,
    /// Of one that speaks the classic protocol.
    pub(super) classic: Option<Classic>,
    /// Which protocol a member speaks is not stored, so after a change of coordinator only its next request tells.
    pub(super) is_protocol_unknown: bool,
}

/// What is new in a heartbeat.
pub(super) struct Heard {
    pub(super) differs: bool,
    /// A new member counts as having subscribed to nothing before.
    pub(super) has_resubscribed: bool,
}

/// Who reads a partition, or was told not to and may do so yet.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Owner {
    id: Name,
    /// The member epoch at which it was assigned.
    since: i32,
}

type Owners = BTreeMap<(TopicId, u32), Owner>;

#[derive(Clone, Debug, Default)]
pub struct Members {
    by_id: BTreeMap<Name, Member>,
    /// The members that have an instance id, by that.
    instances: BTreeMap<Name, Name>,
    owners: Owners,
    subscriptions: Subscriptions,
    totals: Totals,
}

impl Member {
    fn share(&self) -> Share<'_> {
        Share {
            bytes: self.bytes(),
            assignor: self.assignor,
            classic_protocols: self.classic.as_ref().map(|it| &it.protocols[..]),
        }
    }

    /// When it is out unless it is heard of.
    pub(super) fn due(&self) -> Instant {
        self.expires.min(self.revoked_by)
    }

    /// Epoch 0 is always valid: the member has given up its partitions and joins again.
    pub(super) fn check_epoch(
        &self,
        said: i32,
        owned: Option<&Partitions>,
    ) -> Result<(), ErrorCode> {
        let missed_an_answer = said == self.previous_epoch
            && owned.is_some_and(|owned| owned.is_subset(&self.assigned));
        match said == 0 || said == self.epoch || (said < self.epoch && missed_an_answer) {
            true => Ok(()),
            false => Err(ErrorCode::FencedMemberEpoch),
        }
    }

    /// Takes all of a heartbeat but the subscription, and returns whether anything that is stored differs.
    fn hear(&mut self, beat: Beat, classic: Option<Classic>) -> bool {
        fn set<T: PartialEq>(known: &mut T, said: Option<T>) -> bool {
            match said {
                Some(said) if said != *known => {
                    *known = said;
                    true
                }
                _ => false,
            }
        }
        self.is_unacknowledged &= beat.epoch != self.epoch;
        self.is_protocol_unknown = false;
        self.classic = classic;
        let assignor = beat.assignor.as_deref().map(Assignor::of_name);
        let differences = [
            set(&mut self.instance_id, beat.instance_id.map(Some)),
            set(&mut self.rack, beat.rack.map(Some)),
            set(&mut self.rebalance_ms, beat.rebalance_ms),
            set(&mut self.assignor, assignor),
            set(&mut self.client_id, Some(beat.client_id)),
            set(&mut self.client_host, Some(beat.client_host)),
        ];
        differences.contains(&true)
    }

    fn owned(&self) -> impl Iterator<Item = &(TopicId, u32)> {
        self.assigned.iter().chain(&self.revoking)
    }

    fn is_settled(&self, epoch: i32) -> bool {
        self.epoch == epoch && self.revoking.is_empty() && !self.awaits
    }

    fn bytes(&self) -> usize {
        const MEMBER_BYTES: usize = 1024;
        const PARTITION_BYTES: usize = 4 * 40;
        const PROTOCOL_BYTES: usize = 48;
        let names = self.client_id.len() + self.rack.as_ref().map_or(0, String::len);
        let instance = self.instance_id.as_ref().map_or(0, |name| name.len());
        let partitions = self.assigned.len() + self.revoking.len() + self.target.len();
        let protocols = self.classic.iter().flat_map(|classic| &classic.protocols);
        let protocols = protocols.map(|one| PROTOCOL_BYTES + one.name.len() + one.metadata.len());
        MEMBER_BYTES
            + names
            + protocols.sum::<usize>()
            + 2 * instance
            + partitions * PARTITION_BYTES
    }
}

impl Members {
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// About what all of them take of memory.
    pub fn bytes(&self) -> usize {
        self.totals.bytes + self.subscriptions.bytes()
    }

    pub fn get(&self, id: &str) -> Option<&Member> {
        self.by_id.get(id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Name, &Member)> {
        self.by_id.iter()
    }

    /// The ids of those for which it is true.
    pub fn which(&self, is_meant: impl Fn(&Member) -> bool) -> Vec<Name> {
        let meant = self.by_id.iter().filter(|(_, member)| is_meant(member));
        meant.map(|(id, _)| id.clone()).collect()
    }

    /// The member that has this instance id.
    pub fn of_instance(&self, instance_id: &str) -> Option<&Name> {
        self.instances.get(instance_id)
    }

    pub(super) fn are_settled(&self, epoch: i32) -> bool {
        self.by_id.values().all(|member| member.is_settled(epoch))
    }

    pub(super) fn are_all_classic(&self) -> bool {
        self.totals.classic_members == self.len()
    }

    pub(super) fn all_classic_members_support(&self, protocol: &str) -> bool {
        self.totals.all_classic_members_support(protocol)
    }

    pub(super) fn preferred_assignor(&self) -> Assignor {
        self.totals.preferred_assignor()
    }

    /// The member epoch since which this member has owned the partition, if it owns it.
    pub(super) fn assignment_epoch(&self, id: &str, partition: (TopicId, u32)) -> Option<i32> {
        let owner = self.owners.get(&partition)?;
        (*owner.id == *id).then_some(owner.since)
    }

    pub(super) fn owner(&self, partition: (TopicId, u32)) -> Option<&Name> {
        self.owners.get(&partition).map(|it| &it.id)
    }

    /// Adds a member under an unused id, without those of its partitions that another one owns.
    pub(super) fn add(&mut self, id: Name, mut member: Member, subscription: Subscription) {
        for partitions in [&mut member.assigned, &mut member.revoking] {
            partitions.retain(|one| !self.owners.contains_key(one));
        }
        // Members keep their partitions where possible.
        member.target = member.assigned.clone();
        member.subscription = self.subscriptions.acquire(subscription);
        let owner = Owner {
            id: id.clone(),
            since: member.epoch.max(0),
        };
        self.owners
            .extend(member.owned().map(|one| (*one, owner.clone())));
        self.insert(id, member);
    }

    /// Adds a member that an earlier coordinator stored, and returns when its time is up.
    pub(super) fn restore(
        &mut self,
        stored: StoredConsumer,
        now: Instant,
        session_ms: u64,
    ) -> Instant {
        let id = Name::from(stored.id);
        let revoked_by = match stored.revoking.is_empty() {
            true => NEVER,
            false => now.after_ms(stored.rebalance_ms),
        };
        let member = Member {
            instance_id: stored.instance_id.map(Name::from),
            epoch: stored.epoch,
            assigned: stored.assigned.iter().copied().collect(),
            rack: stored.rack,
            client_id: stored.client_id,
            client_host: stored.client_host,
            rebalance_ms: stored.rebalance_ms,
            is_subscription_sent: true,
            assignor: stored.assignor.as_deref().and_then(Assignor::of_name),
            previous_epoch: stored.previous_epoch,
            is_unacknowledged: true,
            revoking: stored.revoking.iter().copied().collect(),
            awaits: true,
            expires: now.after_ms(session_ms),
            revoked_by,
            is_protocol_unknown: true,
            ..Member::default()
        };
        let (names, regex, due) = (stored.topics, stored.regex, member.due());
        let subscription = Subscription {
            names,
            regex,
            principal: None,
        };
        self.add(id.clone(), member, subscription);
        let owned = stored.assigned.iter().chain(&stored.revoking);
        for (one, since) in owned.zip(stored.assignment_epochs) {
            if let Some(owner) = self.owners.get_mut(one).filter(|owner| owner.id == id) {
                owner.since = since;
            }
        }
        due
    }

    /// Whether there was such a member.
    pub(super) fn remove(&mut self, id: &str) -> bool {
        let Some(member) = self.take(id) else {
            return false;
        };
        for one in member.owned() {
            self.owners.remove(one);
        }
        self.subscriptions.release(member.subscription);
        true
    }

    /// Has a static member's new client continue with its partitions. `new` is unused or equal to `old`.
    pub(super) fn replace(&mut self, old: &Name, new: &Name) {
        let Some(mut member) = self.take(old) else {
            return;
        };
        member.epoch = 0;
        member.previous_epoch = 0;
        member.is_subscription_sent = false;
        for one in member.owned() {
            self.owners
                .entry(*one)
                .and_modify(|owner| owner.id = new.clone());
        }
        self.insert(new.clone(), member);
    }

    /// It keeps what it has, and has given up what it was to.
    pub(super) fn send_away(&mut self, id: &Name) {
        let Some(mut member) = self.take(id) else {
            return;
        };
        member.epoch = AWAY;
        member.revoked_by = NEVER;
        for one in std::mem::take(&mut member.revoking) {
            self.owners.remove(&one);
        }
        for one in &member.assigned {
            self.owners.entry(*one).and_modify(|owner| owner.since = 0);
        }
        self.insert(id.clone(), member);
    }

    /// The subscription that a heartbeat asks for, if its member is new or has another one.
    pub(super) fn new_subscription(&self, beat: &mut Beat) -> Option<Subscription> {
        let member = self.by_id.get(&beat.member_id);
        let known = member.map(|member| self.subscriptions.get(member.subscription));
        let mut wanted = known.cloned().unwrap_or_default();
        let mut differs = known.is_none();
        if let Some(names) = beat
            .topics
            .take()
            .filter(|names| !names.iter().eq(&*wanted.names))
        {
            wanted.names = names.into_iter().collect();
            differs = true;
        }
        if let Some(text) = beat.regex.take() {
            let regex = Some(text).filter(|text| !text.is_empty());
            differs |= regex != wanted.regex;
            wanted.regex = regex;
        }
        let viewer = beat.viewer.as_ref().filter(|_| wanted.regex.is_some());
        let principal = viewer.map(|viewer| viewer.principal().to_owned());
        differs |= principal != wanted.principal;
        wanted.principal = principal;
        differs.then_some(wanted)
    }

    /// Adds or updates the sender. `subscription` is from [`Members::new_subscription`].
    pub(super) fn hear(
        &mut self,
        mut beat: Beat,
        subscription: Option<Subscription>,
        classic: Option<Classic>,
    ) -> Heard {
        let id = beat.member_id.clone();
        let known = self.take(&id);
        let (old, is_new) = (known.as_ref().map(|one| one.subscription), known.is_none());
        let mut member = known.unwrap_or_else(|| Member {
            expires: NEVER,
            revoked_by: NEVER,
            ..Member::default()
        });
        let is_subscription_new = is_new || subscription.is_some();
        let has_resubscribed =
            (subscription.as_ref()).is_some_and(|new| !is_new || *new != Subscription::default());
        if is_subscription_new {
            member.subscription = self.subscriptions.acquire(subscription.unwrap_or_default());
            member.is_subscription_sent = false;
            old.into_iter()
                .for_each(|old| self.subscriptions.release(old));
        }
        if let Some(viewer) = beat.viewer.take() {
            self.subscriptions.set_viewer(member.subscription, viewer);
        }
        let differs = member.hear(beat, classic) || is_subscription_new;
        self.insert(id, member);
        Heard {
            differs,
            has_resubscribed,
        }
    }

    /// It was heard of; `session_ms` is how long those of the consumer protocol may be silent.
    pub(super) fn renew(&mut self, now: Instant, id: &str, session_ms: u64) -> Option<&Member> {
        let member = self.by_id.get_mut(id)?;
        member.expires = now.after_ms(member.session_ms(session_ms));
        Some(member)
    }

    /// For what nothing here is counted by.
    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut Member> {
        self.by_id.get_mut(id)
    }

    pub(super) fn mark_unacknowledged(&mut self, id: &str) {
        if let Some(member) = self.by_id.get_mut(id) {
            member.is_unacknowledged = true;
        }
    }

    pub(super) fn set_subscription_sent(&mut self, id: &str, is_sent: bool) {
        if let Some(member) = self.by_id.get_mut(id) {
            member.is_subscription_sent = is_sent;
        }
    }

    /// Whether a member waits for something that nobody has any more.
    pub(super) fn may_have_more(&self, member: &Member) -> bool {
        let mut awaited = member.target.difference(&member.assigned);
        member.awaits && awaited.all(|one| !self.owners.contains_key(one))
    }

    pub(super) fn forgive(&mut self, now: Instant, session_ms: u64) {
        for member in self.by_id.values_mut() {
            member.expires = now.after_ms(member.session_ms(session_ms));
            if member.revoked_by != NEVER {
                member.revoked_by = now.after_ms(member.rebalance_ms);
            }
        }
    }

    /// Looks up one member's subscription in the metadata, and returns whether its topics have changed.
    pub(super) fn resolve(&mut self, id: &str, image: &MetadataImage) -> bool {
        let member = self.by_id.get(id);
        member.is_some_and(|member| self.subscriptions.resolve(member.subscription, image))
    }

    /// Computes the target assignment of every member.
    pub(super) fn assign(&mut self, image: &MetadataImage) {
        self.subscriptions.resolve_all(image);
        let candidates = self.by_id.iter().map(|(id, member)| Candidate {
            id,
            instance_id: member.instance_id.as_ref(),
            topics: self.subscriptions.topics(member.subscription),
            had: &member.target,
        });
        let candidates: Vec<_> = candidates.collect();
        let targets = self.preferred_assignor().assign(&candidates);
        for (member, target) in self.by_id.values_mut().zip(targets) {
            self.totals.bytes -= member.bytes();
            member.target = target;
            self.totals.bytes += member.bytes();
        }
    }

    /// What is to be stored of a member, and whether its subscription was sent before.
    pub(super) fn record(&self, id: &Name) -> Option<(StoredConsumer, bool)> {
        let member = self.by_id.get(id)?;
        let subscription = self.subscriptions.get(member.subscription);
        let since = |one: &(TopicId, u32)| self.assignment_epoch(id, *one).unwrap_or(member.epoch);
        let record = StoredConsumer {
            id: id.to_string(),
            instance_id: member.instance_id.as_ref().map(|name| name.to_string()),
            rack: member.rack.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_ms: member.rebalance_ms,
            topics: subscription.names.clone(),
            regex: subscription.regex.clone(),
            assignor: member.assignor.map(|assignor| assignor.name().to_owned()),
            epoch: member.epoch,
            previous_epoch: member.previous_epoch,
            assigned: member.assigned.iter().copied().collect(),
            revoking: member.revoking.iter().copied().collect(),
            assignment_epochs: member.owned().map(since).collect(),
        };
        Some((record, member.is_subscription_sent))
    }

    pub(super) fn described(&self) -> Vec<DescribedConsumer> {
        let members = self.by_id.iter().map(|(id, member)| {
            let subscription = self.subscriptions.get(member.subscription);
            DescribedConsumer {
                member_id: id.clone(),
                instance_id: member.instance_id.clone(),
                rack: member.rack.clone(),
                epoch: member.epoch,
                client_id: member.client_id.clone(),
                client_host: member.client_host.clone(),
                topics: subscription.names.clone(),
                regex: subscription.regex.clone(),
                assigned: member.owned().copied().collect(),
                target: member.target.clone(),
                speaks_classic: member.classic.is_some(),
            }
        });
        members.collect()
    }

    /// Takes a member out of the totals and the indexes by id. Its partitions and its subscription stay reserved.
    fn take(&mut self, id: &str) -> Option<Member> {
        let member = self.by_id.remove(id)?;
        self.totals.subtract(&member.share());
        if let Some(instance_id) = &member.instance_id {
            self.instances.remove(instance_id);
        }
        Some(member)
    }

    fn insert(&mut self, id: Name, member: Member) {
        self.totals.add(&member.share());
        if let Some(instance_id) = &member.instance_id {
            self.instances.insert(instance_id.clone(), id.clone());
        }
        self.by_id.insert(id, member);
    }

    /// Each assigned partition has exactly one recorded owner, and the totals are right.
    #[cfg(test)]
    pub(super) fn check(&self) {
        let mut totals = Totals::default();
        let mut owned = 0;
        for (id, member) in &self.by_id {
            totals.add(&member.share());
            owned += member.owned().count();
            assert!(member.owned().all(|one| self.owners[one].id == *id));
        }
        assert_eq!(owned, self.owners.len(), "each has one owner");
        assert_eq!(totals, self.totals);
    }
}
