//! The warnings of `status` about failures that brokers have reported.

use crate::control::answers::TIME_MAX;
use control_api::calls::DescribeFailures;
use control_api::client::ControlClient;
use process_support::printable::Printable;

/// `status` reports elsewhere that the controllers have no leader.
pub(crate) async fn warnings(client: &ControlClient) -> Vec<String> {
    let failures = client.call(DescribeFailures, TIME_MAX).await;
    let warning =
        |(subject, text): (String, String)| format!("{} {}", Printable(&subject), Printable(&text));
    Vec::from_iter(failures.into_iter().flatten().map(warning))
}
