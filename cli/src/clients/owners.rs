//! The largest owners of the state that the controllers hold.

use anyhow::{Result, anyhow};
use control_api::client::ControlClient;
use control_api::inspection::{Inspected, Inspection, StateOwner};
use std::time::Duration;

const RESPONSE_TIME_MAX: Duration = Duration::from_secs(5);

/// From the first controller that responds.
pub(crate) async fn largest(
    client: &ControlClient,
    controllers: &[String],
) -> Result<Vec<StateOwner>> {
    let mut failure = anyhow!("no controller has listed them");
    for address in controllers {
        match (client.inspect(address, Inspection::Owners, RESPONSE_TIME_MAX)).await {
            Ok(Inspected::Owners(owners)) => return Ok(owners),
            Ok(_) => {}
            Err(error) => failure = error.into(),
        }
    }
    Err(failure
        .context("cannot list the owners of state, which needs controllers of feature level 11"))
}
