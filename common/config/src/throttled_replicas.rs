//! The parsed value of `leader.replication.throttled.replicas` or `follower.replication.throttled.replicas` (KIP-73).

use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ThrottledReplicas {
    all: bool,
    listed: BTreeSet<(i32, i32)>,
}

impl ThrottledReplicas {
    /// `value` is `*`, or `PARTITION:BROKER` pairs separated by commas.
    pub fn parse(value: &str) -> Self {
        let items = value.split(',').map(str::trim);
        let replica = |item: &str| {
            let (partition, broker) = item.split_once(':')?;
            let broker = broker.trim().parse().ok()?;
            Some((partition.trim().parse().ok()?, broker))
        };
        ThrottledReplicas {
            all: items.clone().any(|item| item == "*"),
            listed: items.filter_map(replica).collect(),
        }
    }

    pub fn is_empty(&self) -> bool {
        !self.all && self.listed.is_empty()
    }

    pub fn contains(&self, partition: i32, broker: impl Into<i32>) -> bool {
        self.all || self.listed.contains(&(partition, broker.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_names_single_replicas_and_a_star_all() {
        let listed = ThrottledReplicas::parse("0:1, 1 : 2");
        let contains = |(partition, broker): (i32, i32)| listed.contains(partition, broker);
        let found = [(0, 1), (1, 2), (0, 2), (2, 1)].map(contains);
        assert_eq!(found, [true, true, false, false]);
        assert!(ThrottledReplicas::parse("*").contains(7, 9));
        assert!(ThrottledReplicas::parse("").is_empty());
    }
}
