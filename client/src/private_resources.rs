//! Reads the resource types that only Millrace has. Each of their configs is a JSON object.

use crate::error::check;
use crate::{Client, ErrorCode};
use anyhow::{Context, Result};
use serde::de::DeserializeOwned;
use wire::Array;
use wire::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};

#[derive(Debug)]
pub(crate) struct UnknownResource(String);

impl std::fmt::Display for UnknownResource {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for UnknownResource {}

impl Client {
    /// `what` names the objects in an error, in the plural.
    pub(crate) async fn describe_private<T: DeserializeOwned>(
        &mut self,
        address: &str,
        resource: (i8, &str),
        what: &str,
    ) -> Result<Vec<T>> {
        self.describe_private_with(address, resource, &[], what)
            .await
    }

    /// `keys` go in place of the names of configs.
    pub(crate) async fn describe_private_with<T: DeserializeOwned>(
        &mut self,
        address: &str,
        (resource_type, resource_name): (i8, &str),
        keys: &[&str],
        what: &str,
    ) -> Result<Vec<T>> {
        let resources = [DescribeConfigsResource {
            resource_type,
            resource_name,
            configuration_keys: (!keys.is_empty()).then(|| Array::from(keys)),
        }];
        let request = DescribeConfigsRequest {
            resources: Array::from(&resources),
            ..Default::default()
        };
        let objects = self.call(address, &request, |response| {
            let result = (response.results.iter().next()).context("the response is empty")?;
            if result.error_code == ErrorCode::InvalidRequest.code() {
                let text = format!("the broker is not Millrace, or is too old to list its {what}");
                return Err(UnknownResource(text).into());
            }
            if result.error_code == ErrorCode::ClusterAuthorizationFailed.code() {
                let refusal = crate::error::Refusal(result.error_code);
                return Err(refusal).context("it needs DescribeConfigs on the cluster");
            }
            check(result.error_code, result.error_message)?;
            let values = result.configs.iter().map(|it| it.value.unwrap_or_default());
            let objects = values.map(serde_json::from_str);
            let objects: Result<Vec<T>, _> = objects.collect();
            objects.with_context(|| format!("invalid list of {what}"))
        });
        objects.await
    }
}
