//! The warnings of `status` about the object store.

use super::answers::TIME_MAX;
use control_api::calls::DescribeStoreFailures;
use control_api::client::ControlClient;
use control_api::image::MetadataImage;
use control_api::level::Level;
use process_support::printable::Printable;

/// `status` reports elsewhere that the controllers have no leader.
pub(super) async fn warnings(client: &ControlClient, image: &MetadataImage) -> Vec<String> {
    if image.feature_level < Level::TIERING {
        return Vec::new();
    }
    let failures = client.call(DescribeStoreFailures, TIME_MAX).await;
    let warning = |(broker, text): (String, String)| {
        let (broker, text) = (Printable(&broker), Printable(&text));
        format!("object store: a request of broker {broker} failed {text}")
    };
    Vec::from_iter(failures.into_iter().flatten().map(warning))
}
