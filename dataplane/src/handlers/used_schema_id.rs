//! Keeps a schema id that the registry has used in the metadata, where a loss of its topic cannot
//! take it. See [`kafka_client::schemas`].

use super::admin::{self, Refusal};
use super::audit;
use super::private_resources::Entry;
use super::staleness::Staleness;
use crate::io::Io;
use crate::request::access::Access;
use crate::shard::services::Services;
use config_tables::schema_validation::USED_ID;
use control_api::calls::AlterConfigs;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource};
use control_api::security::acl::{Operation, ResourceType};
use kafka_client::schemas::TOPIC;
use std::rc::Rc;
use wire::ErrorCode;

const CATCH_UP_MS: u64 = 1_000;

fn used_id(image: &MetadataImage) -> i32 {
    let configs = image.broker_configs.get(&None);
    let value = configs.and_then(|it| it.get(USED_ID)?.trim().parse().ok());
    value.unwrap_or(0)
}

pub(super) async fn raise<I: Io>(
    services: &Rc<Services<I>>,
    access: &Access<'_>,
    id: &str,
) -> Result<Vec<Entry>, Refusal> {
    if !access.may(Operation::Write, ResourceType::Topic, TOPIC) {
        return Err(Refusal::without_words(ErrorCode::TopicAuthorizationFailed));
    }
    let invalid = |_| Refusal::invalid_request("The resource name must be an id.");
    let id: i32 = id.parse().map_err(invalid)?;
    Staleness::of(services).check_admin()?;
    let mut used = used_id(&services.image());
    if id > used && services.image().feature_level >= Level::SCHEMA_IDS {
        let change = ConfigChange {
            resource: ConfigResource::Broker(None),
            operations: vec![ConfigOperation::Set(USED_ID.to_owned(), id.to_string())],
            replace_all: false,
        };
        let call = AlterConfigs {
            changes: vec![change],
            validate_only: false,
        };
        for result in audit::call_batch(services, access, call).await {
            result?;
        }
        admin::catch_up(services, CATCH_UP_MS, |it: &MetadataImage| {
            used_id(it) >= id
        })
        .await;
        used = id;
    }
    Ok(vec![Entry {
        id: USED_ID.to_owned(),
        json: used.to_string(),
    }])
}
