//! What CreateTopics and the automatic creation of topics share: the defaults for partition count and replication factor.

use crate::shard::metadata::reconcile::configs_of_broker;
use config_tables::topic_config::broker_value;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;

/// Kafka's longest topic name.
const NAME_BYTES_MAX: usize = 249;

/// `num.partitions`.
pub(super) fn default_partitions(image: &MetadataImage, broker: BrokerId) -> i32 {
    let configs = configs_of_broker(image, broker);
    let value = broker_value(&configs, "num.partitions").parse();
    value.expect("a validated config value should be a number")
}

/// This broker's own `default.replication.factor`, or -1 for the controller to fill in the default of all brokers.
pub(super) fn default_replication_factor(image: &MetadataImage, broker: BrokerId) -> i16 {
    let own = image.broker_configs.get(&Some(broker));
    let value = own.and_then(|configs| configs.get("default.replication.factor"));
    let factor = value.and_then(|value| value.trim().parse::<i32>().ok());
    factor.map_or(-1, |factor| i16::try_from(factor).unwrap_or(i16::MAX))
}

/// Whether a topic could have this name.
pub(super) fn is_topic_name(name: &str) -> bool {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    let reserved = matches!(name, "" | "." | "..");
    !reserved && name.len() <= NAME_BYTES_MAX && name.bytes().all(legal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::TopicId;

    #[test]
    fn a_topic_id_is_a_version_4_uuid_that_never_prints_with_a_dash_first() {
        for random in [0, u64::MAX, 0x0123_4567_89ab_cdef] {
            let TopicId(bytes) = TopicId::random(|| random);
            assert_eq!(bytes[6] >> 4, 4);
            assert_eq!(bytes[8] >> 6, 0b10);
            assert!(!wire::Uuid(bytes).to_string().starts_with('-'));
        }
    }

    #[test]
    fn names_are_checked_as_in_kafka() {
        let longest = "a".repeat(NAME_BYTES_MAX);
        for good in ["a", "a.b", "__x", "A-1", "...", &longest] {
            assert!(is_topic_name(good), "{good}");
        }
        let longer = "a".repeat(NAME_BYTES_MAX + 1);
        for bad in ["", ".", "..", "a b", "a/b", "ü", &longer] {
            assert!(!is_topic_name(bad), "{bad}");
        }
    }

    #[test]
    fn topics_have_one_partition_unless_the_configuration_says_otherwise() {
        let mut image = MetadataImage::default();
        assert_eq!(default_partitions(&image, BrokerId(1)), 1);
        let configs = [("num.partitions".to_owned(), "6".to_owned())].into();
        image.broker_configs.insert(None, configs);
        assert_eq!(default_partitions(&image, BrokerId(1)), 6);
    }
}
