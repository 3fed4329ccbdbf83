//! The types that calls return, and the [`Response`] that carries each.

use crate::balancing::BalancerStatus;
use crate::clock::{ClockBounds, ClockStatus};
use crate::compat;
use crate::groups::GroupSummaries;
use crate::groups::parts::GroupPage;
use crate::heartbeat::HeartbeatResponse;
use crate::ids::{BrokerEpoch, BrokerId, PartitionEpoch, TopicId};
use crate::image::TopicRecord;
use crate::latency::RoundTrip;
use crate::message::{CommittedOffset, ControlError, NodeStatus, QuorumStatus, Response};
use crate::mirror::MirrorStatus;
use crate::offsets_export::{ExportBegun, ExportPage};
use crate::offsets_topic::ChangedOffsets;
use crate::partitions::{ElectionRefusal, InSyncRefusal, OngoingReassignment, ReassignmentRefusal};
use crate::quorum_backup::StatePart;
use crate::recovery::{EpochOutcome, PartitionRecovery};
use crate::replica_health::PartitionHealth;
use crate::security::SecuritySummary;
use crate::security::acl::Acl;
use crate::server_security::ServerSecurity;
use crate::share::{ShareOutcome, ShareSummary};
use crate::storage_health::StorageHealth;
use crate::tiering::OffsetPage;
use crate::transactions::{
    ResolutionsWithOwners, StableOffsets, TransactionPage, TransactionSummary,
};
use std::collections::BTreeMap;

pub trait Reply: Sized {
    fn into_response(self) -> Response;

    /// Returns the error of a [`Response::Error`], and [`ControlError::UnsupportedVersion`] for a response of another type.
    fn from_response(response: Response) -> Result<Self, ControlError>;

    /// The number of results, if the reply is a list.
    fn items(&self) -> Option<usize> {
        None
    }
}

pub type Results = Vec<Result<(), ControlError>>;
pub type TopicResults = Vec<Result<TopicRecord, ControlError>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub epoch: BrokerEpoch,
    pub cluster_id: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerIdBlock {
    pub first: i64,
    pub count: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskCheck {
    /// The data directory is an older copy of the one that the broker last ran on.
    pub is_older: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuorumProgress {
    Done,
    /// What the change is waiting for.
    Pending(String),
}

/// Implements [`Reply`] for a type that one variant of [`Response`] carries.
macro_rules! reply {
    ($variant:ident($type:ty) $(, $len:ident)?) => {
        impl Reply for $type {
            fn into_response(self) -> Response {
                Response::$variant(self)
            }

            fn from_response(response: Response) -> Result<Self, ControlError> {
                let Response::$variant(reply) = response else {
                    return Err(error_of::<Self>(response));
                };
                Ok(reply)
            }

            $(fn items(&self) -> Option<usize> {
                Some(self.$len())
            })?
        }
    };
    ($variant:ident { $($field:ident),+ } as $type:ident) => {
        impl Reply for $type {
            fn into_response(self) -> Response {
                Response::$variant { $($field: self.$field),+ }
            }

            fn from_response(response: Response) -> Result<Self, ControlError> {
                let Response::$variant { $($field),+ } = response else {
                    return Err(error_of::<Self>(response));
                };
                Ok($type { $($field),+ })
            }
        }
    };
}

reply! { Registered { epoch, cluster_id } as Registration }
reply! { Heartbeat(HeartbeatResponse) }
reply! { Clock(Option<ClockBounds>) }
reply! { Clocks(ClockStatus) }
reply! { StatePart(StatePart) }
reply! { RoundTrips(Vec<RoundTrip>) }
reply! { BrokerSecurity(Vec<(BrokerId, ServerSecurity)>) }
reply! { ProducerIds { first, count } as ProducerIdBlock }
reply! { DiskChecked { is_older } as DiskCheck }
reply! { Done(Results), len }
reply! { Topics(TopicResults), len }
reply! { PartitionsAltered(Vec<Result<PartitionEpoch, InSyncRefusal>>), len }
reply! { LeadersElected(Vec<(TopicId, u32, Result<(), ElectionRefusal>)>), len }
reply! { PartitionsReassigned(Vec<Result<(), ReassignmentRefusal>>), len }
reply! { ReplicaHealth(Vec<PartitionHealth>), len }
reply! { EpochsBegun(Vec<EpochOutcome>), len }
reply! { Recovery(Vec<PartitionRecovery>), len }
reply! { AclsDeleted(Vec<Result<Vec<Acl>, ControlError>>), len }
reply! { Offsets(Vec<CommittedOffset>), len }
reply! { Reassignments(Vec<OngoingReassignment>), len }
reply! { SharesChanged(Vec<ShareOutcome>), len }
reply! { Shares(Vec<ShareSummary>), len }
reply! { Mirrors(Vec<MirrorStatus>), len }
reply! { ChangedOffsets(ChangedOffsets) }
reply! { Status(Box<NodeStatus>) }
reply! { Settings(BTreeMap<String, String>) }
reply! { MetadataIndex(u64) }
reply! { OffsetPage(OffsetPage) }
reply! { Groups(GroupSummaries) }
reply! { Quorum(QuorumStatus) }
reply! { GroupPage(GroupPage) }
reply! { Security(SecuritySummary) }
reply! { Transactions(TransactionPage) }
reply! { StableOffsets(StableOffsets) }
reply! { TransactionSummary(TransactionSummary) }
reply! { StorageHealth(StorageHealth) }
reply! { Balancer(BalancerStatus) }

impl Reply for () {
    fn into_response(self) -> Response {
        Response::Done(vec![Ok(())])
    }

    fn from_response(response: Response) -> Result<Self, ControlError> {
        Results::from_response(response)?.into_iter().collect()
    }
}

impl Reply for QuorumProgress {
    fn into_response(self) -> Response {
        match self {
            QuorumProgress::Done => ().into_response(),
            QuorumProgress::Pending(reason) => Response::Pending(reason),
        }
    }

    fn from_response(response: Response) -> Result<Self, ControlError> {
        if let Response::Pending(reason) = response {
            return Ok(QuorumProgress::Pending(reason));
        }
        <()>::from_response(response).map(|()| QuorumProgress::Done)
    }
}

/// Without owners it is sent in the form that brokers read below [`crate::level::Level::RESERVATIONS`].
impl Reply for ResolutionsWithOwners {
    fn into_response(self) -> Response {
        match self.owners.is_empty() {
            true => Response::Resolutions(self.resolutions),
            false => Response::ResolutionsWithOwners(self),
        }
    }

    fn from_response(response: Response) -> Result<Self, ControlError> {
        match response {
            Response::ResolutionsWithOwners(reply) => Ok(reply),
            Response::Resolutions(resolutions) => Ok(ResolutionsWithOwners {
                resolutions,
                owners: Vec::new(),
            }),
            other => Err(error_of::<Self>(other)),
        }
    }

    fn items(&self) -> Option<usize> {
        Some(self.resolutions.len())
    }
}

impl Reply for ExportBegun {
    fn into_response(self) -> Response {
        Response::ExportBegun
    }

    fn from_response(response: Response) -> Result<Self, ControlError> {
        match response {
            // Below feature level 12 it is an empty page.
            Response::ExportBegun | Response::OffsetPage(_) => Ok(ExportBegun),
            other => Err(error_of::<Self>(other)),
        }
    }
}

impl Reply for ExportPage {
    fn into_response(self) -> Response {
        Response::ExportPage(self)
    }

    fn from_response(response: Response) -> Result<Self, ControlError> {
        match response {
            Response::ExportPage(page) => Ok(page),
            Response::OffsetPage(old) => Ok(compat::export::upgrade_page(old)),
            other => Err(error_of::<Self>(other)),
        }
    }
}

impl Reply for Response {
    fn into_response(self) -> Response {
        self
    }

    fn from_response(response: Response) -> Result<Self, ControlError> {
        if let Response::Error(error) = response {
            return Err(error);
        }
        Ok(response)
    }
}

/// The error for a response that does not carry an `R`.
fn error_of<R>(response: Response) -> ControlError {
    Response::from_response(response).err().unwrap_or_else(|| {
        tracing::warn!(
            expected = std::any::type_name::<R>(),
            "a controller sent a response of a wrong kind; it may run a different version"
        );
        ControlError::UnsupportedVersion
    })
}
