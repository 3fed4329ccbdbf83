//! A hash of a schema's names, which needs no parser. It finds the few stored schemas that can be
//! a new one in another layout. A miss only gives that layout an id of its own.

use super::{Definition, SchemaType};
use serde::Deserialize;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

impl Definition {
    /// It is not stored, so it may differ between releases.
    pub(crate) fn outline(&self) -> u64 {
        match self.schema_type {
            SchemaType::Avro => of_avro(&self.text).unwrap_or(0),
            SchemaType::Protobuf => of_protobuf(&self.text),
            SchemaType::Json => words(&self.text).map(hash).fold(0, u64::wrapping_add),
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let parts = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    parts.filter(|it| !it.is_empty())
}

/// The full name of the outermost type, and the names of its fields.
fn of_avro(text: &str) -> Option<u64> {
    #[derive(Deserialize)]
    struct Named<'a> {
        #[serde(borrow)]
        name: Cow<'a, str>,
        namespace: Option<String>,
        #[serde(default, borrow)]
        fields: Vec<Field<'a>>,
    }
    #[derive(Deserialize, Hash)]
    struct Field<'a> {
        #[serde(borrow)]
        name: Cow<'a, str>,
    }
    let named: Named<'_> = serde_json::from_str(text).ok()?;
    let namespace = named.namespace.as_deref().unwrap_or_default();
    let full_name = (named.name.rsplit_once('.')).unwrap_or((namespace, &named.name));
    Some(hash((full_name, &named.fields)))
}

/// The package, and the names of messages and fields. Those of a map's entry may be implied.
fn of_protobuf(text: &str) -> u64 {
    let mut code = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('/') {
        code += before;
        code.push(' ');
        let end = match after.as_bytes().first() {
            Some(b'/') => "\n",
            Some(b'*') => "*/",
            _ => "",
        };
        rest = after.split_once(end).map_or("", |it| it.1);
    }
    code += rest;
    let mut names = BTreeSet::new();
    for statement in code.split([';', '{', '}']) {
        let (head, value) = statement.split_once('=').unwrap_or((statement, ""));
        let is_numbered = value
            .trim_start()
            .starts_with(|it: char| it.is_ascii_digit());
        match words(head).next() {
            Some("package") => names.extend(words(head)),
            Some("option") => {}
            Some("message") => names.extend(words(head).last()),
            _ => names.extend(words(head).last().filter(|_| is_numbered)),
        }
    }
    names.retain(|it| !matches!(*it, "key" | "value") && !it.ends_with("Entry"));
    hash(names)
}
