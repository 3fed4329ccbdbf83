//! AddPartitionsToTxn (API 24): add partitions to a transaction. Clients send versions 0 to 3. Later versions, which batch
//! transactions and can verify without adding, are for brokers (KIP-890).

use crate::Array;
use crate::schema::messages;

messages! {
    AddPartitionsToTxn: AddPartitionsToTxnRequest<'a> => AddPartitionsToTxnResponse<'a>;

    struct AddPartitionsToTxnRequest<'a> {
        transactions: Array<'a, AddPartitionsToTxnTransaction<'a>> [4..],
        v3_and_below_transactional_id: &'a str [0..=3],
        v3_and_below_producer_id: i64 [0..=3],
        v3_and_below_producer_epoch: i16 [0..=3],
        v3_and_below_topics: Array<'a, AddPartitionsToTxnTopic<'a>> [0..=3],
    }

    struct AddPartitionsToTxnTransaction<'a> {
        transactional_id: &'a str,
        producer_id: i64,
        producer_epoch: i16,
        verify_only: bool,
        topics: Array<'a, AddPartitionsToTxnTopic<'a>>,
    }

    struct AddPartitionsToTxnTopic<'a> {
        name: &'a str,
        partitions: Array<'a, i32>,
    }

    struct AddPartitionsToTxnResponse<'a> {
        throttle_time_ms: i32,
        error_code: i16 [4..] ignorable,
        results_by_transaction: Array<'a, AddPartitionsToTxnResult<'a>> [4..],
        results_by_topic_v3_and_below: Array<'a, AddPartitionsToTxnTopicResult<'a>> [0..=3],
    }

    struct AddPartitionsToTxnResult<'a> {
        transactional_id: &'a str,
        topic_results: Array<'a, AddPartitionsToTxnTopicResult<'a>>,
    }

    struct AddPartitionsToTxnTopicResult<'a> {
        name: &'a str,
        results_by_partition: Array<'a, AddPartitionsToTxnPartitionResult>,
    }

    struct AddPartitionsToTxnPartitionResult {
        partition_index: i32,
        partition_error_code: i16,
    }
}
