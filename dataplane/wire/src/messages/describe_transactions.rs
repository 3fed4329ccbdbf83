//! DescribeTransactions (API 65): the state of transactional ids, from their coordinator (KIP-664).

use crate::Array;
use crate::schema::messages;

messages! {
    DescribeTransactions: DescribeTransactionsRequest<'a> => DescribeTransactionsResponse<'a>;

    struct DescribeTransactionsRequest<'a> {
        transactional_ids: Array<'a, &'a str>,
    }

    struct DescribeTransactionsResponse<'a> {
        throttle_time_ms: i32,
        transaction_states: Array<'a, TransactionState<'a>>,
    }

    struct TransactionState<'a> {
        error_code: i16,
        transactional_id: &'a str,
        transaction_state: &'a str,
        transaction_timeout_ms: i32,
        transaction_start_time_ms: i64,
        producer_id: i64,
        producer_epoch: i16,
        topics: Array<'a, TopicData<'a>>,
    }

    struct TopicData<'a> {
        topic: &'a str,
        partitions: Array<'a, i32>,
    }
}
