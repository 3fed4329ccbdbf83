//! WriteTxnMarkers (API 27): append transaction markers. Admin clients send it to abort a transaction (KIP-664).

use crate::Array;
use crate::schema::messages;

messages! {
    WriteTxnMarkers: WriteTxnMarkersRequest<'a> => WriteTxnMarkersResponse<'a>;

    struct WriteTxnMarkersRequest<'a> {
        markers: Array<'a, WritableTxnMarker<'a>>,
    }

    struct WritableTxnMarker<'a> {
        producer_id: i64,
        producer_epoch: i16,
        transaction_result: bool,
        topics: Array<'a, WritableTxnMarkerTopic<'a>>,
        coordinator_epoch: i32,
        transaction_version: i8 [2..] ignorable,
    }

    struct WritableTxnMarkerTopic<'a> {
        name: &'a str,
        partition_indexes: Array<'a, i32>,
    }

    struct WriteTxnMarkersResponse<'a> {
        markers: Array<'a, WritableTxnMarkerResult<'a>>,
    }

    struct WritableTxnMarkerResult<'a> {
        producer_id: i64,
        topics: Array<'a, WritableTxnMarkerTopicResult<'a>>,
    }

    struct WritableTxnMarkerTopicResult<'a> {
        name: &'a str,
        partitions: Array<'a, WritableTxnMarkerPartitionResult>,
    }

    struct WritableTxnMarkerPartitionResult {
        partition_index: i32,
        error_code: i16,
    }
}
