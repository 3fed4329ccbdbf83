//! Finds the quota that applies to a user and client id, and who shares it, in Kafka's order (KIP-55).

use std::collections::BTreeMap;

use control_api::map::Map;
use control_api::security::quota::{EntityName, QuotaEntity, QuotaKey, QuotaValue};

pub(super) type QuotaMap = Map<QuotaEntity, BTreeMap<QuotaKey, QuotaValue>>;

/// How an entity refers to the user or to the client id.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Named,
    Default,
    Absent,
}

/// The user's part and the client id's, most specific first.
const PRECEDENCE: [(Part, Part); 8] = [
    (Part::Named, Part::Named),
    (Part::Named, Part::Default),
    (Part::Named, Part::Absent),
    (Part::Default, Part::Named),
    (Part::Default, Part::Default),
    (Part::Default, Part::Absent),
    (Part::Absent, Part::Named),
    (Part::Absent, Part::Default),
];

/// A quota that applies. All clients for which `user` and `client_id` are equal share it.
pub(super) struct Match<'a> {
    pub(super) value: f64,
    pub(super) user: Option<&'a str>,
    pub(super) client_id: Option<&'a str>,
    /// Every client id gets a quota of its own, so a client can create any number of them.
    pub(super) is_for_any_client_id: bool,
}

/// Each key is resolved separately: an entity without this key does not hide a less specific one that has it.
pub(super) fn find<'a>(
    quotas: &QuotaMap,
    key: QuotaKey,
    user: &'a str,
    client_id: &'a str,
) -> Option<Match<'a>> {
    PRECEDENCE.into_iter().find_map(|(user_part, client_part)| {
        let entity = QuotaEntity {
            user: user_part.entity_name(user),
            client_id: client_part.entity_name(client_id),
            ip: None,
        };
        Some(Match {
            value: quotas.get(&entity)?.get(&key)?.get(),
            user: (user_part != Part::Absent).then_some(user),
            client_id: (client_part != Part::Absent).then_some(client_id),
            is_for_any_client_id: client_part == Part::Default,
        })
    })
}

impl Part {
    fn entity_name(self, name: &str) -> Option<EntityName> {
        match self {
            Part::Named => Some(EntityName::Named(name.to_owned())),
            Part::Default => Some(EntityName::Default),
            Part::Absent => None,
        }
    }
}
