//! Deletes a group's offsets in one topic.

use crate::error::check;
use crate::{Client, Coordinator};
use anyhow::Result;
use wire::Array;
use wire::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use wire::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};

impl Client {
    /// No member of the group may subscribe to the topic.
    pub async fn delete_offsets(
        &mut self,
        group: &str,
        topic: &str,
        indexes: &[i32],
    ) -> Result<()> {
        let partitions = indexes
            .iter()
            .map(|&partition_index| OffsetDeleteRequestPartition { partition_index });
        let partitions = Vec::from_iter(partitions);
        let topics = [OffsetDeleteRequestTopic {
            name: topic,
            partitions: Array::from(&partitions),
        }];
        let request = OffsetDeleteRequest {
            group_id: group,
            topics: Array::from(&topics),
        };
        let deleted = self.call_coordinator(Coordinator::Group(group), &request, |response| {
            check(response.error_code, None)?;
            let mut partitions = response.topics.iter().flat_map(|it| it.partitions.iter());
            partitions.try_for_each(|it| check(it.error_code, None))
        });
        deleted.await
    }

    /// The share group must have no members.
    pub async fn delete_share_offsets(&mut self, group: &str, topic: &str) -> Result<()> {
        let topics = [DeleteShareGroupOffsetsRequestTopic { topic_name: topic }];
        let request = DeleteShareGroupOffsetsRequest {
            group_id: group,
            topics: Array::from(&topics),
        };
        let deleted = self.call_coordinator(Coordinator::Group(group), &request, |response| {
            check(response.error_code, response.error_message)?;
            let mut topics = response.responses.iter();
            topics.try_for_each(|it| check(it.error_code, it.error_message))
        });
        deleted.await
    }
}
