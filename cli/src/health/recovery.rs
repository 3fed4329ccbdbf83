//! What `status` says about partitions that wait for a leader, and about the offsets that unclean elections gave up.

use crate::control::answers::TIME_MAX;
use crate::control::problems::some;
use control_api::calls::DescribeRecovery;
use control_api::client::ControlClient;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::MetadataImage;
use control_api::recovery::PartitionRecovery;
use std::collections::BTreeMap;

pub(crate) type Recoveries = BTreeMap<(TopicId, u32), PartitionRecovery>;

/// `None` if the active controller does not respond.
pub(crate) async fn describe(client: &ControlClient) -> Option<Recoveries> {
    let described = client.call(DescribeRecovery, TIME_MAX).await.ok()?;
    let entries = described
        .into_iter()
        .map(|it| ((it.topic, it.partition), it));
    Some(entries.collect())
}

/// One line for each set of brokers that partitions wait for.
pub(crate) fn waiting(image: &MetadataImage, recoveries: &Recoveries) -> Vec<String> {
    let mut names: BTreeMap<&[BrokerId], Vec<String>> = BTreeMap::new();
    for recovery in recoveries.values() {
        if let (Some(awaited), Some(topic)) = (&recovery.awaited, image.topics.get(&recovery.topic))
        {
            let name = format!("{}-{}", topic.name, recovery.partition);
            names.entry(awaited).or_default().push(name);
        }
    }
    let line = |(awaited, names): (&[BrokerId], Vec<String>)| {
        let (count, names) = (names.len(), some(&names));
        let ids = Vec::from_iter(awaited.iter().map(BrokerId::to_string)).join(", ");
        let (brokers, them) = match awaited.len() {
            0 => {
                return format!(
                    "no complete replica: {count} partitions lack committed records on every replica: {names}; restore a broker's disk, or run an unclean election, which gives those records up"
                );
            }
            1 => ("broker", "it"),
            _ => ("brokers", "them"),
        };
        format!(
            "waiting: {count} partitions wait for {brokers} {ids}, which may have the only copy of acknowledged records: {names}; start or restart {them}, or run an unclean election, which may lose those records"
        )
    };
    names.into_iter().map(line).collect()
}
