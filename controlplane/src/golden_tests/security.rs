//! Samples of the ACLs, users, quotas and endpoints of feature level 9.

use super::values::{BROKER, image_with_groups, registered};
use crate::command::MetaCommand;
use crate::testing::security::{acl, credential, endpoints, quota_change, user_change};
use control_api::image::{MetadataEvent, MetadataImage};
use control_api::level::Level;
use control_api::message::{ControlError, Request, Response};
use control_api::security::acl::{
    Acl, AclFilter, Operation, PatternFilter, PatternType, Permission, ResourceType,
};
use control_api::security::quota::{EntityName, QuotaChange, QuotaEntity, QuotaKey};
use control_api::security::scram::{ScramMechanism, UserChange};

/// Every variant of every enum occurs.
fn acls() -> Vec<Acl> {
    let operations = Operation::VALUES.into_iter().enumerate();
    let acls = operations.map(|(place, operation)| {
        let mut acl = acl("orders", "alice");
        acl.pattern.resource_type = ResourceType::VALUES[place % 6];
        acl.pattern.pattern_type = PatternType::VALUES[place % 2];
        acl.entry.operation = operation;
        acl.entry.permission = Permission::VALUES[place % 2];
        acl
    });
    acls.collect()
}

fn filters() -> Vec<AclFilter> {
    let all_fields = AclFilter {
        resource_type: Some(ResourceType::Group),
        name: Some("billing".into()),
        pattern: PatternFilter::Only(PatternType::Prefixed),
        principal: Some("User:alice".into()),
        host: Some("10.0.0.0/8".into()),
        operation: Some(Operation::Describe),
        permission: Some(Permission::Deny),
    };
    let matching = AclFilter {
        pattern: PatternFilter::Match,
        ..AclFilter::default()
    };
    vec![all_fields, matching, AclFilter::default()]
}

fn user_changes() -> Vec<UserChange> {
    let deletion = UserChange {
        name: "bob".into(),
        credentials: vec![(ScramMechanism::Sha512, None)],
    };
    vec![user_change("alice"), deletion]
}

fn quota_changes() -> Vec<QuotaChange> {
    let deletion = QuotaChange {
        entity: QuotaEntity {
            ip: Some(EntityName::Named("10.0.0.1".into())),
            ..QuotaEntity::default()
        },
        values: vec![(QuotaKey::ConnectionCreationRate, None)],
    };
    vec![quota_change("alice"), deletion]
}

pub(super) fn requests() -> Vec<Request> {
    vec![
        Request::CreateAcls(acls()),
        Request::DeleteAcls(filters()),
        Request::AlterUsers(user_changes()),
        Request::AlterQuotas {
            changes: quota_changes(),
            validate_only: true,
        },
        Request::SetEndpoints {
            broker: registered(),
            endpoints: endpoints(),
        },
        Request::DescribeSecurity { linearizable: true },
    ]
}

pub(super) fn responses() -> Vec<Response> {
    vec![
        Response::AclsDeleted(vec![Ok(acls()), Err(ControlError::UnknownCredential)]),
        Response::Security(image().security.summary()),
    ]
}

pub(super) fn commands() -> Vec<MetaCommand> {
    vec![
        MetaCommand::CreateAcls(acls()),
        MetaCommand::DeleteAcls(filters()),
        MetaCommand::AlterUsers(user_changes()),
        MetaCommand::AlterQuotas(quota_changes()),
        MetaCommand::SetEndpoints {
            broker: registered(),
            endpoints: endpoints(),
        },
    ]
}

pub(super) fn events() -> Vec<MetadataEvent> {
    let Acl { pattern, entry } = acl("orders", "bob");
    let QuotaChange { entity, values } = quota_change("alice");
    let values = values.into_iter().filter_map(|it| Some((it.0, it.1?)));
    vec![
        MetadataEvent::AclsChanged {
            pattern,
            added: acls().into_iter().map(|acl| acl.entry).collect(),
            removed: [entry].into(),
        },
        MetadataEvent::UserChanged {
            name: "alice".into(),
            credentials: ScramMechanism::VALUES.map(|it| (it, credential(it))).into(),
        },
        MetadataEvent::QuotasChanged {
            entity,
            values: values.collect(),
        },
        MetadataEvent::EndpointsChanged {
            broker: BROKER,
            endpoints: endpoints(),
        },
    ]
}

pub(super) fn image() -> MetadataImage {
    let mut image = image_with_groups();
    image.feature_level = Level::SECURITY;
    image.apply(image.position(), &events());
    image
}
