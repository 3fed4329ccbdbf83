//! Resolves the names in Avro schemas as Java does. A type may be used before its definition, have
//! several equal definitions, or be found outside any namespace.

use super::NESTING_MAX;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::{HashMap, HashSet};

const PRIMITIVES: [&str; 8] = [
    "null", "boolean", "int", "long", "float", "double", "bytes", "string",
];

/// By full name, which begins with a dot if there is no namespace. Inside a definition, every other
/// named type is only a full name.
#[derive(Clone, Default)]
pub(super) struct Definitions(HashMap<String, Value>);

impl Definitions {
    /// Leaves their names in the schemas. Of equal definitions, the first counts.
    pub(super) fn extract(schemas: &mut [Value]) -> Result<Definitions> {
        let mut names = HashSet::new();
        (schemas.iter_mut()).for_each(|it| qualify_definitions(it, "", &mut names));
        let mut definitions = Definitions::default();
        for schema in schemas {
            definitions.extract_from(schema, "", &names)?;
        }
        Ok(definitions)
    }

    fn extract_from(
        &mut self,
        schema: &mut Value,
        namespace: &str,
        names: &HashSet<String>,
    ) -> Result<()> {
        if let Value::String(name) = schema
            && !PRIMITIVES.contains(&name.as_str())
        {
            let candidates = [qualified(name, namespace), qualified(name, "")];
            let found = candidates.into_iter().find(|it| names.contains(it));
            *name = found.with_context(|| format!("the type {name} is not defined"))?;
        }
        let name = name_of(schema).map(str::to_owned);
        let namespace = name.as_deref().map_or(namespace, namespace_of);
        for inner in inner_types(schema) {
            self.extract_from(inner, namespace, names)?;
        }
        let Some(name) = name else {
            simplify_unnamed(schema);
            return Ok(());
        };
        let definition = std::mem::replace(schema, name.as_str().into());
        if let Some(first) = self.0.get(&name) {
            ensure!(
                without_notes(first.clone()) == without_notes(definition),
                "the type {} has two different definitions",
                name.trim_start_matches('.')
            );
        } else {
            self.0.insert(name, definition);
        }
        Ok(())
    }

    /// The schema and all that it uses. Unlike Avro's canonical form, this keeps defaults, logical
    /// types and every other attribute.
    pub(super) fn normal_form(mut self, schema: Value) -> String {
        fn take_used(schema: &mut Value, unused: &mut Definitions, used: &mut Vec<Value>) {
            used.extend(schema.as_str().and_then(|it| unused.0.remove(it)));
            (inner_types(schema).into_iter()).for_each(|it| take_used(it, unused, used));
        }
        let mut waiting = vec![schema];
        let mut form = Vec::new();
        while let Some(mut next) = waiting.pop() {
            take_used(&mut next, &mut self, &mut waiting);
            spell_as_java(&mut next);
            form.push(next);
        }
        Value::Array(form).to_string()
    }

    /// Moves each definition to the first use of its name.
    pub(super) fn write_out(&mut self, schema: &mut Value, depth: usize) -> Result<()> {
        ensure!(
            depth <= NESTING_MAX,
            "with each type at its first use, it is nested more than {NESTING_MAX} levels deep"
        );
        if let Some(definition) = schema.as_str().and_then(|it| self.0.remove(it)) {
            *schema = definition;
        }
        // The levels of JSON: a record has its list of fields, and a field.
        let depth = depth + if name_of(schema).is_some() { 3 } else { 1 };
        (inner_types(schema).into_iter()).try_for_each(|it| self.write_out(it, depth))
    }
}

fn qualified(name: &str, namespace: &str) -> String {
    if name.contains('.') {
        name.to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

fn namespace_of(full_name: &str) -> &str {
    full_name.rsplit_once('.').unwrap_or_default().0
}

/// If the schema is the definition of a named type.
fn name_of(schema: &Value) -> Option<&str> {
    let kind = schema["type"].as_str()?;
    let is_named = matches!(kind, "record" | "error" | "enum" | "fixed");
    schema["name"].as_str().filter(|_| is_named)
}

fn inner_types(schema: &mut Value) -> Vec<&mut Value> {
    let key = match schema["type"].as_str() {
        Some("record" | "error") => {
            let fields = schema.get_mut("fields").and_then(Value::as_array_mut);
            let fields = fields.into_iter().flatten();
            return Vec::from_iter(fields.filter_map(|it| it.get_mut("type")));
        }
        Some("enum" | "fixed") => return Vec::new(),
        Some("array") => "items",
        Some("map") => "values",
        _ => "type",
    };
    match schema {
        Value::Array(branches) => Vec::from_iter(branches),
        other => Vec::from_iter(other.get_mut(key)),
    }
}

fn qualify_definitions(schema: &mut Value, namespace: &str, names: &mut HashSet<String>) {
    let own = schema["namespace"].as_str().unwrap_or(namespace);
    let name = name_of(schema).map(|it| qualified(it, own));
    if let (Some(name), Value::Object(members)) = (&name, &mut *schema) {
        members.remove("namespace");
        members.insert("name".to_owned(), name.as_str().into());
        names.insert(name.clone());
    }
    let namespace = name.as_deref().map_or(namespace, namespace_of);
    (inner_types(schema).into_iter()).for_each(|it| qualify_definitions(it, namespace, names));
}

/// Java drops these members from a type without a name, so its serializers do not send them.
fn simplify_unnamed(schema: &mut Value) {
    if let Value::Object(members) = schema {
        members.retain(|key, _| !matches!(key.as_str(), "name" | "namespace" | "doc" | "aliases"));
        let is_complex = |it: &Value| {
            matches!(
                it.as_str(),
                Some("record" | "error" | "enum" | "fixed" | "array" | "map")
            )
        };
        if members.len() == 1 && members.get("type").is_some_and(|it| !is_complex(it)) {
            *schema = members["type"].take();
        }
    }
}

/// Java ignores these when it compares two definitions.
fn without_notes(mut definition: Value) -> Value {
    let remove = |it: &mut Value| {
        if let Value::Object(members) = it {
            members.retain(|key, _| key != "doc" && key != "aliases");
        }
    };
    remove(&mut definition);
    let fields = definition.get_mut("fields").and_then(Value::as_array_mut);
    fields.into_iter().flatten().for_each(remove);
    definition
}

/// Java leaves out what is empty, shortens and sorts aliases, and gives a float's default a point.
fn spell_as_java(schema: &mut Value) {
    let simplify = |it: &mut Value| {
        let is_float = it["type"] == "float" || it["type"] == "double";
        if let Value::Object(members) = it {
            members.retain(|key, member| match (key.as_str(), member) {
                ("aliases", Value::Array(names)) => {
                    names.sort_by_key(Value::to_string);
                    !names.is_empty()
                }
                ("doc", doc) => *doc != "",
                ("default", default) if is_float && default.is_number() => {
                    *default = default.as_f64().into();
                    true
                }
                _ => true,
            });
        }
    };
    if let Some(name) = name_of(schema).map(str::to_owned) {
        let aliases = schema.get_mut("aliases").and_then(Value::as_array_mut);
        for alias in aliases.into_iter().flatten() {
            if let Value::String(alias) = alias {
                *alias = qualified(alias, namespace_of(&name));
            }
        }
        if schema["type"] == "error" {
            schema["type"] = "record".into();
        }
        simplify(schema);
        let fields = schema.get_mut("fields").and_then(Value::as_array_mut);
        fields.into_iter().flatten().for_each(simplify);
    }
    inner_types(schema).into_iter().for_each(spell_as_java);
}
