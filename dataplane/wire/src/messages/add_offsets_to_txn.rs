//! AddOffsetsToTxn (API 25): announce that a transaction will commit offsets of a group.

use crate::schema::messages;

messages! {
    AddOffsetsToTxn: AddOffsetsToTxnRequest<'a> => AddOffsetsToTxnResponse;

    struct AddOffsetsToTxnRequest<'a> {
        transactional_id: &'a str,
        producer_id: i64,
        producer_epoch: i16,
        group_id: &'a str,
    }

    struct AddOffsetsToTxnResponse {
        throttle_time_ms: i32,
        error_code: i16,
    }
}
