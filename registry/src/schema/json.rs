//! Parses JSON Schemas, and validates values.

use super::json_compatibility::Document;
use super::{Dependency, parse_json};
use anyhow::{Context, Result, anyhow, ensure};
use jsonschema::{Draft, Validator};
use serde_json::Value;

/// The member of `definitions` that holds a dependency begins with this.
const DEPENDENCY_PREFIX: &str = "millrace-reference-";
/// The members of these are schemas, whatever their names.
const SCHEMA_MAPS: [&str; 6] = [
    "properties",
    "patternProperties",
    "definitions",
    "$defs",
    "dependencies",
    "dependentSchemas",
];
const DATA_KEYWORDS: [&str; 4] = ["const", "enum", "default", "examples"];

pub(super) struct Json {
    /// It contains its dependencies, so two documents may have different versions of one URL.
    pub(super) document: Document,
    validator: Validator,
    pub(super) normal_form: String,
}

impl Json {
    pub(super) fn parse(text: &str, dependencies: &[Dependency]) -> Result<Json> {
        let mut document = parse_json(text)?;
        let normal_form = document.to_string();
        // Confluent's registry reads a dialect that it does not know as draft 7.
        if Draft::Draft7.detect(&document) == Draft::Unknown
            && let Value::Object(members) = &mut document
        {
            members.remove("$schema");
        }
        link(&mut document, "", dependencies);
        for (
            index,
            Dependency {
                name, definition, ..
            },
        ) in dependencies.iter().enumerate()
        {
            let mut embedded = parse_json(&definition.text).with_context(|| name.clone())?;
            link(&mut embedded, &pointer_of(index), dependencies);
            if let Value::Object(members) = &mut embedded {
                members.retain(|key, _| !matches!(key.as_str(), "$id" | "id" | "$schema"));
            }
            let members = document.as_object_mut().context("it is not an object")?;
            let definitions = members.entry("definitions").or_insert(Value::Null);
            ensure!(
                definitions.is_object() || definitions.is_null(),
                "`definitions` is not an object"
            );
            definitions[format!("{DEPENDENCY_PREFIX}{index}")] = embedded;
        }
        let document = Document(document);
        let options = jsonschema::options().with_draft(document.draft()).offline();
        let validator = options
            .build(&document.0)
            .map_err(|error| anyhow!("at #{}: {error}", error.instance_path()))?;
        Ok(Json {
            document,
            validator,
            normal_form,
        })
    }

    pub(super) fn validate(&self, value: &Value) -> Result<()> {
        let validated = self.validator.validate(value);
        validated.map_err(|error| anyhow!("at #{}: {error}", error.instance_path()))
    }
}

fn pointer_of(dependency: usize) -> String {
    format!("/definitions/{DEPENDENCY_PREFIX}{dependency}")
}

/// Makes each `$ref` point into the combined document. `own` is where this schema goes in it.
fn link(schema: &mut Value, own: &str, dependencies: &[Dependency]) {
    let members = match schema {
        Value::Array(items) => return items.iter_mut().for_each(|it| link(it, own, dependencies)),
        Value::Object(members) => members,
        _ => return,
    };
    for (key, member) in members {
        match (key.as_str(), member) {
            ("$ref", Value::String(target)) => {
                if let Some(linked) = linked(target, own, dependencies) {
                    *target = linked;
                }
            }
            (key, Value::Object(schemas)) if SCHEMA_MAPS.contains(&key) => {
                (schemas.values_mut()).for_each(|it| link(it, own, dependencies));
            }
            (key, _) if DATA_KEYWORDS.contains(&key) => {}
            (_, member) => link(member, own, dependencies),
        }
    }
}

fn linked(target: &str, own: &str, dependencies: &[Dependency]) -> Option<String> {
    let (url, fragment) = target.split_once('#').unwrap_or((target, ""));
    let document = if url.is_empty() {
        own.to_owned()
    } else {
        // A relative URL may stand for the whole one, which is the reference's name.
        let suffix = format!("/{}", url.trim_start_matches(['.', '/']));
        let has_suffix =
            |index: &usize| format!("/{}", dependencies[*index].name).ends_with(&suffix);
        let similar = Vec::from_iter((0..dependencies.len()).filter(has_suffix));
        let exact = dependencies.iter().position(|it| it.name == url);
        pointer_of(exact.or(similar.first().copied().filter(|_| similar.len() == 1))?)
    };
    let is_anchor = !fragment.is_empty() && !fragment.starts_with('/');
    Some(if is_anchor {
        format!("#{fragment}")
    } else {
        format!("#{document}{fragment}")
    })
}
