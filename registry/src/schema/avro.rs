//! Parses Avro schemas.

use super::avro_data;
use super::avro_names::Definitions;
use super::{Dependency, parse_json};
use anyhow::{Context, Result};
use apache_avro::Schema;
use apache_avro::schema::{
    DecimalSchema, EnumSchema, FixedSchema, InnerDecimalSchema, Name, RecordField, RecordSchema,
    UuidSchema,
};
use json_comments::CommentSettings;
use serde_json::{Value, json};
use std::collections::HashMap;

/// The attribute that holds a field's default.
const DEFAULT: &str = "millrace.default";

/// The library's own index moves a type without a namespace into the enclosing one.
pub(super) type Names<'a> = HashMap<&'a Name, &'a Schema>;

pub(super) struct Avro {
    /// A record with a field for each dependency, and then one for the schema. So each can use
    /// the names of those before it.
    scope: Schema,
    pub(super) normal_form: String,
    /// If the text has comments. Only Java reads those.
    pub(super) without_comments: Option<String>,
}

impl Avro {
    pub(super) fn parse(text: &str, dependencies: &[Dependency]) -> Result<Avro> {
        let plain = strip_comments(text)?;
        let mut types = vec![parse_json(&plain)?];
        for dependency in dependencies {
            let parsed = strip_comments(&dependency.definition.text).and_then(|it| parse_json(&it));
            types.push(parsed.with_context(|| dependency.name.clone())?);
        }
        let mut definitions = Definitions::extract(&mut types)?;
        let normal_form = definitions.clone().normal_form(types[0].clone());
        types.rotate_left(1);
        let mut fields = Vec::new();
        for (index, mut written) in types.into_iter().enumerate() {
            definitions.write_out(&mut written, 0)?;
            fields.push(json!({"name": format!("_{index}"), "type": written}));
        }
        let mut scope = json!({"type": "record", "name": "_scope", "fields": fields});
        relax(&mut scope);
        Ok(Avro {
            scope: Schema::parse(scope)?,
            normal_form,
            without_comments: (plain != text).then_some(plain),
        })
    }

    pub(super) fn root(&self) -> &Schema {
        let Schema::Record(scope) = &self.scope else {
            unreachable!("the scope is a record");
        };
        &scope.fields.last().expect("it should have a field").schema
    }

    pub(super) fn names(&self) -> Names<'_> {
        let mut names = Names::new();
        let mut waiting = vec![&self.scope];
        while let Some(schema) = waiting.pop() {
            let name = match encoded(schema) {
                Encoded::Primitive(_) => None,
                Encoded::Array(inner) | Encoded::Map(inner) => {
                    waiting.push(inner);
                    None
                }
                Encoded::Union(branches) => {
                    waiting.extend(branches);
                    None
                }
                Encoded::Record(record) => {
                    waiting.extend(record.fields.iter().map(|it| &it.schema));
                    Some(&record.name)
                }
                Encoded::Enum(EnumSchema { name, .. })
                | Encoded::Fixed(FixedSchema { name, .. }) => Some(name),
            };
            names.extend(name.map(|it| (it, schema)));
        }
        names
    }

    pub(super) fn decode(&self, payload: &[u8]) -> Result<String> {
        avro_data::decode(self.root(), &self.names(), payload)
    }

    pub(super) fn encode(&self, value: &Value, bytes: &mut Vec<u8>) -> Result<()> {
        avro_data::encode(self.root(), &self.names(), value, bytes)
    }
}

fn strip_comments(text: &str) -> Result<String> {
    let plain = CommentSettings::c_style().strip_comments(text.as_bytes());
    std::io::read_to_string(plain).context("it is not JSON: a string or a comment is incomplete")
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
    if members.contains_key("symbols") && members.get("default").is_some_and(Value::is_null) {
        members.remove("default");
    }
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

pub(super) fn follow<'a>(schema: &'a Schema, names: &Names<'a>) -> &'a Schema {
    match schema {
        Schema::Ref { name } => names.get(name).copied().unwrap_or(schema),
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
