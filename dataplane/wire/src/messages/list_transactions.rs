//! ListTransactions (API 66): the transactional ids that one broker coordinates (KIP-664).

use crate::Array;
use crate::schema::messages;

messages! {
    ListTransactions: ListTransactionsRequest<'a> => ListTransactionsResponse<'a>;

    struct ListTransactionsRequest<'a> {
        state_filters: Array<'a, &'a str>,
        producer_id_filters: Array<'a, i64>,
        duration_filter: i64 [1..] = -1,
        transactional_id_pattern: Option<&'a str> [2..],
    }

    struct ListTransactionsResponse<'a> {
        throttle_time_ms: i32,
        error_code: i16,
        unknown_state_filters: Array<'a, &'a str>,
        transaction_states: Array<'a, TransactionState<'a>>,
    }

    struct TransactionState<'a> {
        transactional_id: &'a str,
        producer_id: i64,
        transaction_state: &'a str,
    }
}
