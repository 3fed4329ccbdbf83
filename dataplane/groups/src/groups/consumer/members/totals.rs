//! Sums over all members of a group, kept up to date so that no request has to visit every member.

use crate::groups::consumer::assignors::Assignor;
use crate::messages::group::{Name, Protocol};
use std::collections::BTreeMap;

/// What one member adds to the totals.
pub(super) struct Share<'a> {
    pub(super) bytes: usize,
    pub(super) assignor: Option<Assignor>,
    pub(super) classic_protocols: Option<&'a [Protocol]>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) bytes: usize,
    /// Members that speak the classic protocol, and how many of them support each of its assignors.
    pub(super) classic_members: usize,
    classic_support: BTreeMap<Name, usize>,
    assignor_votes: BTreeMap<Assignor, usize>,
}

impl Totals {
    pub(super) fn add(&mut self, member: &Share<'_>) {
        self.bytes += member.bytes;
        if let Some(assignor) = member.assignor {
            *self.assignor_votes.entry(assignor).or_default() += 1;
        }
        if let Some(protocols) = member.classic_protocols {
            self.classic_members += 1;
            for protocol in protocols {
                *self
                    .classic_support
                    .entry(protocol.name.clone())
                    .or_default() += 1;
            }
        }
    }

    pub(super) fn subtract(&mut self, member: &Share<'_>) {
        self.bytes -= member.bytes;
        if let Some(assignor) = &member.assignor {
            decrement(&mut self.assignor_votes, assignor);
        }
        if let Some(protocols) = member.classic_protocols {
            self.classic_members -= 1;
            for protocol in protocols {
                decrement(&mut self.classic_support, &protocol.name);
            }
        }
    }

    /// The assignor that most members ask for, of those who ask for one.
    pub(super) fn preferred_assignor(&self) -> Assignor {
        let most = self
            .assignor_votes
            .iter()
            .rev()
            .max_by_key(|(_, votes)| **votes);
        most.map(|(assignor, _)| *assignor).unwrap_or_default()
    }

    pub(super) fn all_classic_members_support(&self, protocol: &str) -> bool {
        self.classic_support
            .get(protocol)
            .copied()
            .unwrap_or_default()
            == self.classic_members
    }
}

fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    if let Some(count) = counts.get_mut(key) {
        *count -= 1;
        if *count == 0 {
            counts.remove(key);
        }
    }
}
