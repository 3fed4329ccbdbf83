//! Rewrites what the JSON Schema library of Confluent's serializers accepts and ours refuses. The
//! result accepts the same values.

use jsonschema::Draft;
use serde_json::Value;
use std::collections::HashSet;

/// The members of these are schemas, whatever their names.
pub(super) const SCHEMA_MAPS: [&str; 6] = [
    "properties",
    "patternProperties",
    "definitions",
    "$defs",
    "dependencies",
    "dependentSchemas",
];
/// Each has a schema or a list of schemas.
const APPLICATORS: [&str; 15] = [
    "additionalItems",
    "additionalProperties",
    "allOf",
    "anyOf",
    "contains",
    "else",
    "if",
    "items",
    "not",
    "oneOf",
    "prefixItems",
    "propertyNames",
    "then",
    "unevaluatedItems",
    "unevaluatedProperties",
];

#[derive(Clone, Copy)]
pub(super) struct Dialect {
    pub(super) draft: Draft,
    /// Some generators give each schema its name as its `id`, and mean the whole document by `#`.
    pub(super) has_ids: bool,
}

pub(super) fn relax(schema: &mut Value, dialect: Dialect) {
    let members = match schema {
        Value::Array(items) => return items.iter_mut().for_each(|it| relax(it, dialect)),
        Value::Object(members) => members,
        _ => return,
    };
    members.retain(|key, member| match (key.as_str(), member) {
        ("$comment" | "description" | "examples" | "title", _) => false,
        // The library asserts these in draft 7, and the serializers never do.
        ("contentEncoding" | "contentMediaType", _) => false,
        // Later drafts have replaced it, and only the library still applies it there.
        ("dependencies", _) if matches!(dialect.draft, Draft::Draft201909 | Draft::Draft202012) => {
            false
        }
        // Generators give each schema its own place as its id.
        ("$id", Value::String(id)) => !id.starts_with("#/"),
        ("id", Value::String(_)) => dialect.has_ids,
        ("required", Value::Array(names)) => {
            remove_repeats(names);
            !names.is_empty()
        }
        ("enum", Value::Array(values)) => {
            remove_repeats(values);
            true
        }
        ("pattern", Value::String(pattern)) => {
            *pattern = relax_pattern(pattern);
            true
        }
        (key, Value::Object(schemas)) if SCHEMA_MAPS.contains(&key) => {
            schemas.values_mut().for_each(|it| relax(it, dialect));
            if key == "patternProperties" {
                let old = std::mem::take(schemas).into_iter();
                schemas.extend(old.map(|(pattern, it)| (relax_pattern(&pattern), it)));
            }
            true
        }
        (key, member) => {
            if APPLICATORS.contains(&key) {
                relax(member, dialect);
            }
            true
        }
    });
}

fn remove_repeats(items: &mut Vec<Value>) {
    let mut seen = HashSet::new();
    items.retain(|it| seen.insert(it.clone()));
}

fn relax_pattern(pattern: &str) -> String {
    let pattern = escape_hyphens(pattern);
    match pattern.strip_prefix("(?i)") {
        Some(rest) => format!("(?i:{rest})"),
        None => pattern,
    }
}

/// In `[\w-.]`, the hyphen stands for itself, because no range begins at a class.
fn escape_hyphens(pattern: &str) -> String {
    let mut result = String::new();
    let mut letters = pattern.chars().peekable();
    while let Some(letter) = letters.next() {
        result.push(letter);
        if letter == '\\'
            && let Some(escaped) = letters.next()
        {
            result.push(escaped);
            if "dDsSwW".contains(escaped) && letters.peek() == Some(&'-') {
                result.push('\\');
            }
        }
    }
    result
}
