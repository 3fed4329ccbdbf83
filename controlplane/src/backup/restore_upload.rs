//! Collects the parts of the states that a restore sends to an empty controller.

use crate::limits::SNAPSHOT_BYTES_MAX;
use control_api::calls::QuorumProgress;
use control_api::message::ControlError;

/// What the newest restore has sent to this node.
#[derive(Default)]
pub(crate) struct Upload {
    pub(crate) token: u64,
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_installed: bool,
}

impl Upload {
    pub(crate) fn add(
        &mut self,
        token: u64,
        position: u64,
        bytes: &[u8],
    ) -> Result<QuorumProgress, ControlError> {
        if position == 0 && token != self.token {
            *self = Upload {
                token,
                ..Upload::default()
            };
        }
        let received = self.bytes.len() as u64;
        if token != self.token || position > received {
            return Err(interrupted());
        }
        if self.bytes.len() + bytes.len() > SNAPSHOT_BYTES_MAX {
            return Err(refusal("the restored states are too large"));
        }
        // Otherwise the call is a repetition.
        if position == received {
            self.bytes.extend_from_slice(bytes);
        }
        Ok(QuorumProgress::Done)
    }
}

pub(crate) fn interrupted() -> ControlError {
    refusal("a restart or another restore has interrupted the upload; repeat the command")
}

pub(crate) fn refusal(text: &str) -> ControlError {
    ControlError::InvalidRequest(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_takes_each_part_once_and_in_order() {
        let mut upload = Upload::default();
        for (position, bytes) in [(0, b"ab"), (2, b"cd"), (0, b"ab"), (2, b"cd")] {
            assert_eq!(upload.add(7, position, bytes), Ok(QuorumProgress::Done));
        }
        assert_eq!(upload.bytes, b"abcd");
        assert_eq!(upload.add(7, 6, b"gh"), Err(interrupted()));
        assert_eq!(upload.add(8, 4, b"ef"), Err(interrupted()));
        upload.add(8, 0, b"xy").unwrap();
        assert_eq!(upload.bytes, b"xy");
    }
}
