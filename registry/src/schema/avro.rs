//! Parses Avro schemas.

use super::avro_data;
use super::{Dependency, parse_json};
use anyhow::{Context, Result};
use apache_avro::Schema;
use apache_avro::schema::{
    DecimalSchema, EnumSchema, FixedSchema, InnerDecimalSchema, RecordField, RecordSchema,
    ResolvedSchema, UuidSchema,
};
use serde_json::{Value, json};

/// The attribute that holds a field's default.
const DEFAULT: &str = "millrace.default";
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
        for Dependency {
            name, definition, ..
        } in dependencies
        {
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
        let mut scope =
            json!({"type": "record", "name": "_scope", "fields": Vec::from_iter(fields)});
        relax(&mut scope);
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

    pub(super) fn decode(&self, payload: &[u8]) -> Result<String> {
        avro_data::decode(self.root(), &self.names()?, payload)
    }

    pub(super) fn encode(&self, value: &Value, bytes: &mut Vec<u8>) -> Result<()> {
        avro_data::encode(self.root(), &self.names()?, value, bytes)
    }
}

pub(super) fn default_of(field: &RecordField) -> Option<&Value> {
    field.custom_attributes.get(DEFAULT)
}

/// Hides from the library what Java accepts and it refuses, above all a default of another type.
fn relax(schema: &mut Value) {
    let members = match schema {
        Value::Array(items) => return items.iter_mut().for_each(relax),
        Value::Object(members) => members,
        _ => return,
    };
    members.remove("doc");
    if members.contains_key("fields") && members.get("type").is_some_and(|it| it == "error") {
        members.insert("type".to_owned(), "record".into());
    }
    let fields = members.get_mut("fields").and_then(Value::as_array_mut);
    for field in fields
        .into_iter()
        .flatten()
        .filter_map(Value::as_object_mut)
    {
        if let Some(default) = field.remove("default") {
            field.insert(DEFAULT.to_owned(), default);
        }
    }
    for key in ["type", "fields", "items", "values"] {
        members.get_mut(key).into_iter().for_each(relax);
    }
}

/// A type as it is encoded, without its logical type.
#[derive(Clone, Copy)]
pub(super) enum Encoded<'a> {
    Primitive(&'static str),
    Array(&'a Schema),
    Map(&'a Schema),
    Union(&'a [Schema]),
    Record(&'a RecordSchema),
    Enum(&'a EnumSchema),
    Fixed(&'a FixedSchema),
}

pub(super) fn follow<'a>(schema: &'a Schema, names: &ResolvedSchema<'a>) -> &'a Schema {
    match schema {
        Schema::Ref { name } => names.get_names().get(name).copied().unwrap_or(schema),
        _ => schema,
    }
}

pub(super) fn encoded(schema: &Schema) -> Encoded<'_> {
    Encoded::Primitive(match schema {
        Schema::Array(array) => return Encoded::Array(&array.items),
        Schema::Map(map) => return Encoded::Map(&map.types),
        Schema::Union(union) => return Encoded::Union(union.variants()),
        Schema::Record(record) => return Encoded::Record(record),
        Schema::Enum(symbols) => return Encoded::Enum(symbols),
        Schema::Fixed(fixed)
        | Schema::Duration(fixed)
        | Schema::Uuid(UuidSchema::Fixed(fixed))
        | Schema::Decimal(DecimalSchema {
            inner: InnerDecimalSchema::Fixed(fixed),
            ..
        }) => return Encoded::Fixed(fixed),
        Schema::Null => "null",
        Schema::Boolean => "boolean",
        Schema::Int | Schema::Date | Schema::TimeMillis => "int",
        Schema::Long
        | Schema::TimeMicros
        | Schema::TimestampMillis
        | Schema::TimestampMicros
        | Schema::TimestampNanos
        | Schema::LocalTimestampMillis
        | Schema::LocalTimestampMicros
        | Schema::LocalTimestampNanos => "long",
        Schema::Float => "float",
        Schema::Double => "double",
        Schema::String | Schema::Uuid(UuidSchema::String) => "string",
        Schema::Bytes | Schema::BigDecimal | Schema::Decimal(_) | Schema::Uuid(_) => "bytes",
        Schema::Ref { .. } => UNKNOWN,
    })
}

pub(super) const UNKNOWN: &str = "an unknown type";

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
    // Java drops these from a type without a name, so its serializers do not send them.
    if let Value::Object(members) = schema
        && let Some(Value::String(kind)) = members.get("type")
        && (PRIMITIVES.contains(&kind.as_str()) || kind == "array" || kind == "map")
    {
        members.retain(|key, _| !matches!(key.as_str(), "name" | "namespace" | "doc" | "aliases"));
    }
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
