//! The user as which the schema registry logs in.

use crate::control::users;
use crate::output;
use anyhow::Result;
use control_api::client::ControlClient;
use control_api::security::acl::{
    Acl, AclEntry, Operation, PatternType, Permission, ResourcePattern, ResourceType, WILDCARD,
};
use kafka_client::schemas::TOPIC;

pub(super) const NAME: &str = "registry";
/// Each on the resource with the name of its topic.
const PERMISSIONS: [(ResourceType, Operation); 5] = [
    (ResourceType::Topic, Operation::Create),
    (ResourceType::Topic, Operation::Read),
    (ResourceType::Topic, Operation::Write),
    (ResourceType::Topic, Operation::DescribeConfigs),
    (ResourceType::TransactionalId, Operation::Write),
];

pub(crate) async fn create(client: &ControlClient, password: &str) -> Result<()> {
    let acls = PERMISSIONS.map(|(resource_type, operation)| Acl {
        pattern: ResourcePattern {
            resource_type,
            pattern_type: PatternType::Literal,
            name: TOPIC.to_owned(),
        },
        entry: AclEntry {
            principal: format!("User:{NAME}"),
            host: WILDCARD.to_owned(),
            operation,
            permission: Permission::Allow,
        },
    });
    if !users::create_service_user(client, NAME, password.as_bytes(), acls.into()).await? {
        output::note(&format!(
            "the user {NAME} exists, so it keeps its password and its ACLs"
        ));
    }
    Ok(())
}
