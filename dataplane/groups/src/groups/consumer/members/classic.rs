//! What is different about a member that speaks the classic protocol.

use super::Member;
use crate::groups::classic::NEVER;
use crate::groups::members::Member as ClassicMember;
use crate::groups::subscription::encode_assignment;
use crate::io::Instant;
use crate::messages::consumer_group::Partitions;
use crate::messages::group::{GenerationMember, Name, Opaque, Protocol};
use control_api::image::MetadataImage;

/// What a member of the classic protocol has said of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Classic {
    pub(crate) session_ms: u64,
    /// In the order in which it prefers them.
    pub(crate) protocols: Vec<Protocol>,
}

impl Classic {
    /// An assignment in the version of the member's subscription.
    pub(crate) fn encode(&self, partitions: &Partitions, image: &MetadataImage) -> Opaque {
        let metadata = self.protocols.first().map(|one| &one.metadata[..]);
        let version = metadata.and_then(<[u8]>::first_chunk);
        let version = version.map_or(0, |bytes| i16::from_be_bytes(*bytes));
        encode_assignment(version, partitions, image).into()
    }
}

impl Member {
    /// One of a group of the classic protocol, that has this until it joins again.
    pub(crate) fn of_classic(
        member: &ClassicMember,
        now: Instant,
        epoch: i32,
        rack: Option<String>,
        assigned: Partitions,
    ) -> Self {
        Member {
            instance_id: member.instance_id.clone(),
            epoch,
            previous_epoch: epoch,
            assigned,
            rack,
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_ms: member.rebalance_ms,
            expires: now.after_ms(member.session_ms),
            revoked_by: NEVER,
            classic: Some(Classic {
                session_ms: member.session_ms,
                protocols: member.protocols().to_vec(),
            }),
            ..Member::default()
        }
    }

    /// The same member for a group of the classic protocol.
    pub(crate) fn to_classic(&self, id: &Name, image: &MetadataImage) -> Option<ClassicMember> {
        let classic = self.classic.as_ref()?;
        let member = GenerationMember {
            member_id: id.clone(),
            instance_id: self.instance_id.clone(),
            client_id: self.client_id.clone(),
            client_host: self.client_host.clone(),
            session_ms: classic.session_ms,
            rebalance_ms: self.rebalance_ms,
            metadata: Opaque::default(),
            assignment: classic.encode(&self.target, image),
        };
        let member = ClassicMember::stored(member, None, self.expires);
        Some(member.with_protocols(classic.protocols.clone()))
    }

    /// Whether it is at the epoch, or has something to give up first: then that comes next.
    pub(crate) fn is_behind(&self, epoch: i32) -> bool {
        self.epoch < epoch || !self.revoking.is_empty()
    }

    pub(crate) fn is_revoking(&self) -> bool {
        !self.revoking.is_empty()
    }

    /// It has to ask what it is to read within the time that it has for that.
    pub(crate) fn must_join_by(&mut self, now: Instant) {
        self.revoked_by = self.revoked_by.min(now.after_ms(self.rebalance_ms));
    }

    pub(crate) fn has_joined(&mut self) {
        if self.revoking.is_empty() {
            self.revoked_by = NEVER;
        }
    }

    /// How long it may be silent.
    pub(crate) fn session_ms(&self, of_group: u64) -> u64 {
        let classic = self.classic.as_ref();
        classic.map_or(of_group, |classic| classic.session_ms)
    }
}
