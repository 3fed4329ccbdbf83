//! The records that requests add, and the state that is left of them after compaction.

use super::*;
use crate::schema::SchemaType;
use crate::schema::tests::EVENT;
use std::collections::BTreeMap;

/// A state, and the topic that is left of its records after compaction.
#[derive(Default)]
struct Registry {
    state: State,
    compacted: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Registry {
    fn apply(&mut self, plan: Plan) -> Value {
        for Record { key, value } in plan.records {
            let value = value.map(|it| it.to_string().into_bytes());
            self.state.apply(&key.to_bytes(), value.as_deref()).unwrap();
            match value {
                Some(value) => self.compacted.insert(key.to_bytes(), value),
                None => self.compacted.remove(&key.to_bytes()),
            };
        }
        plan.response
    }

    fn register(&mut self, subject: &str, text: &str) -> Value {
        let request = Registration {
            normalizes: false,
            definition: Definition {
                schema_type: SchemaType::Avro,
                references: Vec::new(),
                text: text.to_owned(),
                ..Definition::default()
            },
            id: None,
            version: None,
        };
        self.apply(register(&self.state, subject, &request).unwrap())
    }

    fn register_body(&mut self, subject: &str, body: Value) -> Outcome<Value> {
        let request = Registration {
            normalizes: false,
            definition: serde_json::from_value(body).unwrap(),
            id: None,
            version: None,
        };
        Ok(self.apply(register(&self.state, subject, &request)?))
    }

    fn restart(&mut self) {
        self.state = State::default();
        for (key, value) in &self.compacted {
            self.state.apply(key, Some(value)).unwrap();
        }
    }
}

#[test]
fn a_record_has_the_bytes_of_other_registries() {
    let mut registry = Registry::default();
    registry.register("a", r#""int""#);
    let (key, value) = registry.compacted.pop_first().unwrap();
    assert_eq!(
        key,
        br#"{"keytype":"SCHEMA","subject":"a","version":1,"magic":1}"#
    );
    let expected =
        json!({"subject": "a", "version": 1, "id": 1, "schema": "\"int\"", "deleted": false});
    assert_eq!(serde_json::from_slice::<Value>(&value).unwrap(), expected);
}

#[test]
fn an_erased_id_is_not_reused_after_compaction() {
    let mut registry = Registry::default();
    assert_eq!(registry.register("a", r#""int""#)["id"], 1);
    for is_permanent in [false, true] {
        registry.apply(delete_subject(&registry.state, "a", is_permanent).unwrap());
    }
    registry.restart();
    assert_eq!(registry.state.schema_count(), 0);
    assert_eq!(registry.register("a", r#""string""#)["id"], 2);
}

#[test]
fn a_soft_deleted_schema_comes_back_with_its_id_and_a_new_version() {
    let mut registry = Registry::default();
    registry.register("a", r#""int""#);
    registry.apply(delete_version(&registry.state, "a", Some(1), false).unwrap());
    registry.restart();
    let again = registry.register("a", r#"{"type": "int"}"#);
    assert_eq!((&again["id"], &again["version"]), (&json!(1), &json!(2)));
}

#[test]
fn the_id_of_an_unreadable_record_is_not_given_out() {
    let mut registry = Registry::default();
    let key = Key::of_version("a", 1).to_bytes();
    let value = br#"{"subject":"a","version":1,"id":7,"schema":"","schemaType":"XML"}"#;
    assert!(registry.state.apply(&key, Some(value)).is_err());
    assert_eq!(registry.register("b", r#""int""#)["id"], 8);
}

#[test]
fn an_id_keeps_its_first_schema() {
    let mut registry = Registry::default();
    registry.register("a", r#""int""#);
    let mut put = |subject: &str, text: &str| {
        let value = json!({"subject": subject, "version": 1, "id": 1, "schema": text}).to_string();
        let key = Key::of_version(subject, 1).to_bytes();
        registry.state.apply(&key, Some(value.as_bytes()))
    };
    assert!(put("b", r#"{"type": "int"}"#).is_ok());
    assert!(put("c", r#""string""#).is_err());
    assert_eq!(registry.state.definition(1).unwrap().text, r#""int""#);

    assert!(delete_subject(&registry.state, "a", false).is_err());
    let rival = Key::of_version("c", 1).to_bytes();
    registry.state.apply(&rival, None).unwrap();
    assert!(delete_subject(&registry.state, "a", false).is_ok());

    let json = br#"{"subject":"c","version":1,"id":1,"schema":"\"int\"","schemaType":"JSON"}"#;
    assert!(registry.state.apply(&rival, Some(json)).is_err());
}

#[test]
fn only_a_protobuf_text_of_an_earlier_release_is_converted() {
    let mut registry = Registry::default();
    let mut body = json!({"schema": EVENT, "schemaType": "PROTOBUF"});
    registry.register_body("new", body.clone()).unwrap();
    for (subject, id) in [("old", 2), ("old-copy", 1)] {
        body["subject"] = subject.into();
        body["version"] = 1.into();
        body["id"] = id.into();
        let key = Key::of_version(subject, 1).to_bytes();
        registry.compacted.insert(key, body.to_string().into());
    }
    registry.restart();
    let text = |id| &registry.state.definition(id).unwrap().text;
    assert_eq!(text(1), EVENT);
    assert!(text(2).contains("message TagsEntry"));
}

#[test]
fn the_guid_of_another_registry_survives_a_deletion_and_compaction() {
    let mut registry = Registry::default();
    let md5 = BASE64_STANDARD.encode([7; 16]);
    let value = json!({"subject": "a", "version": 1, "id": 1, "schema": r#""int""#, "md5": md5});
    let key = Key::of_version("a", 1).to_bytes();
    (registry
        .state
        .apply(&key, Some(value.to_string().as_bytes())))
    .unwrap();
    registry.apply(delete_version(&registry.state, "a", Some(1), false).unwrap());
    registry.restart();
    let guid = uuid::Uuid::from_bytes([7; 16]);
    assert_eq!(registry.state.id_of(guid), Some(1));
}

#[test]
fn rules_and_metadata_are_stored_and_later_versions_inherit_them() {
    let mut registry = Registry::default();
    let rules = json!({"domainRules": [{"name": "protect", "type": "ENCRYPT"}]});
    let metadata = |number| json!({"properties": {"owner": "clinic", "confluent:version": number}});
    let body = json!({"schema": r#""int""#, "ruleSet": rules, "metadata": metadata("1")});
    let first = registry.register_body("a", body).unwrap();
    registry.restart();
    assert_eq!(registry.register("a", r#""int""#), first);
    let second = registry.register("a", r#""long""#);
    assert_eq!(second["ruleSet"], rules);
    assert_eq!(second["metadata"], metadata("2"));
    assert_eq!(registry.register("a", r#""long""#), second);

    // A serializer without the rule must not get the id of the schema that has it.
    let plain = serde_json::from_value(json!({"schema": r#""int""#})).unwrap();
    assert!(find(&registry.state, "a", &plain, false).unwrap().is_none());
    assert_eq!(registry.register("b", r#""int""#)["id"], 3);

    let body = json!({"schema": r#""long""#, "ruleSet": {"domainRules": []}, "metadata": {}});
    let third = registry.register_body("a", body).unwrap();
    let mut expected = json!({"subject": "a", "version": 3, "id": 4, "schema": r#""long""#});
    expected["guid"] = registry.state.guid(4).unwrap().to_string().into();
    assert_eq!(third, expected);
}

#[test]
fn a_default_rule_of_another_registry_blocks_new_schemas_until_its_config_is_deleted() {
    for subject in [None, Some("a")] {
        let mut registry = Registry::default();
        let known = registry.register("a", r#""int""#);
        let key = Key::of(KeyType::Config, subject).to_bytes();
        let config = br#"{"defaultRuleSet":{"domainRules":[{"name":"protect"}]}}"#;
        registry.state.apply(&key, Some(config)).unwrap();
        assert_eq!(registry.register("a", r#""int""#), known);
        let refusal = registry.register_body("a", json!({"schema": r#""long""#}));
        assert!(refusal.unwrap_err().message.contains("defaultRuleSet"));
        assert!(set_config(&registry.state, subject, Some(Config::default())).is_err());
        registry.apply(set_config(&registry.state, subject, None).unwrap());
        assert_eq!(registry.register("a", r#""long""#)["version"], 2);
    }
}

#[test]
fn a_new_schema_is_compared_only_with_those_that_have_its_names() {
    let mut registry = Registry::default();
    let text = |name: &str| json!({"type": "record", "name": name, "fields": []}).to_string();
    for name in ["A", "B", "shop.B"] {
        registry.register(name, &text(name));
    }
    let definition = Definition {
        text: r#"{"name": "B", "namespace": "shop", "fields": [], "type": "record"}"#.to_owned(),
        ..Definition::default()
    };
    assert_eq!(Vec::from_iter(registry.state.ids_like(&definition)), [3]);
    assert_eq!(registry.register("other", &definition.text)["id"], 3);
}
