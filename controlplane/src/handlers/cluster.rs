//! The controllers themselves: their status, their Raft groups and the feature level.

use super::{Backend, Handlers, RaftGroup};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use crate::offsets::OffsetsState;
use control_api::calls::{
    Barrier, ChangeQuorum, DescribeQuorum, DescribeSettings, Handler, InitQuorum, MetadataIndex,
    Outcome, RaiseFeatureLevel, Status, WatchMetadata,
};
use control_api::image::MetadataImage;
use control_api::level::{Level, Levels};
use control_api::map::Map;
use control_api::message::{ControlError, NodeStatus};
use control_api::security::SecurityImage;
use tracing::info;

/// The server starts the stream before it dispatches a request.
impl<B: Backend> Handler<WatchMetadata> for Handlers<B> {
    async fn handle(&self, _: WatchMetadata) -> Outcome<WatchMetadata> {
        let text = "a metadata stream needs a dedicated connection";
        Err(ControlError::InvalidRequest(text.to_owned()))
    }
}

/// This may be beyond the last change of the metadata. Keep-alives bring a broker's image to the same index.
impl<B: Backend> Handler<MetadataIndex> for Handlers<B> {
    async fn handle(&self, _: MetadataIndex) -> Outcome<MetadataIndex> {
        self.0.read_barrier(RaftGroup::Meta).await?;
        Ok(self.0.meta_applied_index())
    }
}

impl<B: Backend> Handler<Status> for Handlers<B> {
    async fn handle(&self, _: Status) -> Outcome<Status> {
        let backend = &self.0;
        let groups = [RaftGroup::Meta, RaftGroup::Offsets].map(|it| backend.raft_status(it));
        Ok(Box::new(NodeStatus {
            node: self.config().node,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            groups: groups.into(),
            image: MetadataImage {
                security: SecurityImage::default(),
                // Operator commands of earlier releases would refuse these sections.
                replica_states: Map::default(),
                store_claims: Default::default(),
                deleted_topics: Default::default(),
                undeletions: Map::default(),
                successions: backend.meta(|state| {
                    let pending = state.image().pending_successions();
                    pending.map(|(id, it)| (id, it.clone())).collect()
                }),
                erased_topics: Map::default(),
                mirrors: Default::default(),
                ..backend.meta(|state| state.image().clone())
            },
            feature_level: backend.meta(MetaState::feature_level),
            levels: Levels::supported(),
            last_beats_ms: match backend.require_leader(RaftGroup::Meta) {
                Ok(_) => backend.state().sessions().silences_ms(backend.now()),
                Err(_) => Vec::new(),
            },
            offset_groups: backend.offsets(OffsetsState::group_count) as u64,
            committed_offsets: backend.offsets(OffsetsState::offset_count) as u64,
        }))
    }
}

impl<B: Backend> Handler<DescribeSettings> for Handlers<B> {
    async fn handle(&self, _: DescribeSettings) -> Outcome<DescribeSettings> {
        self.0.require_leader(RaftGroup::Meta)?;
        Ok(self.0.settings())
    }
}

impl<B: Backend> Handler<Barrier> for Handlers<B> {
    async fn handle(&self, call: Barrier) -> Outcome<Barrier> {
        self.0.read_barrier(call.group.try_into()?).await
    }
}

impl<B: Backend> Handler<DescribeQuorum> for Handlers<B> {
    async fn handle(&self, call: DescribeQuorum) -> Outcome<DescribeQuorum> {
        let group = call.group.try_into()?;
        if call.by_leader {
            self.0.require_leader(group)?;
        }
        Ok(self.0.quorum(group))
    }
}

impl<B: Backend> Handler<InitQuorum> for Handlers<B> {
    async fn handle(&self, _: InitQuorum) -> Outcome<InitQuorum> {
        self.0.init_quorum().await
    }
}

impl<B: Backend> Handler<ChangeQuorum> for Handlers<B> {
    async fn handle(&self, call: ChangeQuorum) -> Outcome<ChangeQuorum> {
        let group = call.group.try_into()?;
        self.0.change_quorum(group, call.change).await
    }
}

impl<B: Backend> Handlers<B> {
    /// Below that level, brokers of earlier releases may run, which would ignore or misread newer
    /// configs, users and ACLs.
    pub(super) fn require_serving_level(&self) -> Result<(), ControlError> {
        self.0.require_leader(RaftGroup::Meta)?;
        let level = self.0.meta(MetaState::feature_level);
        if level >= Level::SERVING_MIN {
            Ok(())
        } else if level.is_outdated() {
            Err(ControlError::UnsupportedLevel(format!(
                "the cluster is at feature level {level}; finish its upgrade first: see `millrace status`"
            )))
        } else {
            // The cluster is being formed, and the client retries.
            Err(ControlError::Unavailable)
        }
    }

    /// Raises an outdated level to the oldest one at which brokers serve, once every process
    /// supports that. To be called often.
    pub async fn raise_outdated_level(&self) -> Result<(), ControlError> {
        let level = Level::SERVING_MIN;
        // A raise that is refused when it is applied would still be in the Raft log.
        let is_due = self.0.meta(|state| {
            let mut brokers = state.image().brokers.values();
            state.feature_level().is_outdated() && brokers.all(|it| it.levels.contain(level))
        });
        if !is_due {
            return Ok(());
        }
        let raise = RaiseFeatureLevel {
            level,
            validate_only: false,
        };
        self.handle(raise).await
    }
}

/// This checks the controllers. Applying the command checks the brokers, whose levels are in the metadata.
impl<B: Backend> Handler<RaiseFeatureLevel> for Handlers<B> {
    async fn handle(&self, call: RaiseFeatureLevel) -> Outcome<RaiseFeatureLevel> {
        self.0.require_leader(RaftGroup::Meta)?;
        let level = call.level;
        for (controller, levels) in self.0.supported_levels().await {
            let Some(levels) = levels else {
                return Err(ControlError::UnsupportedLevel(format!(
                    "controller {controller} does not respond, so its supported feature levels are unknown; start it or remove it from the quorum"
                )));
            };
            if !levels.contain(level) {
                return Err(ControlError::UnsupportedLevel(format!(
                    "controller {controller} supports feature levels {levels}, not {level}"
                )));
            }
        }
        let command = MetaCommand::RaiseFeatureLevel(level);
        self.change_or_validate::<()>(command, call.validate_only)
            .await?;
        if !call.validate_only {
            info!(level = level.0, "feature level raised");
        }
        Ok(())
    }
}
