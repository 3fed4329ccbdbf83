//! The parts of StreamsGroupHeartbeat that concern the topology.

pub(super) mod internal_topics;
pub(super) mod topology;
