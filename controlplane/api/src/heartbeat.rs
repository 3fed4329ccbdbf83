//! A broker's heartbeat and its response, and their forms below feature level 12.

use crate::clock::ClockBounds;
use crate::ids::{BrokerEpoch, BrokerId};
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq)]
pub struct BrokerHeartbeat {
    pub id: BrokerId,
    pub epoch: BrokerEpoch,
    /// The index that the broker's metadata has reached. It is unfenced once that covers its own
    /// registration.
    pub metadata_index: u64,
    /// The broker wants to stop: move its leaderships first.
    pub wants_shutdown: bool,
    /// Sent on the way out after a clean stop: fence at once, do not wait for the session to end.
    pub goodbye: bool,
    /// The host's clock, in milliseconds since 1970.
    pub clock_ms: Option<i64>,
    /// The broker has no authorizer, and would stop if the cluster got an ACL.
    pub refuses_acls: bool,
    /// To the active controller, as the broker has measured it. 0 if it has not.
    pub round_trip_micros: u32,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatResponse {
    pub fenced: bool,
    pub may_shut_down: bool,
    /// The index of the leader's metadata image.
    pub metadata_index: u64,
    /// How long the broker may consider itself registered without another heartbeat: half of its
    /// session.
    pub lease_ms: u32,
    /// `None` until enough servers have reported their clocks.
    pub clock: Option<ClockBounds>,
}

#[derive(Archive, Serialize, Deserialize)]
pub struct HeartbeatWithoutClock {
    id: BrokerId,
    epoch: BrokerEpoch,
    metadata_index: u64,
    wants_shutdown: bool,
    goodbye: bool,
}

impl From<&BrokerHeartbeat> for HeartbeatWithoutClock {
    fn from(new: &BrokerHeartbeat) -> Self {
        HeartbeatWithoutClock {
            id: new.id,
            epoch: new.epoch,
            metadata_index: new.metadata_index,
            wants_shutdown: new.wants_shutdown,
            goodbye: new.goodbye,
        }
    }
}

impl From<HeartbeatWithoutClock> for BrokerHeartbeat {
    fn from(old: HeartbeatWithoutClock) -> Self {
        BrokerHeartbeat {
            id: old.id,
            epoch: old.epoch,
            metadata_index: old.metadata_index,
            wants_shutdown: old.wants_shutdown,
            goodbye: old.goodbye,
            clock_ms: None,
            refuses_acls: false,
            round_trip_micros: 0,
        }
    }
}

#[derive(Archive, Serialize, Deserialize)]
pub struct ResponseWithoutClock {
    fenced: bool,
    may_shut_down: bool,
    metadata_index: u64,
    lease_ms: u32,
}

impl From<&HeartbeatResponse> for ResponseWithoutClock {
    fn from(new: &HeartbeatResponse) -> Self {
        ResponseWithoutClock {
            fenced: new.fenced,
            may_shut_down: new.may_shut_down,
            metadata_index: new.metadata_index,
            lease_ms: new.lease_ms,
        }
    }
}

impl From<ResponseWithoutClock> for HeartbeatResponse {
    fn from(old: ResponseWithoutClock) -> Self {
        HeartbeatResponse {
            fenced: old.fenced,
            may_shut_down: old.may_shut_down,
            metadata_index: old.metadata_index,
            lease_ms: old.lease_ms,
            clock: None,
        }
    }
}
