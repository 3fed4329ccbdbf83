//! Reads and changes the log levels of one broker (KIP-412).

use crate::Client;
use crate::error::check;
use anyhow::Result;
use std::collections::BTreeMap;
use wire::Array;
use wire::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

const BROKER_LOGGER: i8 = 8;

impl Client {
    /// By logger. `address` is that of `broker`.
    pub async fn log_levels(
        &mut self,
        address: &str,
        broker: i32,
    ) -> Result<BTreeMap<String, String>> {
        let name = broker.to_string();
        let resources = [DescribeConfigsResource {
            resource_type: BROKER_LOGGER,
            resource_name: &name,
            configuration_keys: None,
        }];
        let request = DescribeConfigsRequest {
            resources: Array::from(&resources),
            ..Default::default()
        };
        let response = self.call(address, &request, |response| {
            let mut levels = BTreeMap::new();
            for result in response.results.iter() {
                check(result.error_code, result.error_message)?;
                let configs = result.configs.iter();
                levels.extend(
                    configs.filter_map(|it| Some((it.name.to_owned(), it.value?.to_owned()))),
                );
            }
            Ok(levels)
        });
        response.await
    }

    /// A logger without a level gets the one that the broker was started with.
    pub async fn alter_log_levels(
        &mut self,
        address: &str,
        broker: i32,
        changes: &[(&str, Option<&str>)],
    ) -> Result<()> {
        let name = broker.to_string();
        let configs = Vec::from_iter(changes.iter().map(|&(name, value)| AlterableConfig {
            name,
            // 0 sets, and 1 deletes.
            config_operation: value.is_none().into(),
            value,
        }));
        let resources = [AlterConfigsResource {
            resource_type: BROKER_LOGGER,
            resource_name: &name,
            configs: Array::from(&configs),
        }];
        let request = IncrementalAlterConfigsRequest {
            resources: Array::from(&resources),
            validate_only: false,
        };
        let response = self.call(address, &request, |response| {
            let mut results = response.responses.iter();
            results.try_for_each(|result| check(result.error_code, result.error_message))
        });
        response.await
    }
}
