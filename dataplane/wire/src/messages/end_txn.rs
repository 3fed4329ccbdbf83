//! EndTxn (API 26): commit or abort a transaction. Version 5 bumps the producer's epoch and returns it (KIP-890).

use crate::schema::messages;

messages! {
    EndTxn: EndTxnRequest<'a> => EndTxnResponse;

    struct EndTxnRequest<'a> {
        transactional_id: &'a str,
        producer_id: i64,
        producer_epoch: i16,
        committed: bool,
    }

    struct EndTxnResponse {
        throttle_time_ms: i32,
        error_code: i16,
        producer_id: i64 [5..] ignorable = -1,
        producer_epoch: i16 [5..] ignorable = -1,
    }
}
