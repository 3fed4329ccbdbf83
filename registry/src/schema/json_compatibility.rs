//! A JSON Schema can read another's data if it accepts every value that the other accepts.
//!
//! The library decides that. This file finds the place and the keyword that a refusal names.

use super::{problem, undecided};
use anyhow::Result;
use jsonschema::Draft;
use jsonschema::canonical::{self, CanonicalSchema, Containment};
use serde_json::{Map, Number, Value};
use std::collections::{BTreeMap, BTreeSet};

/// Each costs a comparison of its own.
const EXPLAINED_PLACES_MAX: usize = 30;
const ANNOTATIONS: [&str; 9] = [
    "$comment",
    "$defs",
    "$id",
    "$schema",
    "default",
    "definitions",
    "description",
    "examples",
    "title",
];

/// A schema with its dependencies inside it.
pub(super) struct Document(pub(super) Value);

impl Document {
    /// Without `$schema`, Confluent's serializers assume draft 7 too.
    pub(super) fn draft(&self) -> Draft {
        Draft::Draft7.detect(&self.0)
    }
}

/// The library cannot compare numbers near the ends of 64 bits. Containment depends only on their
/// order, so both schemas get smaller ones in the same order, with an integer between any two.
/// That does not keep their divisors, so schemas with `multipleOf` stay as they are.
fn shrink_large_numbers(schemas: &mut Value) {
    const LARGE: i128 = 1 << 52;
    fn find<'a>(value: &'a mut Value, found: &mut Vec<(i128, &'a mut Value)>) {
        let float = || value.as_f64().map(|it| it as i128);
        let number = value.as_number().and_then(Number::as_i128).or_else(float);
        match (number, value) {
            // The cast saturates, and then no longer keeps the order.
            (Some(number), value) if (LARGE..i128::MAX).contains(&number.saturating_abs()) => {
                found.push((number, value));
            }
            (_, Value::Array(items)) => items.iter_mut().for_each(|it| find(it, found)),
            (_, Value::Object(members)) => members.values_mut().for_each(|it| find(it, found)),
            _ => {}
        }
    }
    if schemas.to_string().contains("\"multipleOf\"") {
        return;
    }
    let mut found = Vec::new();
    find(schemas, &mut found);
    let sizes = BTreeSet::from_iter(found.iter().map(|it| it.0.abs()));
    let smaller = BTreeMap::from_iter(sizes.into_iter().zip((LARGE as i64..).step_by(2)));
    for (number, value) in found {
        *value = (number.signum() as i64 * smaller[&number.abs()]).into();
    }
}

/// Reports a refusal at once, and again once it has found the place.
pub(super) fn compare(reader: &Document, writer: &Document, report: &mut dyn FnMut(Vec<String>)) {
    if reader.0 == writer.0 {
        return report(Vec::new());
    }
    let mut schemas = Value::Array(vec![reader.0.clone(), writer.0.clone()]);
    shrink_large_numbers(&mut schemas);
    let mut comparison = Comparison {
        reader: &Document(schemas[0].take()),
        writer: &Document(schemas[1].take()),
        places_left: EXPLAINED_PLACES_MAX,
    };
    match comparison.covers("") {
        Ok(Containment::Yes) => report(Vec::new()),
        Ok(Containment::No) => {
            let text = "the reader rejects values that the writer allows";
            report(vec![problem("the schema", "NARROWED", text)]);
            report(vec![comparison.explain("")]);
        }
        Ok(Containment::Unknown(reason)) => {
            report(vec![undecided(&reason.as_str().replace('_', " "))]);
        }
        Err(error) => report(vec![undecided(&error.to_string())]),
    }
}

struct Comparison<'a> {
    reader: &'a Document,
    writer: &'a Document,
    places_left: usize,
}

fn canonical_at(schema: &Document, pointer: &str) -> Result<CanonicalSchema> {
    // Kafka's serializers do not check `format`.
    let options = canonical::options().with_draft(schema.draft()).offline();
    let options = options.should_validate_formats(false);
    Ok(options.prepare(&schema.0)?.canonicalize_at(pointer)?)
}

impl Comparison<'_> {
    fn covers(&self, pointer: &str) -> Result<Containment> {
        let reader = canonical_at(self.reader, pointer)?;
        Ok(reader.covers(&canonical_at(self.writer, pointer)?)?)
    }

    /// The reader rejects a value at this pointer that the writer accepts.
    fn explain(&mut self, pointer: &str) -> String {
        let members = |schema: &Document| {
            let members = schema.0.pointer(pointer).and_then(Value::as_object);
            members.cloned().unwrap_or_default()
        };
        let new = members(self.reader);
        let old = members(self.writer);
        if let Some(found) = explain_properties(pointer, &new, &old) {
            return found;
        }
        let names = new.get("properties").and_then(Value::as_object);
        let names = names.into_iter().flat_map(Map::keys);
        let mut inner = Vec::from_iter(names.map(|it| property(pointer, it)));
        inner.extend(["items", "additionalProperties"].map(|it| format!("{pointer}/{it}")));
        let target = new
            .get("$ref")
            .and_then(|it| it.as_str()?.strip_prefix('#'));
        inner.extend(target.map(str::to_owned));
        for inner in inner {
            let [new, old] = [self.reader, self.writer].map(|it| it.0.pointer(&inner));
            let may_differ = new != old || new.is_some_and(|it| it.to_string().contains("$ref"));
            if self.places_left > 0 && may_differ && new.zip(old).is_some() {
                self.places_left -= 1;
                if self.covers(&inner).is_ok_and(|it| it == Containment::No) {
                    return self.explain(&inner);
                }
            }
        }
        let changed = new.iter().filter(|(key, value)| {
            old.get(*key) != Some(value) && !ANNOTATIONS.contains(&key.as_str())
        });
        let changed = Vec::from_iter(changed.map(|(key, _)| format!("`{key}`")));
        let by = if changed.is_empty() {
            "schema".to_owned()
        } else {
            changed.join(" or ")
        };
        let text = format!("the reader's {by} rejects values that the writer allows");
        problem(&format!("#{pointer}"), "NARROWED", &text)
    }
}

fn property(pointer: &str, name: &str) -> String {
    let name = name.replace('~', "~0").replace('/', "~1");
    format!("{pointer}/properties/{name}")
}

fn explain_properties(
    pointer: &str,
    new: &Map<String, Value>,
    old: &Map<String, Value>,
) -> Option<String> {
    let names = |members: &Map<String, Value>, keyword: &str| match members.get(keyword) {
        Some(Value::Object(schemas)) => schemas.keys().cloned().collect(),
        Some(Value::Array(items)) => (items.iter())
            .filter_map(|it| Some(it.as_str()?.to_owned()))
            .collect(),
        _ => BTreeSet::new(),
    };
    let first_only_in = |one, other, keyword| {
        let name = names(one, keyword)
            .difference(&names(other, keyword))
            .next()
            .cloned();
        name.map(|it| format!("#{}", property(pointer, &it)))
    };
    let additional = |members: &Map<String, Value>| {
        (members.get("additionalProperties")).map_or(Some(true), Value::as_bool)
    };
    if let Some(place) = first_only_in(new, old, "required") {
        let text = "the reader requires it, and the writer does not";
        return Some(problem(&place, "REQUIRED_PROPERTY_ADDED", text));
    }
    if additional(old) == Some(true)
        && let Some(place) = first_only_in(new, old, "properties")
    {
        let text =
            "the writer allows any value there, because its `additionalProperties` is not false";
        return Some(problem(
            &place,
            "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
            text,
        ));
    }
    let place = first_only_in(old, new, "properties").filter(|_| additional(new) == Some(false))?;
    let text = "the reader lacks it, and its `additionalProperties` is false";
    Some(problem(
        &place,
        "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
        text,
    ))
}
