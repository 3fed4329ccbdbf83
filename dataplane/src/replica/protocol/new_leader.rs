//! A frame from a follower that is not in [`super::ToLeader`], which is released and cannot grow.

use control_api::ids::{BrokerId, LeaderEpoch};
use wire::Reader;

use super::{FrameWriter, NEW_LEADER, ProtocolError, Slot, ended, slot};
use crate::partition::successors::Successor;

/// Precedes the refusal of a superseded leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NewLeader {
    pub(crate) slot: Slot,
    pub(crate) successor: Successor,
}

impl NewLeader {
    pub(crate) fn write(self, bytes: &mut Vec<u8>) {
        FrameWriter::new(bytes, NEW_LEADER, 0)
            .u32(self.slot.0)
            .u32(self.successor.broker.0 as u32)
            .u32(self.successor.epoch.0 as u32)
            .end();
    }

    /// Reads what follows the length. `None` if it is another kind of frame.
    pub(crate) fn read(mut reader: Reader<'_>) -> Result<Option<Self>, ProtocolError> {
        if reader.read_u8()? != NEW_LEADER {
            return Ok(None);
        }
        let slot = slot(&mut reader)?;
        let successor = Successor {
            broker: BrokerId(reader.read_i32()?),
            epoch: LeaderEpoch(reader.read_i32()?),
        };
        ended(&reader, 0)?;
        Ok(Some(NewLeader { slot, successor }))
    }
}
