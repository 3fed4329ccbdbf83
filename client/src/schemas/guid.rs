//! The GUID of a schema, as Confluent's registry and serializers compute it since version 8: the
//! MD5 of its text, its references, its metadata and its rules.

use base64::prelude::{BASE64_STANDARD, Engine};
use md5::{Digest, Md5};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

pub type Guid = [u8; 16];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reference {
    /// An Avro type, a Protobuf import or the URL of a `$ref`.
    pub name: String,
    pub subject: String,
    pub version: i32,
}

/// From the member `md5` of a stored version.
pub fn stored_guid(md5: &str) -> Option<Guid> {
    BASE64_STANDARD.decode(md5).ok()?.try_into().ok()
}

pub fn guid_of(
    text: &str,
    references: &[Reference],
    metadata: Option<&Map<String, Value>>,
    rule_set: Option<&Map<String, Value>>,
) -> Guid {
    let mut hash = Md5::new_with_prefix(text);
    for reference in references {
        hash.update(&reference.name);
        hash.update(&reference.subject);
        hash.update(reference.version.to_be_bytes());
    }
    if let Some(metadata) = metadata {
        hash.update([1]);
        let parts = ["tags", "properties", "sensitive"].map(|it| metadata.get(it));
        (parts.into_iter().flatten()).for_each(|it| add(&mut hash, it));
    }
    if let Some(rule_set) = rule_set {
        hash.update([1]);
        let lists = ["migrationRules", "domainRules", "encodingRules"];
        let lists = lists.iter().filter_map(|it| rule_set.get(*it)?.as_array());
        for rule in lists.flatten() {
            let members = "name doc kind mode type tags params expr onSuccess onFailure disabled";
            members.split(' ').for_each(|it| add(&mut hash, &rule[it]));
        }
        (rule_set.get("enableAt").iter()).for_each(|it| add(&mut hash, it));
    }
    hash.finalize().into()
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
