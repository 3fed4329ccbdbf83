//! Parses Avro schemas, and converts their data to and from plain JSON.

use super::{Dependency, parse_json};
use anyhow::{Context, Result, bail, ensure};
use apache_avro::Schema;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::schema::ResolvedSchema;
use apache_avro::types::Value as Datum;
use apache_avro::writer::datum::GenericDatumWriter;
use serde_json::{Value, json};

const PRIMITIVES: [&str; 8] = [
    "null", "boolean", "int", "long", "float", "double", "bytes", "string",
];

pub(super) struct Avro {
    /// A record with a field for each dependency, and then one for the schema. So each can use
    /// the names of those before it.
    scope: Schema,
    pub(super) normal_form: String,
}

impl Avro {
    pub(super) fn parse(text: &str, dependencies: &[Dependency]) -> Result<Avro> {
        let mut types = Vec::new();
        for Dependency { name, definition } in dependencies {
            let parsed = parse_json(&definition.text).with_context(|| name.clone())?;
            // Several references may name the types of one schema.
            if !types.contains(&parsed) {
                types.push(parsed);
            }
        }
        let mut own = parse_json(text)?;
        types.push(own.clone());
        let fields = types.into_iter().enumerate();
        let fields = fields.map(|(index, it)| json!({"name": format!("_{index}"), "type": it}));
        let scope = json!({"type": "record", "name": "_scope", "fields": Vec::from_iter(fields)});
        normalize(&mut own, "");
        let avro = Avro {
            scope: Schema::parse(scope)?,
            normal_form: own.to_string(),
        };
        avro.names()?;
        Ok(avro)
    }

    pub(super) fn root(&self) -> &Schema {
        let Schema::Record(scope) = &self.scope else {
            unreachable!("the scope is a record");
        };
        &scope.fields.last().expect("it should have a field").schema
    }

    pub(super) fn names(&self) -> Result<ResolvedSchema<'_>> {
        Ok(ResolvedSchema::new(&self.scope)?)
    }

    pub(super) fn decode(&self, mut payload: &[u8]) -> Result<Value> {
        let reader = GenericDatumReader::builder(self.root());
        let reader = reader.resolved_writer_schemata(self.names()?).build()?;
        let datum = reader.read_value(&mut payload)?;
        ensure!(payload.is_empty(), "{} bytes are left over", payload.len());
        Ok(datum.try_into()?)
    }

    pub(super) fn encode(&self, value: &Value, bytes: &mut Vec<u8>) -> Result<()> {
        let names = self.names()?;
        let datum = Datum::try_from(value.clone())?;
        let datum = datum.resolve_with_names(self.root(), names.get_names())?;
        check_nothing_is_dropped(value, &datum)?;
        let writer = GenericDatumWriter::builder(self.root());
        let writer = writer.resolved_schemata(names).build()?;
        writer.write_value_ref(bytes, &datum)?;
        Ok(())
    }
}

/// Schema resolution ignores unknown fields, so a misspelled one would get its default.
fn check_nothing_is_dropped(value: &Value, datum: &Datum) -> Result<()> {
    match (value, datum) {
        (_, Datum::Union(_, inner)) => check_nothing_is_dropped(value, inner),
        (Value::Array(values), Datum::Array(items)) => (values.iter().zip(items))
            .try_for_each(|(value, item)| check_nothing_is_dropped(value, item)),
        (Value::Object(members), Datum::Map(entries)) => {
            (entries.iter()).try_for_each(|(key, entry)| {
                check_nothing_is_dropped(members.get(key).unwrap_or(&Value::Null), entry)
            })
        }
        (Value::Object(members), Datum::Record(fields)) => {
            members.iter().try_for_each(|(key, value)| {
                let Some((_, field)) = fields.iter().find(|it| it.0 == *key) else {
                    bail!("the schema has no field {key}");
                };
                check_nothing_is_dropped(value, field)
            })
        }
        (Value::String(text), Datum::Enum(_, symbol)) if text != symbol => {
            bail!("the enum has no symbol {text}")
        }
        _ => Ok(()),
    }
}

/// Gives each name in full, and each primitive as a string. Unlike Avro's canonical form, it keeps
/// defaults, logical types and every other attribute.
fn normalize(schema: &mut Value, namespace: &str) {
    let qualified = |name: &str, namespace: &str| {
        if name.contains('.') || namespace.is_empty() {
            name.to_owned()
        } else {
            format!("{namespace}.{name}")
        }
    };
    match schema {
        Value::String(name) if !PRIMITIVES.contains(&name.as_str()) => {
            *name = qualified(name, namespace);
        }
        Value::Array(branches) => branches.iter_mut().for_each(|it| normalize(it, namespace)),
        Value::Object(members) if members.len() == 1 && members.contains_key("type") => {
            *schema = members["type"].take();
            normalize(schema, namespace);
        }
        Value::Object(members) => {
            let mut inner = namespace.to_owned();
            if let Some(Value::String(name)) = members.get("name").cloned() {
                let own = members.remove("namespace");
                let name = qualified(
                    &name,
                    own.as_ref().and_then(Value::as_str).unwrap_or(&inner),
                );
                inner = name.rsplit_once('.').unwrap_or_default().0.to_owned();
                members.insert("name".to_owned(), name.into());
            }
            for (key, member) in members {
                match (key.as_str(), member) {
                    ("items" | "values", member) => normalize(member, &inner),
                    ("fields", Value::Array(fields)) => (fields.iter_mut())
                        .filter_map(|it| it.get_mut("type"))
                        .for_each(|it| normalize(it, &inner)),
                    _ => {}
                }
            }
        }
        _ => {}
    }
}
