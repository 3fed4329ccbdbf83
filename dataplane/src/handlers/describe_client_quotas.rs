//! DescribeClientQuotas: lists the quotas of the entities that match a filter, from this broker's metadata (KIP-546).

use super::admin::{Refusal, outcome};
use super::staleness::Staleness;
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::security::quota::{CLIENT_ID, IP, QuotaEntity, USER};
use wire::messages::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse, EntityData,
    EntryData, ValueData,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=1;

const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
/// Any entity of the type, the default one included.
const MATCH_SPECIFIED: i8 = 2;

/// Valid components, at most one for each entity type.
struct Filter<'a> {
    components: Vec<ComponentData<'a>>,
    /// Whether an entity may have only the types that the components name.
    strict: bool,
}

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DescribeClientQuotasRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let filter = match context.access.allows_cluster() {
        true => (Staleness::of(services).check_admin()).and_then(|()| Filter::parse(request)),
        false => Err(Refusal::without_words(
            ErrorCode::ClusterAuthorizationFailed,
        )),
    };
    let image = services.image();
    let mut parts: Vec<EntityData<'_>> = Vec::new();
    let mut values: Vec<ValueData<'_>> = Vec::new();
    let (mut ranges, mut pace) = (Vec::new(), Pace::default());
    if let Ok(filter) = &filter {
        for (entity, quotas) in image.security.quotas.iter() {
            pace.step().await;
            if !filter.matches(entity) {
                continue;
            }
            let (parts_start, values_start) = (parts.len(), values.len());
            parts.extend(entity.parts().map(|(entity_type, name)| EntityData {
                entity_type,
                entity_name: name.as_str(),
            }));
            values.extend(quotas.iter().map(|(key, value)| ValueData {
                key: key.name(),
                value: value.get(),
            }));
            ranges.push((parts_start..parts.len(), values_start..values.len()));
        }
    }
    let mut entries = Vec::with_capacity(ranges.len());
    for (own_parts, own_values) in ranges {
        entries.push(EntryData {
            entity: Array::from(&parts[own_parts]),
            values: Array::from(&values[own_values]),
        });
        pace.step().await;
    }
    let (error_code, error_message) = outcome(&filter);
    let response = DescribeClientQuotasResponse {
        error_code,
        error_message: if filter.is_ok() {
            Some("")
        } else {
            error_message
        },
        entries: filter.is_ok().then(|| Array::from(&entries)),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

impl<'a> Filter<'a> {
    /// Reads four components at most, because there are three entity types.
    fn parse(request: &DescribeClientQuotasRequest<'a>) -> Result<Self, Refusal> {
        let mut filter = Filter {
            components: Vec::new(),
            strict: request.strict,
        };
        for component in &request.components {
            let entity_type = component.entity_type;
            if filter.has(entity_type) {
                return Err(Refusal::invalid_request(format!(
                    "Entity type {entity_type} cannot appear more than once in the filter."
                )));
            }
            validate(&component)?;
            filter.components.push(component);
        }
        if filter.has(IP) && filter.components.len() > 1 {
            return Err(Refusal::invalid_request(
                "Invalid entity filter component combination. \
                 IP filter component should not be used with user or clientId filter component.",
            ));
        }
        Ok(filter)
    }

    fn has(&self, entity_type: &str) -> bool {
        (self.components.iter()).any(|it| it.entity_type == entity_type)
    }

    fn matches(&self, entity: &QuotaEntity) -> bool {
        let is_met = |component: &ComponentData<'_>| {
            entity.parts().any(|(entity_type, name)| {
                entity_type == component.entity_type
                    && (component.match_type == MATCH_SPECIFIED
                        || name.as_str() == component.r#match)
            })
        };
        self.components.iter().all(is_met)
            && (!self.strict || entity.parts().count() == self.components.len())
    }
}

fn validate(component: &ComponentData<'_>) -> Result<(), Refusal> {
    match component.entity_type {
        USER | CLIENT_ID | IP => {}
        "" => return Err(Refusal::invalid_request("Invalid empty entity type.")),
        other => {
            let message = format!("Unsupported entity type {other}");
            return Err(Refusal::new(ErrorCode::UnsupportedVersion, message));
        }
    }
    let problem = match (component.match_type, component.r#match) {
        (MATCH_EXACT, Some(_)) | (MATCH_DEFAULT | MATCH_SPECIFIED, None) => return Ok(()),
        (MATCH_EXACT, None) => "MATCH_TYPE_EXACT, but set match string to null",
        (MATCH_DEFAULT, Some(_)) => "MATCH_TYPE_DEFAULT, but also specified a match string",
        (MATCH_SPECIFIED, Some(_)) => "MATCH_TYPE_SPECIFIED, but also specified a match string",
        (other, _) => {
            return Err(Refusal::invalid_request(format!(
                "Unknown match type {other}"
            )));
        }
    };
    Err(Refusal::invalid_request(format!(
        "Request specified {problem}."
    )))
}
