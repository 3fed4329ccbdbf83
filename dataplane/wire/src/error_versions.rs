//! Which versions of an API know an error code, and what older versions get instead.
//!
//! A [`Writer`](crate::Writer) applies this table to every error code of a response, so handlers report the most precise code and
//! need not look at the version.

use crate::{ApiKey, ErrorCode};

const NEVER: i16 = i16::MAX;

impl ErrorCode {
    /// This code, or the closest one that clients of this version handle.
    pub fn for_version(self, api: ApiKey, version: i16) -> ErrorCode {
        match fallback(self, api) {
            Some((first_version, older)) if version < first_version => older,
            Some(_) | None => self,
        }
    }
}

/// The first version of the API that knows the code, and its replacement before that.
///
/// Some final errors are absent because Kafka sends them to every version, and no older code would keep a client from retrying:
/// INVALID_RECORD, UNSUPPORTED_COMPRESSION_TYPE, GROUP_MAX_SIZE_REACHED and FENCED_INSTANCE_ID.
fn fallback(error: ErrorCode, api: ApiKey) -> Option<(i16, ErrorCode)> {
    use ApiKey::*;
    use ErrorCode as E;
    Some(match (error, api) {
        // KIP-516.
        (E::UnknownTopicId | E::InconsistentTopicId, _) => {
            let first_version = match api {
                Produce | Fetch => 13,
                Metadata | OffsetCommit | OffsetFetch => 10,
                DeleteTopics | TxnOffsetCommit => 6,
                ShareFetch | ShareAcknowledge => 0,
                _ => NEVER,
            };
            (first_version, E::UnknownTopicOrPartition)
        }
        // KIP-112.
        (E::KafkaStorageError, Produce) => (4, E::NotLeaderOrFollower),
        (E::KafkaStorageError, Fetch) => (6, E::NotLeaderOrFollower),
        (E::KafkaStorageError, ListOffsets) => (3, E::NotLeaderOrFollower),
        (E::KafkaStorageError, DeleteRecords) => (1, E::NotLeaderOrFollower),
        // KIP-320.
        (E::FencedLeaderEpoch | E::UnknownLeaderEpoch, _) => {
            let first_version = match api {
                Fetch => 9,
                ListOffsets => 4,
                Produce | DeleteRecords => NEVER,
                _ => 0,
            };
            (first_version, E::NotLeaderOrFollower)
        }
        // KIP-207.
        (E::OffsetNotAvailable, ListOffsets) => (5, E::LeaderNotAvailable),
        (E::OffsetNotAvailable, Fetch) => (11, E::NotLeaderOrFollower),
        (E::OffsetNotAvailable, OffsetForLeaderEpoch) => (3, E::NotLeaderOrFollower),
        (E::OffsetNotAvailable, _) => (NEVER, E::NotLeaderOrFollower),
        (E::ListenerNotFound, Metadata) => (6, E::LeaderNotAvailable),
        // KIP-599.
        (E::ThrottlingQuotaExceeded, CreateTopics) => (6, E::RequestTimedOut),
        (E::ThrottlingQuotaExceeded, CreatePartitions) => (3, E::RequestTimedOut),
        (E::ThrottlingQuotaExceeded, DeleteTopics) => (5, E::RequestTimedOut),
        (E::ThrottlingQuotaExceeded, Metadata) => (NEVER, E::LeaderNotAvailable),
        // KIP-588.
        (E::ProducerFenced, _) => {
            let first_version = match api {
                AddPartitionsToTxn | AddOffsetsToTxn | EndTxn => 2,
                InitProducerId => 4,
                _ => NEVER,
            };
            (first_version, E::InvalidProducerEpoch)
        }
        // KIP-890.
        (E::TransactionAbortable, _) => {
            let first_version = match api {
                AddPartitionsToTxn | AddOffsetsToTxn | EndTxn | TxnOffsetCommit => 4,
                InitProducerId => 5,
                Produce => 11,
                _ => NEVER,
            };
            (first_version, E::InvalidTxnState)
        }
        // KAFKA-7296.
        (E::CoordinatorLoadInProgress, TxnOffsetCommit) => (2, E::CoordinatorNotAvailable),
        // KIP-447.
        (E::UnstableOffsetCommit, OffsetFetch) => (7, E::CoordinatorLoadInProgress),
        // KIP-848.
        (E::StaleMemberEpoch | E::GroupIdNotFound, OffsetCommit) => (9, E::IllegalGeneration),
        (E::StaleMemberEpoch | E::GroupIdNotFound, TxnOffsetCommit) => (6, E::IllegalGeneration),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::add_partitions_to_txn::AddPartitionsToTxnPartitionResult;
    use crate::{Writer, field::Field};

    #[test]
    fn a_code_is_replaced_exactly_below_its_first_version() {
        use ApiKey::*;
        use ErrorCode::*;
        for (error, api, first, older) in [
            (UnknownTopicId, Fetch, 13, UnknownTopicOrPartition),
            (UnknownTopicId, Produce, 13, UnknownTopicOrPartition),
            (KafkaStorageError, Produce, 4, NotLeaderOrFollower),
            (KafkaStorageError, Fetch, 6, NotLeaderOrFollower),
            (OffsetNotAvailable, ListOffsets, 5, LeaderNotAvailable),
            (ProducerFenced, EndTxn, 2, InvalidProducerEpoch),
            (TransactionAbortable, EndTxn, 4, InvalidTxnState),
        ] {
            assert_eq!(error.for_version(api, first - 1), older);
            assert_eq!(error.for_version(api, first), error);
        }
    }

    #[test]
    fn every_version_knows_every_replacement_and_no_error_becomes_a_success() {
        for api in (0..200).filter_map(ApiKey::from_i16) {
            for error in (-1..200).filter_map(ErrorCode::from_i16) {
                let older = error.for_version(api, 0);
                assert_eq!(older.for_version(api, 0), older);
                assert_eq!(older == ErrorCode::None, error == ErrorCode::None);
            }
        }
    }

    #[test]
    fn a_writer_replaces_error_codes_and_no_other_field() {
        let (api, mut bytes) = (ApiKey::AddPartitionsToTxn, Vec::new());
        let result = AddPartitionsToTxnPartitionResult {
            partition_index: 90,
            partition_error_code: 90,
        };
        let mut writer = Writer::new(&mut bytes);
        writer.limit_errors_to(api, 1);
        result.write(&mut writer, api.form(1).unwrap()).unwrap();
        assert_eq!(bytes, [0, 0, 0, 90, 0, 47]);
    }
}
