//! The metadata and the data rules of a schema. Clients run the rules, such as the encryption of a
//! field, so the registry keeps both as they are given.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The property that holds the number of a schema's version.
const VERSION: &str = "confluent:version";

type Object = Map<String, Value>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Contract {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) metadata: Option<Object>,
    #[serde(rename = "ruleSet", default, skip_serializing_if = "Option::is_none")]
    pub(super) rule_set: Option<Object>,
}

/// Clients differ in whether they send the members that have no value.
impl PartialEq for Contract {
    fn eq(&self, other: &Contract) -> bool {
        let is_same_part = |one: &Option<Object>, other: &Option<Object>| {
            are_same_members(one.iter().flatten(), other.iter().flatten())
        };
        is_same_part(&self.metadata, &other.metadata)
            && is_same_part(&self.rule_set, &other.rule_set)
    }
}

impl Eq for Contract {}

impl Contract {
    /// The first rule of these lists that is not disabled.
    fn active_rule(&self, lists: &[&str]) -> Option<&str> {
        let lists = lists
            .iter()
            .filter_map(|it| self.rule_set.as_ref()?.get(*it));
        let mut rules = lists.filter_map(Value::as_array).flatten();
        let rule = rules.find(|it| it["disabled"] != true)?;
        Some(rule["name"].as_str().unwrap_or_default())
    }

    /// The name of a rule that a serializer must run.
    pub fn rule_for_writers(&self) -> Option<&str> {
        self.active_rule(&["domainRules", "encodingRules"])
    }

    /// The name of a rule that changes the encoded bytes of a record.
    pub fn encoding_rule(&self) -> Option<&str> {
        self.active_rule(&["encodingRules"])
    }

    pub(crate) fn version(&self) -> Option<&Value> {
        self.metadata.as_ref()?.get("properties")?.get(VERSION)
    }

    fn properties(&mut self) -> Option<&mut Object> {
        let metadata = self.metadata.as_mut()?;
        metadata.get_mut("properties")?.as_object_mut()
    }

    fn without_version(mut self) -> Contract {
        if let Some(properties) = self.properties() {
            properties.remove(VERSION);
        }
        self
    }

    /// Whether a request with `wanted` means this contract. It need not know the version.
    pub(crate) fn matches(&self, wanted: &Contract) -> bool {
        self == wanted || self.version().is_some() && self.clone().without_version() == *wanted
    }

    /// Takes each part that is not given from the subject's latest version, as Confluent's registry
    /// does. An empty part ends that.
    pub(crate) fn inherit(&mut self, latest: &Contract) {
        let latest = latest.clone().without_version();
        self.metadata = self.metadata.take().or(latest.metadata);
        self.rule_set = self.rule_set.take().or(latest.rule_set);
    }

    /// The form to store as a subject's next version. `is_numbered` says whether the latest one has
    /// its number in its metadata.
    pub(crate) fn prepare(&mut self, number: i32, is_numbered: bool) {
        let is_numbered = is_numbered || self.version().is_some();
        if is_numbered && let Some(properties) = self.properties() {
            properties.insert(VERSION.to_owned(), number.to_string().into());
        }
        self.metadata.take_if(|it| it.values().all(is_empty));
        self.rule_set.take_if(|it| it.values().all(is_empty));
    }
}

/// Whether it has nothing but nulls, `false`, and empty arrays and objects.
pub(crate) fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => true,
        Value::Array(items) => items.iter().all(is_empty),
        Value::Object(members) => members.values().all(is_empty),
        _ => false,
    }
}

/// Ignores what is empty, and ends at the first difference. The members are sorted.
fn are_same_members<'a, K: PartialEq>(
    one: impl Iterator<Item = (K, &'a Value)>,
    other: impl Iterator<Item = (K, &'a Value)>,
) -> bool {
    let mut other = other.filter(|it| !is_empty(it.1));
    let are_found = one
        .filter(|it| !is_empty(it.1))
        .all(|(key, value)| (other.next()).is_some_and(|it| it.0 == key && are_same(value, it.1)));
    are_found && other.next().is_none()
}

fn are_same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Object(one), Value::Object(other)) => are_same_members(one.iter(), other.iter()),
        (Value::Array(one), Value::Array(other)) => {
            let unnamed = |it| ((), it);
            are_same_members(one.iter().map(unnamed), other.iter().map(unnamed))
        }
        _ => one == other,
    }
}
