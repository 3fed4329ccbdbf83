//! The requests that create, list and delete ACLs. Creating and deleting one ACL are idempotent.

use crate::Client;
use crate::error::{check, code_of, is_denied};
use anyhow::{Context, Result};
use control_api::security::acl::{
    Acl, AclEntry, CLUSTER_NAME, Operation, PatternType, Permission, ResourcePattern, ResourceType,
};
use std::collections::BTreeSet;
use wire::messages::create_acls::{AclCreation, CreateAclsRequest};
use wire::messages::delete_acls::{DeleteAclsFilter, DeleteAclsRequest};
use wire::messages::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};
use wire::{Array, ErrorCode};

/// In a filter, the code that matches every value of a field.
const ANY: i8 = 1;

impl Client {
    pub async fn acls(&mut self) -> Result<BTreeSet<Acl>> {
        let request = DescribeAclsRequest {
            resource_type_filter: ANY,
            resource_name_filter: None,
            pattern_type_filter: ANY,
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
        };
        let response = self.call_any(&request, decode);
        response.await.context("cannot list the ACLs")
    }

    /// Whether a broker enforces ACLs. This needs no permission, because only an authorizer denies.
    pub async fn has_authorizer(&mut self) -> Result<bool> {
        let request = DescribeAclsRequest {
            resource_type_filter: ResourceType::Cluster.code(),
            resource_name_filter: Some(CLUSTER_NAME),
            pattern_type_filter: PatternType::Literal.code(),
            principal_filter: None,
            host_filter: None,
            operation: ANY,
            permission_type: ANY,
        };
        let response = self.call_any(&request, |it| check(it.error_code, it.error_message));
        match response.await {
            Err(error) if code_of(&error) == Some(ErrorCode::SecurityDisabled) => Ok(false),
            Err(error) if !is_denied(&error) => Err(error),
            _ => Ok(true),
        }
    }

    /// One result for each ACL. An error that all of them share is the request's.
    pub async fn create_acls(&mut self, acls: &[Acl]) -> Result<Vec<Result<bool>>> {
        let creations = acls.iter().map(|Acl { pattern, entry }| AclCreation {
            resource_type: pattern.resource_type.code(),
            resource_name: &pattern.name,
            resource_pattern_type: pattern.pattern_type.code(),
            principal: &entry.principal,
            host: &entry.host,
            operation: entry.operation.code(),
            permission_type: entry.permission.code(),
        });
        let creations: Vec<_> = creations.collect();
        let request = CreateAclsRequest {
            creations: Array::from(&creations),
        };
        let response = self.call_any(&request, |response| {
            let results = response.results.iter();
            outcomes(
                results
                    .map(|it| (it.error_code, it.error_message, true))
                    .collect(),
            )
        });
        response.await
    }

    /// For each ACL, whether it existed. An error that all of them share is the request's.
    pub async fn delete_acls(&mut self, acls: &[Acl]) -> Result<Vec<Result<bool>>> {
        let filters = acls.iter().map(|Acl { pattern, entry }| DeleteAclsFilter {
            resource_type_filter: pattern.resource_type.code(),
            resource_name_filter: Some(pattern.name.as_str()),
            pattern_type_filter: pattern.pattern_type.code(),
            principal_filter: Some(entry.principal.as_str()),
            host_filter: Some(entry.host.as_str()),
            operation: entry.operation.code(),
            permission_type: entry.permission.code(),
        });
        let filters: Vec<_> = filters.collect();
        let request = DeleteAclsRequest {
            filters: Array::from(&filters),
        };
        let response = self.call_any(&request, |response| {
            let results = response.filter_results.iter();
            let results = results.map(|it| match it.matching_acls.iter().next() {
                Some(acl) => (acl.error_code, acl.error_message, true),
                None => (it.error_code, it.error_message, false),
            });
            outcomes(results.collect())
        });
        response.await
    }
}

fn outcomes(results: Vec<(i16, Option<&str>, bool)>) -> Result<Vec<Result<bool>>> {
    if let Some(&(code, message, _)) = results.first()
        && results.iter().all(|it| (it.0, it.1) == (code, message))
    {
        check(code, message)?;
    }
    let results = results.into_iter();
    let results = results.map(|(code, message, changed)| check(code, message).map(|()| changed));
    Ok(results.collect())
}

fn decode(response: DescribeAclsResponse<'_>) -> Result<BTreeSet<Acl>> {
    check(response.error_code, response.error_message)?;
    let mut acls = BTreeSet::new();
    for resource in response.resources.iter() {
        for entry in resource.acls.iter() {
            let acl = decode_acl(&resource, &entry);
            acls.insert(
                acl.context("an ACL has a type or operation that this program does not know")?,
            );
        }
    }
    Ok(acls)
}

fn decode_acl(resource: &DescribeAclsResource<'_>, entry: &AclDescription<'_>) -> Option<Acl> {
    Some(Acl {
        pattern: ResourcePattern {
            resource_type: ResourceType::from_code(resource.resource_type)?,
            pattern_type: PatternType::from_code(resource.pattern_type)?,
            name: resource.resource_name.to_owned(),
        },
        entry: AclEntry {
            principal: entry.principal.to_owned(),
            host: entry.host.to_owned(),
            operation: Operation::from_code(entry.operation)?,
            permission: Permission::from_code(entry.permission_type)?,
        },
    })
}
