//! The security part of `status` and `brokers`: each broker's listeners, and how many ACLs, users and quotas there are.

use crate::control::answers::{Answers, TIME_MAX};
use control_api::calls::DescribeSecurity;
use control_api::client::ControlClient;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::message::NodeStatus;
use control_api::security::SecuritySummary;

/// Asks the controller that sent `newest`, so that it works without a quorum. A status has no security state: it would carry the SCRAM keys.
pub(crate) async fn summary(
    client: &ControlClient,
    answers: &Answers,
    newest: &NodeStatus,
) -> anyhow::Result<SecuritySummary> {
    let mut nodes = answers.iter();
    let node = nodes.find(|(_, answer)| answer.as_ref().is_ok_and(|it| it.node == newest.node));
    let Some((address, _)) = node else {
        return Ok(SecuritySummary::default());
    };
    let request = DescribeSecurity {
        linearizable: false,
    };
    Ok(client.call_one(address, request, TIME_MAX).await?)
}

/// Each as `NAME://HOST:PORT`.
pub(crate) fn listeners(
    image: &MetadataImage,
    summary: &SecuritySummary,
    broker: BrokerId,
) -> Vec<String> {
    let published = summary.endpoints.get(&broker).cloned();
    let endpoints = published.unwrap_or_else(|| image.endpoints(broker));
    endpoints.iter().map(ToString::to_string).collect()
}
