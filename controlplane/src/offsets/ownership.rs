//! Measures groups and transactional ids, and keeps the accounts of their owners up to date.

use super::accounts::Accounts;
use super::committed::Committed;
use super::staged::name_bytes;
use super::transaction_store::{active_name_bytes, idle_bytes};
use super::usage::Usage;
use super::{ConsumerGroup, OffsetsState};
use control_api::owners::{OwnerReport, Subject, is_address, shortened};
use control_api::transactions::record::TransactionRecord;
use std::collections::BTreeSet;
use std::ops::Bound::Included;

/// Unrelated applications may share an address, so it counts as an owner only with this many groups.
const ADDRESS_GROUPS_MIN: usize = 64;

/// Who state is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Owner<'a> {
    Principal(&'a str),
    /// No principal is known to use it.
    Itself(Subject<'a>),
}

impl<'a> Owner<'a> {
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Owner::Principal(_) => "principal",
            Owner::Itself(subject) if subject.is_group() => "group",
            Owner::Itself(_) => "transactional id",
        }
    }

    /// The client's text.
    pub(crate) fn name(self) -> &'a str {
        match self {
            Owner::Principal(principal) => principal,
            Owner::Itself(subject) => subject.name(),
        }
    }

    /// Of a length that suits a message or a label.
    pub(crate) fn short_name(self) -> &'a str {
        shortened(self.name())
    }
}

impl OffsetsState {
    /// Takes constant time.
    pub(crate) fn usage(&self) -> Usage {
        let ids = self.transactions.records.len();
        let id_bytes = self.transactions.idle_bytes;
        Usage {
            groups: self.groups.len(),
            group_name_bytes: self.group_name_bytes,
            offsets: self.size.offsets,
            metadata_bytes: self.size.metadata_bytes,
            staged_offsets: self.transactions.staged_offsets,
            staged_metadata_bytes: self.transactions.staged_metadata_bytes,
            member_bytes: self.size.generation_bytes,
            share_partitions: self.shares.partition_count(),
            share_range_bytes: self.shares.range_bytes(),
            transactional_ids: ids,
            id_bytes,
            transaction_bytes: self.transactions.bytes.saturating_sub(id_bytes),
            active_name_bytes: self.transactions.active_name_bytes,
            ..self.transactions.packed.usage()
        }
    }

    pub(crate) fn has(&self, subject: Subject<'_>) -> bool {
        match subject.is_group() {
            true => self.groups.contains_key(subject.name()),
            false => self.transactions.records.contains_key(subject.name()),
        }
    }

    pub(crate) fn principal_of(&self, subject: Subject<'_>) -> Option<&str> {
        self.accounts.owner_of(subject).map(|owner| &**owner)
    }

    /// Whose share limits a change of the subject. An address limits only new groups.
    pub(crate) fn owner<'a>(&self, subject: Subject<'a>, principal: Option<&'a str>) -> Owner<'a> {
        let is_charged = |it: &&str| !is_address(it) || !self.has(subject) && self.is_owner(it);
        principal
            .filter(is_charged)
            .map_or(Owner::Itself(subject), Owner::Principal)
    }

    fn is_owner(&self, principal: &str) -> bool {
        !is_address(principal) || self.accounts.usage_of(principal).groups >= ADDRESS_GROUPS_MIN
    }

    /// For a group that is its own owner, this visits its offsets and members.
    pub(crate) fn usage_of(&self, owner: Owner<'_>) -> Usage {
        match owner {
            Owner::Principal(principal) => {
                self.accounts.usage_of(principal) + self.transactions.packed.usage_of(principal)
            }
            Owner::Itself(Subject::Group(name)) => (self.groups.get(name))
                .map(|group| self.usage_of_group(name, group))
                .unwrap_or_default(),
            Owner::Itself(id) => (self.transactions.records.get(id.name()))
                .map(usage_of_id)
                .unwrap_or_default(),
        }
    }

    /// Visits the whole state. The groups of an address also appear on their own.
    pub(crate) fn owners(&self) -> impl Iterator<Item = (Owner<'_>, Usage)> {
        let groups = self.groups.keys().map(|name| Subject::Group(name));
        let ids = self.transactions.records.keys();
        let subjects = groups.chain(ids.map(|id| Subject::TransactionalId(id)));
        let unowned = subjects.filter(|subject| self.principal_of(*subject).is_none_or(is_address));
        let unowned = unowned.map(Owner::Itself);
        let principals = (self.accounts.principals()).chain(self.transactions.packed.owners());
        let principals = principals.filter(|(name, _)| self.is_owner(name));
        let principals = BTreeSet::from_iter(principals.map(|(name, _)| Owner::Principal(name)));
        (principals.into_iter().chain(unowned)).map(|owner| (owner, self.usage_of(owner)))
    }

    /// Does nothing for a subject that does not exist.
    pub(super) fn set_owner(&mut self, report: OwnerReport<'_>) {
        let subject = report.subject;
        let only = (Included(subject.name()), Included(subject.name()));
        let name = match subject.is_group() {
            true => self.groups.range::<str, _>(only).next().map(|it| it.0),
            false => (self.transactions.records.range::<str, _>(only).next()).map(|it| it.0),
        };
        if let Some(name) = name.cloned() {
            let usage = self.usage_of(Owner::Itself(subject));
            self.accounts.assign(subject, name, report.principal, usage);
        }
    }

    /// Runs a change that affects only this group, and charges the difference to its owner.
    pub(super) fn change_charged<T>(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.usage();
        let result = change(self);
        self.group_name_bytes += self.groups.len().saturating_sub(before.groups) * name.len();
        self.group_name_bytes -= before.groups.saturating_sub(self.groups.len()) * name.len();
        let after = self.usage();
        if after != before {
            self.accounts.charge(Subject::Group(name), before, after);
        }
        result
    }

    /// For a state that was changed or built in any other way.
    pub(super) fn recount(&mut self) {
        self.group_name_bytes = self.groups.keys().map(|name| name.len()).sum();
        let accounts: Accounts = std::mem::take(&mut self.accounts);
        for (subject, principal) in accounts.owners() {
            self.set_owner(OwnerReport::new(subject, principal));
        }
    }

    fn usage_of_group(&self, name: &str, group: &ConsumerGroup) -> Usage {
        let metadata_bytes = |offset: &Committed| offset.metadata.len();
        let committed_bytes = group.offsets.values().map(metadata_bytes).sum();
        let mut usage = Usage::of_new_group(name)
            + Usage::of_offsets(group.offsets.len(), committed_bytes)
            + self.shares.usage_of(name);
        usage.member_bytes = group.generation_size().generation_bytes;
        let staged = self.staged.by_group.get(name).into_iter();
        for (id, offsets) in staged.flat_map(|by_id| by_id.iter()) {
            let staged_bytes = offsets.values().map(metadata_bytes).sum();
            usage = usage + Usage::of_staged(offsets.len(), staged_bytes);
            usage.transaction_bytes += name_bytes(name, id);
        }
        usage
    }
}

pub(super) fn usage_of_id(record: &TransactionRecord) -> Usage {
    let id_bytes = idle_bytes(record);
    Usage {
        transactional_ids: 1,
        id_bytes,
        transaction_bytes: record.bytes() - id_bytes,
        active_name_bytes: active_name_bytes(record),
        ..Usage::default()
    }
}
