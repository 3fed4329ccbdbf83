//! The owner of each group and transactional id, and the total usage of each principal.
//!
//! A group or id that no principal is known to use is its own owner, and has no entry here.

use super::usage::Usage;
use control_api::map::Map;
use control_api::owners::Subject;
use std::sync::Arc;

/// A clone takes constant time.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Accounts {
    group_owners: Map<Arc<str>, Arc<str>>,
    id_owners: Map<Arc<str>, Arc<str>>,
    /// None is empty.
    by_principal: Map<Arc<str>, Account>,
}

#[derive(Clone, Debug, PartialEq)]
struct Account {
    /// Shared by the entries of all that it owns.
    principal: Arc<str>,
    usage: Usage,
}

impl Accounts {
    pub(super) fn owner_of(&self, subject: Subject<'_>) -> Option<&Arc<str>> {
        match subject.is_group() {
            true => self.group_owners.get(subject.name()),
            false => self.id_owners.get(subject.name()),
        }
    }

    pub(super) fn usage_of(&self, principal: &str) -> Usage {
        let account = self.by_principal.get(principal);
        account.map(|account| account.usage).unwrap_or_default()
    }

    pub(super) fn principals(&self) -> impl Iterator<Item = (&str, Usage)> {
        (self.by_principal.values()).map(|account| (&*account.principal, account.usage))
    }

    /// Each subject with its principal.
    pub(super) fn owners(&self) -> impl Iterator<Item = (Subject<'_>, &str)> {
        let groups = self.group_owners.iter();
        let groups = groups.map(|(name, owner)| (Subject::Group(name), &**owner));
        let ids = self.id_owners.iter();
        groups.chain(ids.map(|(id, owner)| (Subject::TransactionalId(id), &**owner)))
    }

    /// `name` is that of the subject, and `usage` all that the subject has.
    pub(super) fn assign(
        &mut self,
        subject: Subject<'_>,
        name: Arc<str>,
        principal: &str,
        usage: Usage,
    ) {
        debug_assert!(usage != Usage::default(), "the subject does not exist");
        self.charge(subject, usage, Usage::default());
        let known = self.by_principal.get(principal);
        let principal = known.map_or_else(|| principal.into(), |it| it.principal.clone());
        let account = Account {
            principal: principal.clone(),
            usage: self.usage_of(&principal) + usage,
        };
        self.by_principal.insert(principal.clone(), account);
        self.owners_mut(subject).insert(name, principal);
    }

    /// Records a change of one subject. `before` and `after` may include state that did not change.
    pub(super) fn charge(&mut self, subject: Subject<'_>, before: Usage, after: Usage) {
        let Some(principal) = self.owner_of(subject).cloned() else {
            return;
        };
        if after.groups + after.transactional_ids < before.groups + before.transactional_ids {
            self.owners_mut(subject).remove(subject.name());
        }
        if let Some(account) = self.by_principal.get_mut(&principal) {
            account.usage = account.usage + after - before;
            if account.usage.groups + account.usage.transactional_ids == 0 {
                debug_assert_eq!(account.usage, Usage::default());
                self.by_principal.remove(&principal);
            }
        }
    }

    fn owners_mut(&mut self, subject: Subject<'_>) -> &mut Map<Arc<str>, Arc<str>> {
        match subject.is_group() {
            true => &mut self.group_owners,
            false => &mut self.id_owners,
        }
    }
}
