//! The GUID of a schema, as Confluent's registry and serializers compute it since version 8: the
//! MD5 of its text, its references, its metadata and its rules.

use super::Definition;
use md5::{Digest, Md5};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

impl Definition {
    pub(crate) fn guid(&self) -> Uuid {
        let mut hash = Md5::new_with_prefix(&self.text);
        for reference in &self.references {
            hash.update(&reference.name);
            hash.update(&reference.subject);
            hash.update(reference.version.to_be_bytes());
        }
        if let Some(metadata) = &self.contract.metadata {
            hash.update([1]);
            let parts = ["tags", "properties", "sensitive"].map(|it| metadata.get(it));
            (parts.into_iter().flatten()).for_each(|it| add(&mut hash, it));
        }
        if let Some(rule_set) = &self.contract.rule_set {
            hash.update([1]);
            let lists = ["migrationRules", "domainRules", "encodingRules"];
            let lists = lists.iter().filter_map(|it| rule_set.get(*it)?.as_array());
            for rule in lists.flatten() {
                let members =
                    "name doc kind mode type tags params expr onSuccess onFailure disabled";
                members.split(' ').for_each(|it| add(&mut hash, &rule[it]));
            }
            (rule_set.get("enableAt").iter()).for_each(|it| add(&mut hash, it));
        }
        Uuid::from_bytes(hash.finalize().into())
    }
}

/// Its arrays are sets of strings. Both those and its maps are sorted.
fn add(hash: &mut Md5, value: &Value) {
    match value {
        Value::String(text) => hash.update(text),
        Value::Bool(true) => hash.update([1]),
        Value::Array(items) => {
            let items = BTreeSet::from_iter(items.iter().filter_map(Value::as_str));
            items.into_iter().for_each(|it| hash.update(it));
        }
        Value::Object(members) => {
            for (key, member) in BTreeMap::from_iter(members) {
                hash.update(key);
                add(hash, member);
            }
        }
        Value::Null | Value::Bool(false) | Value::Number(_) => {}
    }
}
