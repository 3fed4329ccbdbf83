//! AlterClientQuotas: sets and removes quotas through the controllers (KIP-546). Each entity's changes are made together or not at all.

use super::admin::{Refusal, outcome};
use super::security_admin::{self, Change, Item, check_item_count};
use crate::io::{Gather, Io};
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::calls::AlterQuotas;
use control_api::security::SecurityImage;
use control_api::security::acl::ResourceType;
use control_api::security::quota::{
    CLIENT_ID, EntityName, IP, QuotaChange, QuotaEntity, QuotaKey, QuotaValue, USER,
};
use std::collections::{BTreeMap, BTreeSet};
use wire::Array;
use wire::messages::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, EntityData, EntryData, EntryResult,
};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=1;

/// The most entity parts and operations that one entry may have. A valid one has two and five.
const ENTRY_ELEMENTS_MAX: usize = 64;

/// An entity as the client named it: a name for each entity type. Of a type that is named twice, the last counts.
type Names<'a> = BTreeMap<&'a str, Option<&'a str>>;

/// The result for one distinct entity.
type Altered<'a> = (Vec<EntityData<'a>>, Result<(), Refusal>);

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &AlterClientQuotasRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let altered = match context.access.allows_cluster() {
        true => alter(services, &context.access, request).await,
        false => Err(Refusal::denied(ResourceType::Cluster)),
    };
    let (mut entries, mut pace) = (Vec::new(), Pace::default());
    match &altered {
        Ok(entities) => {
            for (entity, result) in entities {
                entries.push(entry_result(Array::from(entity), result));
                pace.step().await;
            }
        }
        Err(_) => {
            for entry in &request.entries {
                pace.steps(1 + entry.entity.len() + entry.ops.len()).await;
                entries.push(entry_result(entry.entity, &altered));
            }
        }
    }
    let response = AlterClientQuotasResponse {
        entries: Array::from(&entries),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

fn entry_result<'a, T>(
    entity: Array<'a, EntityData<'a>>,
    result: &'a Result<T, Refusal>,
) -> EntryResult<'a> {
    let (error_code, error_message) = outcome(result);
    EntryResult {
        error_code,
        error_message,
        entity,
    }
}

/// As in Kafka, an entity that is named twice gets one result, an error, although its first entry is applied.
async fn alter<'a, I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    request: &AlterClientQuotasRequest<'a>,
) -> Result<Vec<Altered<'a>>, Refusal> {
    check_item_count(request.entries.len())?;
    // Each entity's index in `planned`, and whether a later entry repeats it.
    let mut entities: BTreeMap<Names<'a>, (usize, bool)> = BTreeMap::new();
    let (mut planned, mut pace) = (Vec::new(), Pace::default());
    for entry in &request.entries {
        let elements = entry.entity.len() + entry.ops.len();
        if elements > ENTRY_ELEMENTS_MAX {
            return Err(Refusal::too_many_items());
        }
        let parts = entry.entity.iter();
        let names: Names<'a> = parts.map(|it| (it.entity_type, it.entity_name)).collect();
        if let Some((_, is_repeated)) = entities.get_mut(&names) {
            *is_repeated = true;
        } else {
            let change = parse(&names, &entry);
            entities.insert(names, (planned.len(), false));
            planned.push(change);
        }
        pace.steps(1 + elements).await;
    }
    let validate_only = request.validate_only;
    let to_request = |changes| AlterQuotas {
        changes,
        validate_only,
    };
    let results = match validate_only {
        true => security_admin::submit(services, access, &planned, to_request).await?,
        false => security_admin::commit(services, access, planned, to_request).await?,
    };
    let mut altered = Vec::with_capacity(entities.len());
    for (names, (index, is_repeated)) in entities {
        let result = match is_repeated {
            true => Err(duplicate(&names)),
            false => results[index].clone(),
        };
        let parts = names
            .into_iter()
            .map(|(entity_type, entity_name)| EntityData {
                entity_type,
                entity_name,
            });
        altered.push((parts.collect(), result));
        pace.step().await;
    }
    Ok(altered)
}

fn parse(names: &Names<'_>, entry: &EntryData<'_>) -> Result<QuotaChange, Refusal> {
    let mut keys = BTreeSet::new();
    if !entry.ops.iter().all(|op| keys.insert(op.key)) {
        return Err(duplicate(names));
    }
    let known = entry.ops.iter().filter_map(|op| {
        let value = (!op.remove).then(|| QuotaValue::new(op.value));
        Some((QuotaKey::from_name(op.key)?, value))
    });
    let change = QuotaChange {
        entity: parse_entity(names)?,
        values: known.collect(),
    };
    change.validate().map_err(Refusal::invalid_request)?;
    // Removing an unknown key is no error.
    let mut set = entry.ops.iter().filter(|op| !op.remove);
    match set.find(|op| QuotaKey::from_name(op.key).is_none()) {
        Some(op) => Err(Refusal::invalid_request(format!(
            "Invalid configuration key {}",
            op.key
        ))),
        None => Ok(change),
    }
}

fn parse_entity(names: &Names<'_>) -> Result<QuotaEntity, Refusal> {
    let mut entity = QuotaEntity::default();
    for (&entity_type, &name) in names {
        let part = match entity_type {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            IP => &mut entity.ip,
            other => {
                let message = format!("Unhandled client quota entity type: {other}");
                return Err(Refusal::invalid_request(message));
            }
        };
        *part = Some(name.map_or(EntityName::Default, |name| {
            EntityName::Named(name.to_owned())
        }));
    }
    Ok(entity)
}

/// Kafka's error both for a repeated entity and for a repeated key.
fn duplicate(names: &Names<'_>) -> Refusal {
    let parts = names.iter();
    let parts: Vec<_> = parts
        .map(|(entity_type, name)| format!("{entity_type}={}", name.unwrap_or("null")))
        .collect();
    Refusal::invalid_request(format!(
        "Ignoring duplicate entity ClientQuotaEntity(entries={{{}}})",
        parts.join(", ")
    ))
}

impl Item for QuotaChange {
    fn bytes(&self) -> usize {
        let names = self.entity.parts().filter_map(|(_, name)| name.as_str());
        names.map(str::len).sum()
    }
}

impl Change for QuotaChange {
    fn is_visible(&self, image: &SecurityImage) -> bool {
        let stored = image.quotas.get(&self.entity);
        let mut values = self.values.iter();
        values.all(|(key, value)| stored.and_then(|it| it.get(key)) == value.as_ref())
    }
}
