//! The topic configs by which a broker checks the schema ids of records. They have Confluent's names.

pub const KEY_STRATEGY: &str = "confluent.key.subject.name.strategy";
pub const KEY_VALIDATION: &str = "confluent.key.schema.validation";
pub const VALUE_STRATEGY: &str = "confluent.value.subject.name.strategy";
pub const VALUE_VALIDATION: &str = "confluent.value.schema.validation";
/// A config of the cluster: an id that the schema registry has given out.
pub const USED_ID: &str = "schema.registry.used.id";

pub(crate) const TOPIC_NAME: &str = "io.confluent.kafka.serializers.subject.TopicNameStrategy";
const RECORD_NAME: &str = "io.confluent.kafka.serializers.subject.RecordNameStrategy";
const TOPIC_RECORD_NAME: &str = "io.confluent.kafka.serializers.subject.TopicRecordNameStrategy";
pub(crate) const STRATEGIES: &[&str] = &[TOPIC_NAME, RECORD_NAME, TOPIC_RECORD_NAME];

/// Each is `None` if that part of a record is not checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SchemaValidation {
    pub key: Option<Strategy>,
    pub value: Option<Strategy>,
}

/// Which subjects belong to a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
    /// `TOPIC-key` or `TOPIC-value`.
    Topic,
    /// Those that begin with `TOPIC-`.
    TopicAndRecord,
    /// All.
    Record,
}

impl Strategy {
    pub(crate) fn of(class: &str) -> Strategy {
        match class {
            RECORD_NAME => Strategy::Record,
            TOPIC_RECORD_NAME => Strategy::TopicAndRecord,
            _ => Strategy::Topic,
        }
    }
}

impl SchemaValidation {
    /// `value_of` gives a checked value in its normal form.
    pub(crate) fn read<'a>(value_of: impl Fn(&'static str) -> &'a str) -> SchemaValidation {
        let part = |validation, strategy| {
            (value_of(validation) == "true").then(|| Strategy::of(value_of(strategy)))
        };
        SchemaValidation {
            key: part(KEY_VALIDATION, KEY_STRATEGY),
            value: part(VALUE_VALIDATION, VALUE_STRATEGY),
        }
    }

    #[inline]
    pub fn is_on(self) -> bool {
        self.key.is_some() || self.value.is_some()
    }
}
