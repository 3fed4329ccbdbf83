//! Why a connection between brokers failed, for metrics and the log.

use super::receiver::StreamError;
use crate::connection::frame::FrameError;

/// The `cause` label, ordered by how far the connection got.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Resolve,
    Connect,
    Handshake,
    Refused,
    Authentication,
    Protocol,
    Closed,
    Silent,
}

impl Cause {
    pub fn of(error: &StreamError) -> Cause {
        match error {
            StreamError::Protocol(_)
            | StreamError::Frame(FrameError::BadLength(_) | FrameError::UnexpectedTls) => {
                Cause::Protocol
            }
            StreamError::Frame(_)
            | StreamError::Io(_)
            | StreamError::Closed
            | StreamError::Moved
            | StreamError::Revoked
            | StreamError::Replaced => Cause::Closed,
            StreamError::Silent(_) => Cause::Silent,
        }
    }

    pub(super) fn label(self) -> &'static str {
        match self {
            Cause::Resolve => "resolve",
            Cause::Connect => "connect",
            Cause::Handshake => "handshake",
            Cause::Refused => "refused",
            Cause::Authentication => "authentication",
            Cause::Protocol => "protocol",
            Cause::Closed => "closed",
            Cause::Silent => "silent",
        }
    }

    pub(super) fn is_abnormal(self) -> bool {
        matches!(
            self,
            Cause::Authentication | Cause::Protocol | Cause::Silent
        )
    }
}
