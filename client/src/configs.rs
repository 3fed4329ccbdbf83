//! Reads and changes the configs of topics, brokers and groups.

use crate::Client;
use crate::error::{check, name_permission};
use crate::properties::Properties;
use crate::request::Request;
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse, DescribeConfigsResult,
};
use wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use wire::{ApiKey, Array};

const TOPIC: i8 = 2;
const OPERATION_SET: i8 = 0;
const OPERATION_DELETE: i8 = 1;

#[derive(Clone, Copy)]
pub enum Resource<'a> {
    Topic(&'a str),
    /// Without an id, the defaults of all brokers.
    Broker(Option<i32>),
    Group(&'a str),
}

impl Resource<'_> {
    fn type_and_name(self) -> (i8, String) {
        match self {
            Resource::Topic(name) => (TOPIC, name.to_owned()),
            Resource::Broker(id) => (4, id.map(|id| id.to_string()).unwrap_or_default()),
            Resource::Group(name) => (32, name.to_owned()),
        }
    }
}

pub struct Config {
    pub name: String,
    pub value: Option<String>,
    /// `topic`, `group`, `broker` or `default`. For a broker's own configs, `broker` is divided into `broker`, `cluster` and `static`.
    pub source: &'static str,
}

pub struct ParsedProperties {
    pub values: BTreeMap<String, String>,
    /// The keys that have several values in the text. The last one counts.
    pub repeated: Vec<String>,
}

/// Reads configs in the syntax of `java.util.Properties`, as Kafka's tools do.
pub fn parse_properties(text: &str) -> Result<ParsedProperties> {
    let properties = Properties::parse(text.as_bytes())?;
    Ok(ParsedProperties {
        values: properties.values.into_iter().collect(),
        repeated: properties.replaced,
    })
}

impl Client {
    /// Every config that applies to the resource, sorted by name.
    pub async fn configs(&mut self, resource: Resource<'_>) -> Result<Vec<Config>> {
        let (resource_type, name) = resource.type_and_name();
        let resources = [DescribeConfigsResource {
            resource_type,
            resource_name: &name,
            configuration_keys: None,
        }];
        let request = DescribeConfigsRequest {
            resources: Array::from(&resources),
            ..Default::default()
        };
        let is_broker = matches!(resource, Resource::Broker(_));
        self.call_about(resource, &request, |it| decode(it, is_broker))
            .await
    }

    /// As [`Client::configs`] for several topics, with one result for each that the broker names.
    pub async fn topic_configs(
        &mut self,
        topics: &[&str],
    ) -> Result<BTreeMap<String, Result<Vec<Config>>>> {
        let resources = Vec::from_iter(topics.iter().map(|name| DescribeConfigsResource {
            resource_type: TOPIC,
            resource_name: name,
            configuration_keys: None,
        }));
        let request = DescribeConfigsRequest {
            resources: Array::from(&resources),
            ..Default::default()
        };
        self.call_any(&request, |response| {
            let results = response.results.iter().map(|result| {
                let configs = decode_result(&result, false)
                    .map_err(|error| name_permission(ApiKey::DescribeConfigs, error));
                (result.resource_name.to_owned(), configs)
            });
            Ok(results.collect())
        })
        .await
    }

    /// One config of each of these topics. A topic that lacks it, or may not be described, is left out.
    pub async fn topic_config_values(
        &mut self,
        topics: &[&str],
        key: &str,
    ) -> Result<BTreeMap<String, String>> {
        const TOPICS_PER_REQUEST: usize = 100;
        let keys = [key];
        let mut values = BTreeMap::new();
        for topics in topics.chunks(TOPICS_PER_REQUEST) {
            let resources = Vec::from_iter(topics.iter().map(|name| DescribeConfigsResource {
                resource_type: TOPIC,
                resource_name: name,
                configuration_keys: Some(Array::from(&keys)),
            }));
            let request = DescribeConfigsRequest {
                resources: Array::from(&resources),
                ..Default::default()
            };
            let found = self.call_any(&request, |response| {
                let found = response.results.iter().filter_map(|result| {
                    let config = result.configs.iter().find(|it| it.name == key)?;
                    Some((result.resource_name.to_owned(), config.value?.to_owned()))
                });
                Ok(Vec::from_iter(found))
            });
            values.extend(found.await?);
        }
        Ok(values)
    }

    /// Applies all changes or none. A change without a value restores the default.
    pub async fn alter_configs(
        &mut self,
        resource: Resource<'_>,
        changes: &[(&str, Option<&str>)],
    ) -> Result<()> {
        self.send_changes(resource, changes, false).await
    }

    /// Fails where [`Client::alter_configs`] would, and changes nothing.
    pub async fn validate_configs(
        &mut self,
        resource: Resource<'_>,
        changes: &[(&str, Option<&str>)],
    ) -> Result<()> {
        self.send_changes(resource, changes, true).await
    }

    async fn send_changes(
        &mut self,
        resource: Resource<'_>,
        changes: &[(&str, Option<&str>)],
        validate_only: bool,
    ) -> Result<()> {
        let (resource_type, name) = resource.type_and_name();
        let configs = changes.iter().map(|&(name, value)| AlterableConfig {
            name,
            config_operation: value.map_or(OPERATION_DELETE, |_| OPERATION_SET),
            value,
        });
        let configs: Vec<_> = configs.collect();
        let resources = [AlterConfigsResource {
            resource_type,
            resource_name: &name,
            configs: Array::from(&configs),
        }];
        let request = IncrementalAlterConfigsRequest {
            resources: Array::from(&resources),
            validate_only,
        };
        self.call_about(resource, &request, |response| {
            let mut results = response.responses.iter();
            results.try_for_each(|result| check(result.error_code, result.error_message))
        })
        .await
    }

    /// Only a broker itself serves requests about its configs.
    async fn call_about<R: Request, T>(
        &mut self,
        resource: Resource<'_>,
        request: &R,
        read: impl FnOnce(R::Response<'_>) -> Result<T>,
    ) -> Result<T> {
        let Resource::Broker(Some(id)) = resource else {
            return self.call_any(request, read).await;
        };
        let address = self.metadata(Some(&[])).await?.brokers.remove(&id);
        let address = address.with_context(|| format!("broker {id} is down or does not exist"))?;
        self.call(&address, request, read).await
    }
}

fn decode(response: DescribeConfigsResponse<'_>, is_broker: bool) -> Result<Vec<Config>> {
    let mut configs = Vec::new();
    for result in response.results.iter() {
        configs.extend(decode_result(&result, is_broker)?);
    }
    configs.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(configs)
}

fn decode_result(result: &DescribeConfigsResult<'_>, is_broker: bool) -> Result<Vec<Config>> {
    check(result.error_code, result.error_message)?;
    let configs = result.configs.iter().map(|config| Config {
        name: config.name.to_owned(),
        value: config.value.map(str::to_owned),
        source: match config.config_source {
            1 => "topic",
            3 if is_broker => "cluster",
            4 if is_broker => "static",
            2..=4 => "broker",
            8 => "group",
            _ => "default",
        },
    });
    Ok(configs.collect())
}
