//! Schemas of all three formats. Nothing here reads a file or the network.

mod avro;
mod avro_compatibility;
mod avro_data;
mod avro_names;
mod contract;
mod json;
mod json_compatibility;
mod json_leniency;
mod outline;
mod protobuf;
pub(crate) mod worker;

pub use self::contract::Contract;
pub(crate) use self::contract::is_empty;
pub use self::worker::run_if_worker;
use anyhow::{Context, Result, bail, ensure};
pub use kafka_client::schemas::Reference;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use std::panic::catch_unwind;
use std::sync::Arc;
use uuid::Uuid;

pub(crate) const SCHEMA_BYTES_MAX: usize = 1 << 20;
/// With all that it refers to, directly or not.
const TOTAL_BYTES_MAX: usize = 4 << 20;
pub(crate) const REFERENCES_MAX: usize = 256;
const REFERENCE_DEPTH_MAX: usize = 32;
/// Of objects and arrays in JSON, or of brackets in Protobuf.
const NESTING_MAX: usize = 100;
/// A refusal names at most this many.
const PROBLEMS_MAX: usize = 10;

/// The libraries recurse along chains of named types. Only the part in use takes memory.
pub const STACK_BYTES: usize = 256 << 20;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum SchemaType {
    #[default]
    Avro,
    Protobuf,
    Json,
}

impl SchemaType {
    fn is_avro(&self) -> bool {
        *self == SchemaType::Avro
    }
}

/// A schema as the API and the topic have it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definition {
    #[serde(rename = "schemaType", default, deserialize_with = "null_as_default")]
    #[serde(skip_serializing_if = "SchemaType::is_avro")]
    pub schema_type: SchemaType,
    #[serde(default, deserialize_with = "null_as_default")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<Reference>,
    #[serde(rename = "schema")]
    pub text: String,
    #[serde(flatten)]
    pub contract: Contract,
}

impl Definition {
    /// What the text means if it comes without a GUID, and so may be from version 0.5.0. `None` if
    /// that is the same.
    pub fn upgraded_text(&self) -> Option<String> {
        let is_protobuf = self.schema_type == SchemaType::Protobuf;
        is_protobuf.then(|| protobuf::write_out_printed(&self.text))?
    }

    pub(crate) fn guid(&self) -> Uuid {
        Uuid::from_bytes(kafka_client::schemas::guid_of(
            &self.text,
            &self.references,
            self.contract.metadata.as_ref(),
            self.contract.rule_set.as_ref(),
        ))
    }

    fn without_contract(&self) -> Definition {
        Definition {
            schema_type: self.schema_type,
            references: self.references.clone(),
            text: self.text.clone(),
            contract: Contract::default(),
        }
    }

    pub(crate) fn has_type_and_references_of(&self, other: &Definition) -> bool {
        self.schema_type == other.schema_type
            && self.references.len() == other.references.len()
            && (self.references.iter()).all(|it| other.references.contains(it))
    }

    /// The text, if it is a Protobuf descriptor and not source.
    pub(crate) fn as_descriptor(&self) -> Option<String> {
        let is_protobuf = self.schema_type == SchemaType::Protobuf;
        (is_protobuf && protobuf::descriptor_bytes(&self.text).is_some()).then(|| self.text.clone())
    }
}

fn null_as_default<'a, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'a>,
    T: Deserialize<'a> + Default,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Finds the schema that a reference names.
pub type Lookup<'a> = dyn FnMut(&Reference) -> Result<Arc<Definition>> + 'a;

#[derive(Clone, Serialize, Deserialize)]
struct Dependency {
    name: String,
    subject: String,
    version: i32,
    definition: Arc<Definition>,
}

impl Dependency {
    fn is_among(&self, references: &[Reference]) -> bool {
        (references.iter()).any(|it| {
            it.name == self.name && it.subject == self.subject && it.version == self.version
        })
    }
}

/// Equal for texts that differ only in layout, order or spelling.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fingerprint {
    exact: [u8; 32],
    /// As Confluent's `normalize`, it also ignores which value of a Protobuf enum comes first.
    pub(crate) normalized: [u8; 32],
}

pub struct Schema(Format);

enum Format {
    Avro(Box<avro::Avro>),
    Protobuf(protobuf::Protobuf),
    Json(json::Json),
}

/// All that is needed to parse a schema.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Source {
    definition: Definition,
    dependencies: Vec<Dependency>,
}

impl Source {
    pub(crate) fn resolve(definition: &Definition, lookup: &mut Lookup<'_>) -> Result<Source> {
        let mut resolver = Resolver {
            lookup,
            found: Vec::new(),
            path: Vec::new(),
            bytes: definition.text.len(),
        };
        resolver.add_references_of(definition)?;
        ensure!(!definition.text.trim().is_empty(), "it is empty");
        for dependency in &mut resolver.found {
            dependency.definition = Arc::new(dependency.definition.without_contract());
        }
        Ok(Source {
            definition: definition.without_contract(),
            dependencies: resolver.found,
        })
    }

    pub(crate) fn bytes(&self) -> usize {
        let dependencies = self.dependencies.iter().map(|it| it.definition.text.len());
        self.definition.text.len() + dependencies.sum::<usize>()
    }

    fn parse(&self) -> Result<Schema> {
        let Source {
            definition,
            dependencies,
        } = self;
        let text = &definition.text;
        let parse = || {
            Ok(Schema(match definition.schema_type {
                SchemaType::Avro => Format::Avro(Box::new(avro::Avro::parse(text, dependencies)?)),
                SchemaType::Protobuf => {
                    Format::Protobuf(protobuf::Protobuf::parse(text, dependencies)?)
                }
                SchemaType::Json => Format::Json(json::Json::parse(definition, dependencies)?),
            }))
        };
        // One schema must not stop a command that reads the records of many.
        catch_unwind(parse).unwrap_or_else(|_| bail!("the parser has failed on it"))
    }
}

impl Schema {
    pub fn parse(definition: &Definition, lookup: &mut Lookup<'_>) -> Result<Schema> {
        Source::resolve(definition, lookup)?.parse()
    }

    fn fingerprint(&self) -> Fingerprint {
        let normal_form = match &self.0 {
            Format::Avro(schema) => &schema.normal_form,
            Format::Protobuf(schema) => &schema.normal_form,
            Format::Json(schema) => &schema.normal_form,
        };
        let exact = Sha256::digest(normal_form).into();
        let normalized = match &self.0 {
            Format::Protobuf(schema) => Sha256::digest(schema.with_sorted_enums()).into(),
            Format::Avro(_) | Format::Json(_) => exact,
        };
        Fingerprint { exact, normalized }
    }

    /// If not all clients can read the text that was sent.
    fn text_to_store(&self) -> Option<&str> {
        match &self.0 {
            Format::Avro(schema) => schema.without_comments.as_deref(),
            Format::Protobuf(schema) if schema.is_from_descriptor => Some(&schema.normal_form),
            Format::Protobuf(_) | Format::Json(_) => None,
        }
    }

    /// In Base64. Only Protobuf has one.
    fn descriptor(&self) -> Option<String> {
        match &self.0 {
            Format::Protobuf(schema) => Some(schema.descriptor()),
            Format::Avro(_) | Format::Json(_) => None,
        }
    }

    /// Reports why this schema cannot read all data of `writer`, and may then report it better.
    /// Each text names a place and a rule.
    fn compare(&self, writer: &Schema, report: &mut dyn FnMut(Vec<String>)) {
        let mut problems = match (&self.0, &writer.0) {
            (Format::Avro(reader), Format::Avro(writer)) => {
                avro_compatibility::problems(reader, writer)
            }
            (Format::Protobuf(reader), Format::Protobuf(writer)) => reader.problems_reading(writer),
            (Format::Json(reader), Format::Json(writer)) => {
                return json_compatibility::compare(&reader.document, &writer.document, report);
            }
            _ => vec![problem(
                "the schema",
                "SCHEMA_TYPE_CHANGED",
                "its format differs",
            )],
        };
        problems.truncate(PROBLEMS_MAX);
        report(problems);
    }

    /// One line of JSON. `payload` is what follows the id.
    pub fn decode(&self, payload: &[u8]) -> Result<String> {
        match &self.0 {
            Format::Avro(schema) => schema.decode(payload),
            Format::Protobuf(schema) => schema.decode(payload),
            // Parsing would round long numbers.
            Format::Json(_) => {
                let json: &RawValue = serde_json::from_slice(payload)?;
                Ok(json.get().replace(['\n', '\r'], ""))
            }
        }
    }

    /// Appends what follows the id. `message` names a Protobuf message other than the first.
    pub fn encode(&self, json: &[u8], message: Option<&str>, bytes: &mut Vec<u8>) -> Result<()> {
        let value = &serde_json::from_slice(json).context("it is not JSON")?;
        match &self.0 {
            Format::Protobuf(schema) => schema.encode(value, message, bytes),
            _ if message.is_some() => bail!("only a Protobuf schema has messages"),
            Format::Avro(schema) => schema.encode(value, bytes),
            Format::Json(schema) => schema
                .validate(value)
                .map(|()| bytes.extend(json.trim_ascii())),
        }
    }
}

fn problem(place: &str, rule: &str, explanation: &str) -> String {
    format!("{place}: {explanation} ({rule})")
}

pub(crate) fn undecided(reason: &str) -> String {
    let text = format!("compatibility cannot be decided: {reason}; set the level NONE to go on");
    problem("the schema", "UNDECIDED", &text)
}

/// Collects all that a schema refers to, each after its own references.
struct Resolver<'a, 'b> {
    lookup: &'a mut Lookup<'b>,
    found: Vec<Dependency>,
    path: Vec<Reference>,
    bytes: usize,
}

impl Resolver<'_, '_> {
    fn add_references_of(&mut self, definition: &Definition) -> Result<()> {
        ensure!(
            definition.references.len() <= REFERENCES_MAX,
            "it has more than {REFERENCES_MAX} references"
        );
        for reference in &definition.references {
            let Reference {
                name,
                subject,
                version,
            } = reference;
            // A relative `$ref` means another file in each schema that has it.
            let is_local = definition.schema_type == SchemaType::Json;
            let is_namesake = |it: &Dependency| {
                it.name == *name && (!is_local || it.is_among(&definition.references))
            };
            let known = self.found.iter().find(|it| is_namesake(it));
            // Versions of a Protobuf file read each other's data, so the newest can stand for all.
            let is_version = definition.schema_type == SchemaType::Protobuf
                && known.is_some_and(|it| it.subject == *subject);
            let is_covered = |it: &Dependency| {
                it.subject == *subject
                    && (it.version == *version || is_version && it.version > *version)
            };
            if known.is_some_and(is_covered) {
                continue;
            }
            let known = known
                .map(|it| it.definition.clone())
                .filter(|_| !is_version);
            let is_same = |it: &Reference| it.subject == *subject && it.version == *version;
            ensure!(
                !self.path.iter().any(is_same),
                "its references form a cycle through version {version} of {subject}"
            );
            ensure!(
                self.path.len() < REFERENCE_DEPTH_MAX,
                "its references are more than {REFERENCE_DEPTH_MAX} levels deep"
            );
            let found = (self.lookup)(reference);
            let found = found.with_context(|| format!("cannot resolve the reference {name}"))?;
            ensure!(
                found.schema_type == definition.schema_type,
                "the reference {name} has another format"
            );
            if let Some(known) = known {
                ensure!(
                    known == found,
                    "its references give two different schemas the name {name}"
                );
                continue;
            }
            self.bytes += found.text.len();
            ensure!(
                self.bytes <= TOTAL_BYTES_MAX,
                "with its references, it is larger than {} MiB",
                TOTAL_BYTES_MAX >> 20
            );
            self.path.push(reference.clone());
            self.add_references_of(&found)?;
            self.path.pop();
            ensure!(
                self.found.len() < REFERENCES_MAX,
                "it refers to more than {REFERENCES_MAX} schemas"
            );
            self.found.retain(|it| !is_namesake(it));
            self.found.push(Dependency {
                name: name.clone(),
                subject: subject.clone(),
                version: *version,
                definition: found,
            });
        }
        Ok(())
    }
}

fn parse_json(text: &str) -> Result<Value> {
    fn depth(value: &Value) -> usize {
        let inner = match value {
            Value::Array(items) => items.iter().map(depth).max(),
            Value::Object(members) => members.values().map(depth).max(),
            _ => return 0,
        };
        inner.unwrap_or(0) + 1
    }
    let value = serde_json::from_str(text).context("it is not JSON, or is nested too deeply")?;
    ensure!(
        depth(&value) <= NESTING_MAX,
        "it is nested more than {NESTING_MAX} levels deep"
    );
    Ok(value)
}

#[cfg(test)]
pub(crate) mod tests;
