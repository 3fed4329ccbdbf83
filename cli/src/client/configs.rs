//! Reads and changes the configs of a topic.

use super::Client;
use super::error::check;
use anyhow::Result;
use wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResponse,
};
use wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use wire::{ApiKey, Array, Reader};

const RESOURCE_TOPIC: i8 = 2;
const OPERATION_SET: i8 = 0;
const OPERATION_DELETE: i8 = 1;

pub(crate) struct Config {
    pub(crate) name: String,
    pub(crate) value: Option<String>,
    /// `topic`, `broker` or `default`.
    pub(crate) source: &'static str,
}

impl Client {
    /// Every config that applies to the topic, sorted by name.
    pub(crate) async fn topic_configs(&mut self, topic: &str) -> Result<Vec<Config>> {
        let resources = [DescribeConfigsResource {
            resource_type: RESOURCE_TOPIC,
            resource_name: topic,
            configuration_keys: None,
        }];
        let request = DescribeConfigsRequest {
            resources: Array::from(&resources),
            ..Default::default()
        };
        let api = (ApiKey::DescribeConfigs, 4);
        let response = self.call_any(api, |out, version| request.encode(out, version), decode);
        response.await
    }

    /// Applies all changes or none. A change without a value restores the default.
    pub(crate) async fn alter_topic_configs(
        &mut self,
        topic: &str,
        changes: &[(&str, Option<&str>)],
    ) -> Result<()> {
        let configs = changes.iter().map(|&(name, value)| AlterableConfig {
            name,
            config_operation: value.map_or(OPERATION_DELETE, |_| OPERATION_SET),
            value,
        });
        let configs: Vec<_> = configs.collect();
        let resources = [AlterConfigsResource {
            resource_type: RESOURCE_TOPIC,
            resource_name: topic,
            configs: Array::from(&configs),
        }];
        let request = IncrementalAlterConfigsRequest {
            resources: Array::from(&resources),
            validate_only: false,
        };
        self.call_any(
            (ApiKey::IncrementalAlterConfigs, 1),
            |out, version| request.encode(out, version),
            |reader, version| {
                let response = IncrementalAlterConfigsResponse::decode(reader, version)?;
                let mut results = response.responses.iter();
                results.try_for_each(|result| check(result.error_code, result.error_message))
            },
        )
        .await
    }
}

fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Vec<Config>> {
    let mut configs = Vec::new();
    let response = DescribeConfigsResponse::decode(reader, version)?;
    for result in response.results.iter() {
        check(result.error_code, result.error_message)?;
        configs.extend(result.configs.iter().map(|config| Config {
            name: config.name.to_owned(),
            value: config.value.map(str::to_owned),
            source: match config.config_source {
                1 => "topic",
                2..=4 => "broker",
                _ => "default",
            },
        }));
    }
    configs.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(configs)
}
