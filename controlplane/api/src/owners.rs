//! Tells the controllers which principal uses a group or a transactional id. Needs level 11.

use rkyv::{Archive, Deserialize, Serialize};
use std::net::IpAddr;

const NAME_BYTES_MAX: usize = 256;
const ADDRESS_PREFIX: &str = "Address:";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Subject<'a> {
    Group(&'a str),
    TransactionalId(&'a str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnerReport<'a> {
    pub subject: Subject<'a>,
    pub principal: &'a str,
}

/// An [`OwnerReport`] as it is sent and stored.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Ownership {
    pub kind: SubjectKind,
    pub name: String,
    pub principal: String,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubjectKind {
    Group,
    TransactionalId,
}

impl<'a> Subject<'a> {
    pub fn name(self) -> &'a str {
        match self {
            Subject::Group(name) | Subject::TransactionalId(name) => name,
        }
    }

    pub fn is_group(self) -> bool {
        matches!(self, Subject::Group(_))
    }
}

impl<'a> OwnerReport<'a> {
    pub fn new(subject: Subject<'a>, principal: &'a str) -> Self {
        let principal = shortened(principal);
        OwnerReport { subject, principal }
    }

    pub fn to_ownership(self) -> Ownership {
        let kind = match self.subject {
            Subject::Group(_) => SubjectKind::Group,
            Subject::TransactionalId(_) => SubjectKind::TransactionalId,
        };
        Ownership {
            kind,
            name: self.subject.name().to_owned(),
            principal: self.principal.to_owned(),
        }
    }
}

impl Ownership {
    pub fn as_report(&self) -> OwnerReport<'_> {
        let subject = match self.kind {
            SubjectKind::Group => Subject::Group(&self.name),
            SubjectKind::TransactionalId => Subject::TransactionalId(&self.name),
        };
        OwnerReport::new(subject, &self.principal)
    }
}

/// What stands in for the principal of a client that has not logged in.
pub fn address_principal(address: IpAddr) -> String {
    format!("{ADDRESS_PREFIX}{}", address.to_canonical())
}

pub fn is_address(principal: &str) -> bool {
    principal.starts_with(ADDRESS_PREFIX)
}

/// An owner's name, cut to a length that suits a report, a message or a label.
pub fn shortened(name: &str) -> &str {
    let mut prefixes = (0..=name.len().min(NAME_BYTES_MAX)).rev();
    prefixes.find_map(|end| name.get(..end)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_name_is_cut_between_characters() {
        assert_eq!(shortened("User:alice"), "User:alice");
        assert_eq!(shortened(&"€".repeat(100)), "€".repeat(85));
    }
}
