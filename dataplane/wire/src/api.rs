//! The table of APIs: which versions exist here, and which form their headers and lengths have.
//!
//! Headers and messages are read and written by this table and nothing else. Which versions a broker answers, its handlers say.

use crate::field::Form;

/// One API of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Api {
    pub key: ApiKey,
    pub name: &'static str,
    /// The versions that can be decoded and encoded.
    pub version_min: i16,
    pub version_max: i16,
    /// The first version with compact lengths and tagged fields (KIP-482).
    pub version_flexible: i16,
}

/// Where an API has no flexible version.
const NEVER: i16 = i16::MAX;

macro_rules! apis {
    ($($name:ident $key:literal: $min:literal to $max:literal, flexible $flexible:tt;)*) => {
        /// The number that a request header names its API by.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(i16)]
        pub enum ApiKey {
            $($name = $key,)*
        }

        /// Every API, in order of its key.
        pub const APIS: &[Api] = &[
            $(ApiKey::$name.api(),)*
        ];

        impl ApiKey {
            /// The API of that number, if it is in the table.
            pub fn from_i16(key: i16) -> Option<Self> {
                match key {
                    $($key => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// The API's row in the table.
            pub const fn api(self) -> Api {
                match self {
                    $(Self::$name => Api {
                        key: Self::$name,
                        name: stringify!($name),
                        version_min: $min,
                        version_max: $max,
                        version_flexible: apis!(@flexible $flexible),
                    },)*
                }
            }
        }
    };
    (@flexible never) => { NEVER };
    (@flexible $version:literal) => { $version };
}

// The versions of Apache Kafka 4.4. Each is proven against `kafka-protocol`, as far as that goes, and all that are served against Kafka
// itself (`tests/conformance`).
apis! {
    Produce                       0: 3 to 13, flexible  9;
    Fetch                         1: 4 to 18, flexible 12;
    ListOffsets                   2: 1 to 11, flexible  6;
    Metadata                      3: 0 to 13, flexible  9;
    OffsetCommit                  8: 2 to 10, flexible  8;
    OffsetFetch                   9: 1 to 10, flexible  6;
    FindCoordinator              10: 0 to  6, flexible  3;
    JoinGroup                    11: 0 to  9, flexible  6;
    Heartbeat                    12: 0 to  4, flexible  4;
    LeaveGroup                   13: 0 to  5, flexible  4;
    SyncGroup                    14: 0 to  5, flexible  4;
    DescribeGroups               15: 0 to  6, flexible  5;
    ListGroups                   16: 0 to  5, flexible  3;
    SaslHandshake                17: 0 to  1, flexible never;
    ApiVersions                  18: 0 to  5, flexible  3;
    CreateTopics                 19: 2 to  7, flexible  5;
    DeleteTopics                 20: 1 to  6, flexible  4;
    DeleteRecords                21: 0 to  2, flexible  2;
    InitProducerId               22: 0 to  5, flexible  2;
    OffsetForLeaderEpoch         23: 2 to  4, flexible  4;
    AddPartitionsToTxn           24: 0 to  5, flexible  3;
    AddOffsetsToTxn              25: 0 to  4, flexible  3;
    EndTxn                       26: 0 to  5, flexible  3;
    WriteTxnMarkers              27: 1 to  2, flexible  1;
    TxnOffsetCommit              28: 0 to  6, flexible  3;
    DescribeAcls                 29: 1 to  3, flexible  2;
    CreateAcls                   30: 1 to  3, flexible  2;
    DeleteAcls                   31: 1 to  3, flexible  2;
    DescribeConfigs              32: 1 to  4, flexible  4;
    AlterConfigs                 33: 0 to  2, flexible  2;
    DescribeLogDirs              35: 1 to  5, flexible  2;
    SaslAuthenticate             36: 0 to  2, flexible  2;
    CreatePartitions             37: 0 to  3, flexible  2;
    DeleteGroups                 42: 0 to  3, flexible  2;
    ElectLeaders                 43: 0 to  2, flexible  2;
    IncrementalAlterConfigs      44: 0 to  1, flexible  1;
    AlterPartitionReassignments  45: 0 to  1, flexible  0;
    ListPartitionReassignments   46: 0 to  0, flexible  0;
    OffsetDelete                 47: 0 to  0, flexible never;
    DescribeClientQuotas         48: 0 to  1, flexible  1;
    AlterClientQuotas            49: 0 to  1, flexible  1;
    DescribeUserScramCredentials 50: 0 to  0, flexible  0;
    AlterUserScramCredentials    51: 0 to  0, flexible  0;
    DescribeQuorum               55: 0 to  2, flexible  0;
    UpdateFeatures               57: 0 to  2, flexible  0;
    DescribeCluster              60: 0 to  2, flexible  0;
    DescribeProducers            61: 0 to  0, flexible  0;
    UnregisterBroker             64: 0 to  0, flexible  0;
    DescribeTransactions         65: 0 to  0, flexible  0;
    ListTransactions             66: 0 to  2, flexible  0;
    ConsumerGroupHeartbeat       68: 0 to  1, flexible  0;
    ConsumerGroupDescribe        69: 0 to  1, flexible  0;
    ListConfigResources          74: 0 to  1, flexible  0;
    DescribeTopicPartitions      75: 0 to  0, flexible  0;
    ShareGroupHeartbeat          76: 1 to  1, flexible  0;
    ShareGroupDescribe           77: 1 to  1, flexible  0;
    ShareFetch                   78: 1 to  2, flexible  0;
    ShareAcknowledge             79: 1 to  2, flexible  0;
    AddRaftVoter                 80: 0 to  1, flexible  0;
    RemoveRaftVoter              81: 0 to  0, flexible  0;
    StreamsGroupHeartbeat        88: 0 to  1, flexible  0;
    StreamsGroupDescribe         89: 0 to  1, flexible  0;
    DescribeShareGroupOffsets    90: 0 to  1, flexible  0;
    AlterShareGroupOffsets       91: 0 to  0, flexible  0;
    DeleteShareGroupOffsets      92: 0 to  0, flexible  0;
}

impl ApiKey {
    /// Whether messages of this version can be decoded and encoded.
    pub fn supports(self, version: i16) -> bool {
        let api = self.api();
        (api.version_min..=api.version_max).contains(&version)
    }

    /// The form of a request's header: 1 up to the API's first flexible version, 2 from it on.
    pub fn request_header_version(self, version: i16) -> i16 {
        if version >= self.api().version_flexible {
            2
        } else {
            1
        }
    }

    /// The form of a response's header. An ApiVersions response has the oldest form in every version, because a client reads it
    /// before it knows what the broker speaks (KIP-511).
    pub fn response_header_version(self, version: i16) -> i16 {
        let flexible = version >= self.api().version_flexible;
        if flexible && self != ApiKey::ApiVersions {
            1
        } else {
            0
        }
    }

    pub(crate) fn form(self, version: i16) -> Option<Form> {
        let flexible = version >= self.api().version_flexible;
        self.supports(version).then_some(Form { version, flexible })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_in_order_and_finds_every_key() {
        assert!(APIS.is_sorted_by_key(|api| api.key));
        for api in APIS {
            assert_eq!(ApiKey::from_i16(api.key as i16), Some(api.key));
            assert!(api.version_min <= api.version_max);
            assert!(
                !api.key.supports(api.version_min - 1) && !api.key.supports(api.version_max + 1)
            );
        }
        assert_eq!(ApiKey::from_i16(4), None);
        assert_eq!(ApiKey::from_i16(-1), None);
    }

    #[test]
    fn only_api_versions_answers_with_the_old_header_in_flexible_versions() {
        assert_eq!(ApiKey::ApiVersions.request_header_version(3), 2);
        assert_eq!(ApiKey::ApiVersions.response_header_version(3), 0);
        assert_eq!(ApiKey::Fetch.request_header_version(11), 1);
        assert_eq!(ApiKey::Fetch.response_header_version(11), 0);
        assert_eq!(ApiKey::Fetch.response_header_version(12), 1);
        assert_eq!(ApiKey::OffsetDelete.request_header_version(0), 1);
    }
}
