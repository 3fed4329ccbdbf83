//! `millrace schema`: manages the schemas of a registry, through its REST API.

mod client;
pub(crate) mod codec;
mod import;

pub(crate) use self::client::{Registry, RegistryOption};
use self::client::{Version, if_found};
use crate::client_options::ClientOptions;
use crate::confirm::Confirmation;
use crate::output::{Format, Table};
use crate::target::{self, Access, Sources};
use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand, ValueEnum, value_parser};
use process_support::parse;
use process_support::printable::{Printable, printable_lines};
use registry::schema::{Definition, Reference, SchemaType};
use reqwest::Method;
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::path::PathBuf;

/// A JSON Schema that constrains or defines anything has one of these at its top.
const JSON_KEYWORDS: &str = "$schema $id $ref $defs definitions type properties patternProperties \
    additionalProperties required items enum const allOf anyOf oneOf not if";

#[derive(Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    registry: RegistryOption,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Subcommand)]
enum Command {
    /// List the latest version of each subject, or all versions of one
    #[command(alias = "ls")]
    List {
        /// The subject, such as orders-value
        subject: Option<String>,
    },
    /// Print a schema
    Get {
        /// The subject
        #[arg(required_unless_present = "id")]
        subject: Option<String>,
        /// The version [default: the latest]
        #[arg(long, value_parser = value_parser!(i32).range(1..))]
        version: Option<i32>,
        /// Print the schema with this id
        #[arg(long, conflicts_with_all = ["subject", "version"])]
        id: Option<i32>,
    },
    /// Register a schema as the next version of a subject, unless the subject has it already
    Create(Candidate),
    /// Check that a schema could be registered. Exit with status 1 if it is incompatible
    Check(Candidate),
    /// Delete a subject or one of its versions. Records with their ids can still be decoded
    Delete(Delete),
    /// Show or change which schemas may follow one another
    Compatibility {
        /// The subject [default: all that have no level of their own]
        subject: Option<String>,
        /// NONE, BACKWARD, FORWARD or FULL, or one of the last three with _TRANSITIVE
        #[arg(long, value_name = "LEVEL")]
        set: Option<String>,
    },
    /// Copy all schemas and compatibility levels of another registry, with the same ids
    Import(import::Import),
}

#[derive(Args)]
struct Candidate {
    /// The subject, such as orders-value
    subject: String,
    /// The file with the schema, or - for stdin
    #[arg(value_parser = parse::path())]
    file: PathBuf,
    /// The format [default: avro for .avsc, protobuf for .proto and json for .json]
    #[arg(long = "type", value_name = "TYPE", ignore_case = true)]
    schema_type: Option<Type>,
    /// A schema that this one uses as the Avro type, Protobuf import or $ref NAME; repeatable
    #[arg(long, value_name = "NAME=SUBJECT[:VERSION]", value_parser = parse_reference)]
    reference: Vec<Reference>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Type {
    Avro,
    Protobuf,
    Json,
}

#[derive(Args)]
struct Delete {
    /// The subject
    subject: String,
    /// The version [default: all]
    #[arg(long, value_parser = value_parser!(i32).range(1..))]
    version: Option<i32>,
    /// Erase the schemas, so that records with their ids can no longer be decoded
    #[arg(long)]
    permanent: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// `SUBJECT[:VERSION]`
fn split_version(text: &str) -> (&str, Option<i32>) {
    let parts = text.rsplit_once(':');
    let parts = parts.and_then(|(subject, number)| Some((subject, Some(number.parse().ok()?))));
    parts.unwrap_or((text, None))
}

fn parse_reference(text: &str) -> Result<Reference, &'static str> {
    let (name, target) = text
        .rsplit_once('=')
        .ok_or("expected NAME=SUBJECT[:VERSION]")?;
    let (subject, version) = split_version(target);
    Ok(Reference {
        name: name.to_owned(),
        subject: subject.to_owned(),
        version: version.unwrap_or(-1),
    })
}

pub(crate) fn run(arguments: &Arguments, sources: &Sources) -> Result<()> {
    let access = match &arguments.command {
        Command::List { .. }
        | Command::Get { .. }
        | Command::Check(_)
        | Command::Compatibility { set: None, .. } => Access::Read,
        _ => Access::Change,
    };
    if sources.is_registry_guessed() {
        target::refuse_guess(sources, access)?;
    }
    let format = arguments.client.format();
    let registry = &arguments.registry.connect(&arguments.client.brokers()?)?;
    match &arguments.command {
        Command::List { subject } => list(registry, subject.as_deref(), format),
        Command::Get {
            subject,
            version,
            id,
        } => {
            let found = match id {
                Some(id) => registry.get::<Value>(&["schemas", "ids", &id.to_string()], "")?,
                None => registry.version(subject.as_deref().unwrap_or_default(), *version)?,
            };
            let mut text = found["schema"]
                .as_str()
                .unwrap_or_default()
                .trim_end()
                .to_owned()
                + "\n";
            if std::io::stdout().is_terminal() {
                let lines = Vec::from_iter(text.lines().map(|it| it.replace('\t', "    ") + "\n"));
                text = printable_lines(&lines.concat());
            }
            format.print(&text, &found)
        }
        Command::Create(candidate) => create(registry, candidate, format),
        Command::Check(candidate) => check(registry, candidate, format),
        Command::Delete(options) => delete(registry, options, format),
        Command::Compatibility { subject, set } => {
            let path = Vec::from_iter(["config"].into_iter().chain(subject.as_deref()));
            if let Some(level) = set {
                let body = json!({"compatibility": level});
                registry.call::<Value>(Method::PUT, &path, "", Some(&body))?;
            }
            let config: Value = registry.get(&path, "defaultToGlobal=true")?;
            let level = config["compatibilityLevel"].as_str().unwrap_or_default();
            let json = json!({"subject": subject, "compatibility": level});
            format.print(&format!("{}\n", Printable(level)), &json)
        }
        Command::Import(options) => import::run(registry, options, format),
    }
}

fn list(registry: &Registry, subject: Option<&str>, format: Format) -> Result<()> {
    let versions: Vec<Version> = match subject {
        None => registry.get(&["schemas"], "latestOnly=true")?,
        Some(subject) => {
            let numbers: Vec<i32> = registry.get(&["subjects", subject, "versions"], "")?;
            let versions = numbers
                .into_iter()
                .map(|it| registry.version(subject, Some(it)));
            versions.collect::<Result<_>>()?
        }
    };
    let mut table = Table::new(&["subject", "version", "id", "type"]);
    for it in versions {
        let schema_type = json!(it.definition.schema_type);
        table.row([
            json!(it.subject),
            json!(it.version),
            json!(it.id),
            schema_type,
        ]);
    }
    format.table(&table)
}

impl Candidate {
    fn body(&self) -> Result<Value> {
        let extension = self
            .file
            .extension()
            .unwrap_or_default()
            .to_ascii_lowercase();
        let schema_type = match (self.schema_type, extension.to_str()) {
            (Some(Type::Avro), _) | (None, Some("avsc" | "avro")) => SchemaType::Avro,
            (Some(Type::Protobuf), _) | (None, Some("proto")) => SchemaType::Protobuf,
            (Some(Type::Json), _) | (None, Some("json")) => SchemaType::Json,
            (None, _) => bail!("name the schema's format with --type avro, protobuf or json"),
        };
        let text = crate::input::parse_file(&self.file, |it| Ok(it.replace("\r\n", "\n")))?;
        let mut definition = Definition {
            schema_type,
            text,
            ..Definition::default()
        };
        if self.schema_type.is_none() && schema_type == SchemaType::Json {
            let file = self.file.display();
            definition = schema_in_json_file(definition).with_context(|| file.to_string())?;
        }
        definition.references.extend(self.reference.iter().cloned());
        Ok(json!(definition))
    }
}

/// Any object is a valid JSON Schema, and one without a keyword accepts every value. The output of
/// `schema get --json` and the body of a request stand for the schema that they hold.
fn schema_in_json_file(file: Definition) -> Result<Definition> {
    // The registry explains what is wrong with any other text.
    let Ok(Value::Object(members)) = serde_json::from_str(&file.text) else {
        return Ok(file);
    };
    if members.get("schema").is_some_and(Value::is_string) {
        return Ok(serde_json::from_value(members.into())?);
    }
    ensure!(
        JSON_KEYWORDS.split(' ').any(|it| members.contains_key(it)),
        "it does not look like a JSON Schema; if it is one, add --type json"
    );
    Ok(file)
}

fn create(registry: &Registry, candidate: &Candidate, format: Format) -> Result<()> {
    let subject = &candidate.subject;
    let path = ["subjects", subject, "versions"];
    let body = candidate.body()?;
    let created = registry.call::<Value>(Method::POST, &path, "", Some(&body));
    let created = created.with_context(|| {
        let format = body["schemaType"].as_str().unwrap_or("avro").to_lowercase();
        format!(
            "cannot register {} with --type {format}",
            candidate.file.display()
        )
    })?;
    let (version, id) = (created["version"].as_i64(), created["id"].as_i64());
    let [number, shown_id] = [version, id].map(|it| json!(it));
    format.print(
        &format!(
            "version {number} of {} has the id {shown_id}\n",
            Printable(subject)
        ),
        &json!({"subject": subject, "version": version, "id": id}),
    )
}

fn check(registry: &Registry, candidate: &Candidate, format: Format) -> Result<()> {
    let subject = &candidate.subject;
    let path = ["compatibility", "subjects", subject, "versions"];
    let body = candidate.body()?;
    let verdict: Value = registry.call(Method::POST, &path, "verbose=true", Some(&body))?;
    let is_compatible = verdict["is_compatible"] == true;
    let messages = verdict["messages"].as_array().into_iter().flatten();
    let lines = messages.filter_map(|it| Some(format!("{}\n", Printable(it.as_str()?))));
    let text = if is_compatible {
        "compatible\n".to_owned()
    } else {
        lines.collect()
    };
    let json =
        json!({"subject": subject, "compatible": is_compatible, "problems": verdict["messages"]});
    let printed = format.print(&text, &json);
    ensure!(is_compatible, "the schema is incompatible with {subject}");
    printed
}

fn delete(registry: &Registry, options: &Delete, format: Format) -> Result<()> {
    let Delete {
        subject, permanent, ..
    } = options;
    let number = options.version.map(|it| it.to_string());
    let mut path = vec!["subjects", subject];
    path.extend(number.iter().flat_map(|it| ["versions", it]));
    let what = number
        .as_ref()
        .map_or(subject.clone(), |it| format!("version {it} of {subject}"));
    let call = |query| registry.call::<Value>(Method::DELETE, &path, query, None);
    let deleted = if *permanent {
        let effect = format!("erases {what}, whose records can then no longer be decoded");
        options.confirmation.ask(registry, &effect)?;
        if_found(call(""))?;
        call("permanent=true")?
    } else {
        call("")?
    };
    let versions = if deleted.is_array() {
        deleted
    } else {
        json!([deleted])
    };
    format.print(
        &format!("deleted {}\n", Printable(&what)),
        &json!({"subject": subject, "versions": versions, "permanent": permanent}),
    )
}
