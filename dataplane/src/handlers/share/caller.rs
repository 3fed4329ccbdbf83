//! Routes the partitions of a share request to the shards that lead them.

use crate::handlers::staleness::Staleness;
use crate::io::Io;
use crate::messages::share::{
    Delivery, Holder, ReleaseScope, ShareOperation, ShareReply, ShareRequest,
};
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::request::access::Access;
use crate::shard::Shard;
use crate::shard::calls::internal_client;
use crate::task::calls::Call;
use control_api::security::acl::{Operation, ResourceType};
use std::collections::BTreeMap;
use std::sync::Arc;
use wire::ErrorCode;

/// One session's identity in its requests to shards.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) group: Arc<str>,
    pub(crate) holder: Holder,
}

/// A request that was sent.
pub(crate) struct Pending {
    call: Option<Call<ShareReply>>,
    count: usize,
}

impl Caller {
    pub(crate) async fn send<I: Io>(
        &self,
        shard: &Shard<I>,
        owner: ShardId,
        operation: ShareOperation,
    ) -> Pending {
        let count = match &operation {
            ShareOperation::Acknowledge(partitions) => partitions.len(),
            ShareOperation::Fetch(partitions, _) => partitions.len(),
            ShareOperation::Release(keys, _) => keys.len(),
        };
        let request = ShareRequest {
            group: self.group.clone(),
            holder: self.holder.clone(),
            operation,
        };
        Pending {
            call: shard.peers.begin_sharing(owner, request).await,
            count,
        }
    }

    /// Locks that this fails to release expire.
    pub(crate) async fn release<I: Io>(
        &self,
        shard: &Shard<I>,
        keys: Vec<PartitionKey>,
        scope: ReleaseScope,
    ) {
        let mut by_owner: BTreeMap<ShardId, Vec<PartitionKey>> = BTreeMap::new();
        for key in keys {
            if let Ok(owner) = internal_client::owner_of(shard, key) {
                by_owner.entry(owner).or_default().push(key);
            }
        }
        let mut sent = Vec::new();
        for (owner, keys) in by_owner {
            let release = ShareOperation::Release(keys, scope);
            sent.push(self.send(shard, owner, release).await);
        }
        for pending in sent {
            pending.results().await;
        }
    }
}

impl Pending {
    /// One for each partition, in order.
    pub(crate) async fn results(self) -> Vec<Result<Delivery, ErrorCode>> {
        match self.call {
            Some(call) => call.await.0,
            None => (0..self.count)
                .map(|_| Err(ErrorCode::NotLeaderOrFollower))
                .collect(),
        }
    }
}

/// The shard that leads the partition, if the client may read it.
pub(crate) fn locate<I: Io>(
    shard: &Shard<I>,
    access: &Access<'_>,
    key: PartitionKey,
) -> Result<ShardId, ErrorCode> {
    let located = match shard.partitions.topic_with_id(key.topic) {
        None => Err(ErrorCode::UnknownTopicId),
        Some(route) if !access.may(Operation::Read, ResourceType::Topic, route.name()) => {
            Err(ErrorCode::TopicAuthorizationFailed)
        }
        Some(_) => internal_client::owner_of(shard, key),
    };
    located.map_err(|error| Staleness::of(&shard.services).of_partition(error))
}
