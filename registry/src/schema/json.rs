//! Parses JSON Schemas, and validates values.

use super::json_compatibility::Document;
use super::json_leniency::{Dialect, SCHEMA_MAPS, relax};
use super::{Definition, Dependency, parse_json};
use anyhow::{Context, Result, anyhow, ensure};
use jsonschema::{Draft, Validator};
use serde_json::Value;
use std::collections::BTreeSet;

/// The member of `definitions` that holds a dependency begins with this.
const DEPENDENCY_PREFIX: &str = "millrace-reference-";
const DATA_KEYWORDS: [&str; 4] = ["const", "enum", "default", "examples"];

pub(super) struct Json {
    /// It contains its dependencies, so two documents may have different versions of one URL.
    pub(super) document: Document,
    validator: Validator,
    pub(super) normal_form: String,
}

impl Json {
    pub(super) fn parse(own: &Definition, dependencies: &[Dependency]) -> Result<Json> {
        Json::compile(own, dependencies, true)
            .or_else(|error| Json::compile(own, dependencies, false).map_err(|_| error))
    }

    fn compile(own: &Definition, dependencies: &[Dependency], has_ids: bool) -> Result<Json> {
        let mut document = parse_json(&own.text)?;
        let normal_form = format!("{document}{:?}", long_numbers(&own.text));
        // Confluent's registry reads a dialect that it does not know as draft 7.
        if Draft::Draft7.detect(&document) == Draft::Unknown
            && let Value::Object(members) = &mut document
        {
            members.remove("$schema");
        }
        let draft = Draft::Draft7.detect(&document);
        relax(&mut document, Dialect { draft, has_ids });
        link(&mut document, &Scope::new("", own, dependencies));
        for (
            index,
            Dependency {
                name, definition, ..
            },
        ) in dependencies.iter().enumerate()
        {
            let mut embedded = parse_json(&definition.text).with_context(|| name.clone())?;
            let draft = draft.detect(&embedded);
            relax(&mut embedded, Dialect { draft, has_ids });
            let pointer = pointer_of(index);
            link(
                &mut embedded,
                &Scope::new(&pointer, definition, dependencies),
            );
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

/// The digits that parsing may round away.
fn long_numbers(text: &str) -> BTreeSet<String> {
    let numbers = text.split(|it: char| !it.is_ascii_digit() && it != '.');
    let long = numbers.filter(|it| it.len() > f64::DIGITS as usize);
    let significant = long.map(|it| it.replace('.', "").trim_matches('0').to_owned());
    BTreeSet::from_iter(significant.filter(|it| it.len() > f64::DIGITS as usize))
}

fn pointer_of(dependency: usize) -> String {
    format!("/definitions/{DEPENDENCY_PREFIX}{dependency}")
}

/// What a `$ref` in one schema can name.
struct Scope<'a> {
    /// Where that schema goes in the combined document.
    pointer: &'a str,
    /// The names and indexes of itself and its references, which come first, and of all others.
    names: [Vec<(&'a str, usize)>; 2],
}

impl<'a> Scope<'a> {
    fn new(pointer: &'a str, schema: &Definition, dependencies: &'a [Dependency]) -> Scope<'a> {
        let mut names = [Vec::new(), Vec::new()];
        for (index, dependency) in dependencies.iter().enumerate() {
            let is_itself = std::ptr::eq(schema, &*dependency.definition);
            let is_other = !is_itself && !dependency.is_among(&schema.references);
            names[usize::from(is_other)].push((dependency.name.as_str(), index));
        }
        Scope { pointer, names }
    }

    /// The index of a dependency.
    fn find(&self, url: &str) -> Option<usize> {
        // A relative URL may stand for the whole one, which is the reference's name.
        let suffix = url.trim_start_matches(['.', '/']);
        let is_similar = |name: &str| {
            (name.strip_suffix(suffix)).is_some_and(|it| it.is_empty() || it.ends_with('/'))
        };
        self.names.iter().find_map(|names| {
            let mut similar = names.iter().filter(|it| is_similar(it.0));
            let only = similar.next().filter(|_| similar.next().is_none());
            names.iter().find(|it| it.0 == url).or(only).map(|it| it.1)
        })
    }
}

/// Makes each `$ref` point into the combined document.
fn link(schema: &mut Value, scope: &Scope<'_>) {
    let members = match schema {
        Value::Array(items) => return items.iter_mut().for_each(|it| link(it, scope)),
        Value::Object(members) => members,
        _ => return,
    };
    for (key, member) in members {
        match (key.as_str(), member) {
            ("$ref", Value::String(target)) => {
                if let Some(linked) = linked(target, scope) {
                    *target = linked;
                }
            }
            (key, Value::Object(schemas)) if SCHEMA_MAPS.contains(&key) => {
                (schemas.values_mut()).for_each(|it| link(it, scope));
            }
            (key, _) if DATA_KEYWORDS.contains(&key) => {}
            (_, member) => link(member, scope),
        }
    }
}

fn linked(target: &str, scope: &Scope<'_>) -> Option<String> {
    let (url, fragment) = target.split_once('#').unwrap_or((target, ""));
    let document = if url.is_empty() {
        scope.pointer.to_owned()
    } else {
        pointer_of(scope.find(url)?)
    };
    let is_anchor = !fragment.is_empty() && !fragment.starts_with('/');
    Some(if is_anchor {
        format!("#{fragment}")
    } else {
        format!("#{document}{fragment}")
    })
}
