//! CreateAcls: adds ACLs through the controllers. Creating one that exists succeeds.

use super::acl_fields::{ANY, authorize_change, reject_unknown};
use super::admin::Refusal;
use super::security_admin::{self, Change, Item, Results, check_item_count, outcome_at};
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::calls::CreateAcls;
use control_api::security::SecurityImage;
use control_api::security::acl::{
    Acl, AclEntry, Operation, PatternFilter, PatternType, Permission, ResourcePattern, ResourceType,
};
use wire::messages::create_acls::{
    AclCreation, AclCreationResult, CreateAclsRequest, CreateAclsResponse,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 1..=3;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &CreateAclsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let mut pace = Pace::default();
    for creation in &request.creations {
        reject_unknown(codes(&creation))?;
        pace.step().await;
    }
    let created = create(services, context, request).await;
    let mut results = Vec::with_capacity(request.creations.len());
    for index in 0..request.creations.len() {
        let (error_code, error_message) = outcome_at(&created, index);
        results.push(AclCreationResult {
            error_code,
            error_message: if error_code == 0 {
                Some("")
            } else {
                error_message
            },
        });
        pace.step().await;
    }
    let response = CreateAclsResponse {
        results: Array::from(&results),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

async fn create<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &CreateAclsRequest<'_>,
) -> Results<()> {
    authorize_change(context)?;
    check_item_count(request.creations.len())?;
    let (mut planned, mut pace) = (Vec::new(), Pace::default());
    for creation in &request.creations {
        // A value that only filters may have fails the whole request, with the code that Kafka gives.
        let is_match = creation.resource_pattern_type == PatternFilter::Match.code();
        if is_match || codes(&creation).contains(&ANY) {
            let message = "ANY and MATCH are only valid in filters.";
            return Err(Refusal::new(ErrorCode::UnknownServerError, message));
        }
        planned.push(parse(&creation));
        pace.step().await;
    }
    security_admin::commit(services, &context.access, planned, CreateAcls).await
}

fn codes(creation: &AclCreation<'_>) -> [i8; 4] {
    [
        creation.resource_type,
        creation.resource_pattern_type,
        creation.operation,
        creation.permission_type,
    ]
}

fn parse(creation: &AclCreation<'_>) -> Result<Acl, Refusal> {
    let unknown = |field: &str| Refusal::invalid_request(format!("Invalid {field} UNKNOWN"));
    let acl = Acl {
        pattern: ResourcePattern {
            resource_type: ResourceType::from_code(creation.resource_type)
                .ok_or_else(|| unknown("resourceType"))?,
            pattern_type: PatternType::from_code(creation.resource_pattern_type)
                .ok_or_else(|| unknown("patternType"))?,
            name: creation.resource_name.to_owned(),
        },
        entry: AclEntry {
            principal: creation.principal.to_owned(),
            host: creation.host.to_owned(),
            operation: Operation::from_code(creation.operation)
                .ok_or_else(|| unknown("operation"))?,
            permission: Permission::from_code(creation.permission_type)
                .ok_or_else(|| unknown("permissionType"))?,
        },
    };
    acl.validate().map_err(Refusal::invalid_request)?;
    Ok(acl)
}

impl Item for Acl {
    fn bytes(&self) -> usize {
        self.pattern.name.len() + self.entry.principal.len() + self.entry.host.len()
    }
}

impl Change for Acl {
    fn is_visible(&self, image: &SecurityImage) -> bool {
        image.has_acl(self)
    }
}
