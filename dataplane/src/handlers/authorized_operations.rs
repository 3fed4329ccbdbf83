//! Which operations a client may do, for the requests that ask (KIP-430): one bit for each operation's number.

use crate::request::access::Access;
use crate::security::authorizer::Grants;
use control_api::security::acl::Operation::{self, *};
use control_api::security::acl::{CLUSTER_NAME, ResourceType};

/// What a response holds when the client did not ask.
pub(super) const NOT_ASKED: i32 = i32::MIN;

const OF_TOPIC: [Operation; 8] = [
    Read,
    Write,
    Create,
    Delete,
    Alter,
    Describe,
    DescribeConfigs,
    AlterConfigs,
];
const OF_GROUP: [Operation; 5] = [Read, Delete, Describe, DescribeConfigs, AlterConfigs];
const OF_CLUSTER: [Operation; 7] = [
    Create,
    Alter,
    Describe,
    ClusterAction,
    DescribeConfigs,
    AlterConfigs,
    IdempotentWrite,
];

pub(super) fn of_topic(access: &Access<'_>, name: &str, asked: bool) -> i32 {
    match asked {
        true => bits(&OF_TOPIC, access.grants(ResourceType::Topic, name)),
        false => NOT_ASKED,
    }
}

pub(super) fn of_group(access: &Access<'_>, name: &str, asked: bool) -> i32 {
    match asked {
        true => bits(&OF_GROUP, access.grants(ResourceType::Group, name)),
        false => NOT_ASKED,
    }
}

/// A client that may not describe the cluster is told of no operation.
pub(super) fn of_cluster(access: &Access<'_>, asked: bool) -> i32 {
    if !asked {
        return NOT_ASKED;
    }
    match access.may(Describe, ResourceType::Cluster, CLUSTER_NAME) {
        true => bits(
            &OF_CLUSTER,
            access.grants(ResourceType::Cluster, CLUSTER_NAME),
        ),
        false => 0,
    }
}

fn bits(operations: &[Operation], grants: Grants) -> i32 {
    let allowed = operations.iter().filter(|it| grants.allows(**it));
    allowed.fold(0, |bits, operation| bits | 1 << operation.code())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bit_fields_are_those_of_a_kafka_broker_without_authorizer() {
        assert_eq!(bits(&OF_TOPIC, Grants::ALL), 3576);
        assert_eq!(bits(&OF_CLUSTER, Grants::ALL), 8096);
        assert_eq!(bits(&OF_CLUSTER, Grants::default()), 0);
    }
}
