//! The frames of a call stream, on which one broker sends transaction requests to another.
//!
//! ```text
//! | length u32 | call number u64 | BrokerRequest or BrokerResponse, as `control_api::codec` encodes it |
//! | length u32 = 1 | 0 |      a heartbeat, which `link.rs` handles
//! ```
//! A response carries the number of its request. Responses come in any order.

use control_api::codec::{self, Format};

use super::link::Link;
use super::protocol::ProtocolError;
use super::receiver::StreamError;
use crate::connection::frame::FrameReader;
use crate::io::Io;
use crate::shard::calls::broker_calls::APPEND_BYTES_MAX;
use crate::task::pace::Pace;

const NUMBER_BYTES: usize = size_of::<u64>();

/// Appends a frame.
pub(super) fn write(number: u64, body: &[u8], bytes: &mut Vec<u8>) {
    bytes.extend(((NUMBER_BYTES + body.len()) as u32).to_be_bytes());
    bytes.extend(number.to_be_bytes());
    bytes.extend_from_slice(body);
}

/// Decodes what follows the length.
fn read<T: Format>(content: &[u8]) -> Result<(u64, T), ProtocolError> {
    let (number, body) = content.split_first_chunk().ok_or(ProtocolError::Value)?;
    let message = codec::decode(body).map_err(|error| {
        tracing::debug!(%error, "cannot decode a call between brokers");
        ProtocolError::Value
    })?;
    Ok((u64::from_be_bytes(*number), message))
}

/// A decoded frame.
pub(super) struct Received<T> {
    pub(super) number: u64,
    pub(super) message: T,
    pub(super) bytes: usize,
}

pub(super) struct CallReader<'a, I: Io> {
    link: &'a Link<I>,
    frames: FrameReader<I>,
    pace: Pace,
}

impl<'a, I: Io> CallReader<'a, I> {
    pub(super) fn new(link: &'a Link<I>) -> Self {
        let mut frames = link.reader();
        frames.limit_frames(Some(NUMBER_BYTES + APPEND_BYTES_MAX));
        let pace = Pace::default();
        CallReader { link, frames, pace }
    }

    pub(super) async fn next<T: Format>(&mut self) -> Result<Received<T>, StreamError> {
        self.pace.step().await;
        let frame = self.link.receive(&mut self.frames).await?;
        let frame = frame.ok_or(StreamError::Closed)?;
        let bytes = frame.bytes();
        let mut content = Vec::with_capacity(bytes);
        frame.copy_to(&mut content);
        self.frames.recycle(frame);
        let (number, message) = read(&content)?;
        Ok(Received {
            number,
            message,
            bytes,
        })
    }

    /// Returns the receive buffers before a long wait.
    pub(super) fn release_buffers(&mut self) {
        self.frames.release_buffers();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Offset;
    use crate::messages::broker::{BrokerRequest, BrokerResponse};
    use crate::replica::protocol::{Slot, ToFollower};
    use crate::shard::calls::broker_calls::BODY_BYTES_MAX;
    use crate::shard::calls::transaction_router::MARKERS_PER_CALL_MAX;
    use control_api::ids::{BrokerEpoch, BrokerId, RegisteredBroker, TopicId};
    use control_api::level::Level;
    use control_api::transactions::calls::*;
    use control_api::transactions::{Marker, PARTITIONS_MAX, PartitionId, Producer};
    use std::fmt::Debug;

    const PARTITION: PartitionId = (TopicId([7; 16]), 5);
    const PRODUCER: Producer = Producer { id: 1000, epoch: 3 };

    fn admit(transactional_id: String, partitions: usize) -> BrokerRequest {
        BrokerRequest::Admit(AdmitRequest {
            transactional_id,
            producer: PRODUCER,
            partitions: vec![PARTITION; partitions],
            mode: AdmitMode::AddImplicitly,
        })
    }

    fn write_markers(count: usize) -> BrokerRequest {
        let marker = Marker {
            producer: PRODUCER,
            number: 42,
            commit: true,
        };
        BrokerRequest::WriteMarkers(WriteMarkersRequest {
            markers: vec![(PARTITION, marker); count],
            safety: MarkerSafety::Flushed,
        })
    }

    /// The frame in hexadecimal. Checks that it decodes to `message`, and that no truncated or changed copy of it causes a panic.
    fn checked_hex<T: Format + Debug + PartialEq>(message: T) -> String {
        let mut bytes = Vec::new();
        write(
            9,
            &codec::encode_at(Level::SERVING_MIN, &message),
            &mut bytes,
        );
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let content = &bytes[4..];
        assert_eq!(read(content), Ok((9, message)));
        for position in 0..content.len() {
            let _ = read::<T>(&content[..position]);
            for value in [0, 1, 127, 128, 255] {
                let mut changed = content.to_vec();
                changed[position] = value;
                let _ = read::<T>(&changed);
            }
        }
        hex
    }

    #[test]
    fn call_frames_keep_their_format() {
        let admitted = Admitted {
            number: 42,
            missing: vec![PARTITION],
        };
        let results = vec![Ok(MarkerSafety::Visible), Ok(MarkerSafety::Flushed), Err(6)];
        let frames = [
            checked_hex(admit("payments-1".into(), 1)),
            checked_hex(write_markers(1)),
            checked_hex(BrokerResponse::Admitted(admitted)),
            checked_hex(BrokerResponse::MarkersWritten(results)),
            checked_hex(BrokerResponse::Failed(15)),
        ];
        let golden = [
            "000000430000000000000009b8017061796d656e74732d3107070707070707070707070707070707050000008a000000e2ffffffe8030000000000000300daffffff0100000001",
            "000000360000000000000009b9010707070707070707070707070707070705000000e80300000000000003002a00000001ddffffff0100000001",
            "0000002a0000000000000009bc0107070707070707070707070707070707050000002a000000e8ffffff01000000",
            "0000001b0000000000000009bd01000000000100010600f7ffffff03000000",
            "0000000c0000000000000009be010f00",
        ];
        assert_eq!(frames, golden);
    }

    #[test]
    fn a_probe_keeps_its_format() {
        let probe = BrokerRequest::Probe {
            broker: RegisteredBroker {
                id: BrokerId(3),
                epoch: BrokerEpoch(42),
            },
            topics: vec![PARTITION.0],
        };
        assert_eq!(
            checked_hex(probe),
            "0000002e0000000000000009b60107070707070707070707070707070707030000002a00000000000000e4ffffff01000000"
        );
    }

    #[test]
    fn a_lookup_of_guids_keeps_its_format() {
        let request = BrokerRequest::ListSchemas {
            topic: PARTITION.0,
            name: "a-value".to_owned(),
            is_prefix: true,
        };
        let response = BrokerResponse::Schemas(vec![(258, [5; 16])]);
        let golden = [
            "000000230000000000000009b00107070707070707070707070707070707612d76616c7565ff01",
            "000000260000000000000009af010201000005050505050505050505050505050505ecffffff01000000",
        ];
        assert_eq!([checked_hex(request), checked_hex(response)], golden);
    }

    #[test]
    fn a_lookup_of_schema_ids_keeps_its_format() {
        let request = BrokerRequest::ListSchemaIds {
            topic: PARTITION.0,
            name: "a-value".to_owned(),
            is_prefix: true,
        };
        let response = BrokerResponse::SchemaIds(vec![1, 258]);
        let golden = [
            "000000230000000000000009b20107070707070707070707070707070707612d76616c7565ff01",
            "0000001a0000000000000009b1010100000002010000f8ffffff02000000",
        ];
        assert_eq!([checked_hex(request), checked_hex(response)], golden);
    }

    #[test]
    fn a_response_is_not_a_request() {
        let mut bytes = Vec::new();
        write(9, &codec::encode(&BrokerResponse::Failed(15)), &mut bytes);
        assert_eq!(
            read::<BrokerRequest>(&bytes[4..]),
            Err(ProtocolError::Value)
        );
    }

    #[test]
    fn the_largest_requests_fit_a_frame() {
        let largest_admit = admit("x".repeat(i16::MAX as usize), PARTITIONS_MAX);
        for request in [largest_admit, write_markers(MARKERS_PER_CALL_MAX)] {
            assert!(codec::encode(&request).len() <= BODY_BYTES_MAX);
        }
    }

    #[test]
    fn begin_has_a_new_kind_only_with_producer_state() {
        let old = b"\0\0\0\x0d\x06\0\0\0\x02\0\0\0\0\0\0\0\x46";
        let new = b"\0\0\0\x12\x0a\0\0\0\x02\0\0\0\0\0\0\0\x46state";
        for (producers, golden) in [(&b""[..], &old[..]), (b"state", new)] {
            let frame = ToFollower::Begin {
                slot: Slot(2),
                at: Offset(70),
                producers,
            };
            let mut bytes = Vec::new();
            frame.write(&mut bytes);
            assert_eq!(bytes, golden);
            let read = ToFollower::read(&mut wire::Reader::new(&golden[4..]));
            assert_eq!(read, Ok(frame));
        }
    }
}
