//! Compiles Protobuf schemas, and converts their messages to and from JSON.

mod compatibility;
mod json;
mod leniency;
mod map_entries;
mod nesting;
mod printer;

pub(super) use self::map_entries::write_out_printed;
use self::printer::EnumOrder;
use super::Dependency;
use anyhow::{Context, Result, anyhow, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use prost_reflect::prost::{Message, encoding};
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor, ReflectMessage, Syntax};
use protox::file::{File, FileResolver, GoogleFileResolver};
use serde_json::Value;
use std::collections::HashMap;
use std::path::Path;

const OWN_NAME: &str = "millrace-schema.proto";

macro_rules! built_in {
    ($($name:literal),*) => {
        &[$(($name, include_str!(concat!("../../../protos/", $name)))),*]
    };
}

/// Confluent's serializers register no reference for these, nor for `google/protobuf`.
pub(super) const BUILT_IN: &[(&str, &str)] = built_in![
    "confluent/meta.proto",
    "confluent/type/decimal.proto",
    "confluent/type/variant.proto",
    "google/type/calendar_period.proto",
    "google/type/color.proto",
    "google/type/date.proto",
    "google/type/datetime.proto",
    "google/type/dayofweek.proto",
    "google/type/decimal.proto",
    "google/type/expr.proto",
    "google/type/fraction.proto",
    "google/type/interval.proto",
    "google/type/latlng.proto",
    "google/type/money.proto",
    "google/type/month.proto",
    "google/type/phone_number.proto",
    "google/type/postal_address.proto",
    "google/type/quaternion.proto",
    "google/type/timeofday.proto"
];

pub(super) struct Protobuf {
    file: FileDescriptor,
    /// That of `file` may differ. See [`leniency::needs_proto2`].
    syntax: Syntax,
    naming: json::Naming,
    pub(super) normal_form: String,
    /// Some clients send a `FileDescriptorProto` in Base64.
    pub(super) is_from_descriptor: bool,
}

/// The only files that an import can name.
#[derive(Clone)]
struct Sources {
    own: File,
    texts: HashMap<String, String>,
}

impl FileResolver for Sources {
    fn resolve_path(&self, _: &Path) -> Option<String> {
        Some(self.own.name().to_owned())
    }

    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        if name == self.own.name() {
            return Ok(with_accepted_names(self.own.clone()));
        }
        let file = with_accepted_names(self.open_as_written(name)?);
        let mut parsed = file.file_descriptor_proto().clone();
        let open = |name: &str| Some(self.open_as_written(name).ok()?.into());
        Ok(if leniency::add_indirect_imports(&mut parsed, open) {
            File::from_file_descriptor_proto(parsed)
        } else {
            file
        })
    }
}

fn with_accepted_names(file: File) -> File {
    let mut parsed = file.file_descriptor_proto().clone();
    let needs_proto2 = leniency::needs_proto2(&parsed);
    if needs_proto2 {
        parsed.syntax = Some(leniency::FORMER_PROTO3.to_owned());
    }
    if leniency::separate_json_names(&mut parsed.message_type) || needs_proto2 {
        File::from_file_descriptor_proto(parsed)
    } else {
        file
    }
}

impl Sources {
    fn open_as_written(&self, name: &str) -> Result<File, protox::Error> {
        let built_in = || BUILT_IN.iter().find(|it| it.0 == name).map(|it| it.1);
        let text = self.texts.get(name).map(String::as_str).or_else(built_in);
        GoogleFileResolver::new()
            .open_file(name)
            .or_else(|missing| match text {
                Some(text) => parse_source(name, text),
                None => Err(missing),
            })
    }

    fn compile(self) -> Result<FileDescriptor> {
        let name = self.own.name().to_owned();
        let mut compiler = protox::Compiler::with_file_resolver(self);
        compiler.open_file(OWN_NAME).map_err(explain)?;
        let pool = compiler.descriptor_pool();
        for entry in pool.all_messages().filter(MessageDescriptor::is_map_entry) {
            let is_whole = entry.fields().map(|it| it.number()).eq([1, 2]);
            let name = entry.full_name();
            ensure!(is_whole, "the map entry {name} needs the fields 1 and 2");
        }
        let file = pool.get_file_by_name(&name);
        file.context("the descriptor has no name")
    }
}

/// Connect's converter uses Confluent's options without an import, and Confluent's registry
/// supplies it.
fn parse_source(name: &str, text: &str) -> Result<File, protox::Error> {
    const OPTIONS: &str = "confluent/meta.proto";
    let mut text = text.to_owned();
    let mut uses_options = false;
    for kind in ["file", "message", "field", "enum", "enum_value"] {
        // In a package such as `io.confluent`, the name would be a relative one.
        let absolute = format!("(.confluent.{kind}_meta)");
        text = text.replace(&format!("(confluent.{kind}_meta)"), &absolute);
        uses_options |= text.contains(&absolute);
    }
    let mut file = File::from_source(name, &text).or_else(|_| {
        text = leniency::with_whole_ranges(&text);
        File::from_source(name, &text)
    })?;
    let qualified = leniency::with_full_extension_names(&text, file.file_descriptor_proto());
    if qualified != text {
        text = qualified;
        file = File::from_source(name, &text)?;
    }
    let imports = &file.file_descriptor_proto().dependency;
    if uses_options && !imports.iter().any(|it| it.ends_with("meta.proto")) {
        return File::from_source(name, &format!("{text}\nimport \"{OPTIONS}\";"));
    }
    Ok(file)
}

impl Protobuf {
    pub(super) fn parse(text: &str, dependencies: &[Dependency]) -> Result<Protobuf> {
        let mut texts = HashMap::new();
        for Dependency {
            name, definition, ..
        } in dependencies
        {
            nesting::check(&definition.text)?;
            texts.insert(name.clone(), definition.text.clone());
        }
        nesting::check(text)?;
        let descriptor = descriptor_bytes(text);
        let mut is_proto3 = false;
        let own = match descriptor.clone() {
            Some(mut bytes) => {
                let mut file = File::decode_file_descriptor_proto(bytes.as_slice())?;
                let descriptor = file.file_descriptor_proto();
                nesting::check_descriptor(&ReflectMessage::transcode_to_dynamic(descriptor))?;
                // Only its bytes have its custom options.
                if leniency::needs_proto2(descriptor) {
                    is_proto3 = true;
                    leniency::set_syntax(&mut bytes, "proto2");
                    file = File::decode_file_descriptor_proto(bytes.as_slice())?;
                }
                file
            }
            None => parse_source(OWN_NAME, text).map_err(|error| {
                let mut assignments = text.lines().filter_map(|it| it.split_once('='));
                let is_edition = assignments.any(|it| it.0.trim() == "edition");
                if is_edition {
                    explain(error).context("editions are not supported; use syntax = \"proto3\"")
                } else {
                    explain(error)
                }
            })?,
        };
        let syntax = if is_proto3 || own.file_descriptor_proto().syntax() == "proto3" {
            Syntax::Proto3
        } else {
            Syntax::Proto2
        };
        let mut sources = Sources { own, texts };
        // Only the source gives errors their lines, so it is compiled as it is first.
        let mut file = sources.clone().compile()?;
        let mut parsed = sources.own.file_descriptor_proto().clone();
        if descriptor.is_none() && map_entries::move_last(&mut parsed.message_type) {
            parsed.source_code_info = None;
            sources.own = File::from_file_descriptor_proto(parsed);
            file = sources.compile()?;
        }
        let normal_form = printer::print(&file, syntax, EnumOrder::Meaningful)?;
        if descriptor.is_some() {
            // The text is what gets stored.
            let parsed = Protobuf::parse(&normal_form, dependencies)?;
            return Ok(Protobuf {
                is_from_descriptor: true,
                ..parsed
            });
        }
        Ok(Protobuf {
            naming: json::Naming::for_pool(file.parent_pool()),
            file,
            syntax,
            normal_form,
            is_from_descriptor: false,
        })
    }

    pub(super) fn with_sorted_enums(&self) -> String {
        let printed = printer::print(&self.file, self.syntax, EnumOrder::Sorted);
        printed.expect("its normal form was printed")
    }

    pub(super) fn descriptor(&self) -> String {
        let mut bytes = self.file.encode_to_vec();
        if self.syntax != self.file.syntax() {
            leniency::set_syntax(&mut bytes, "proto3");
        }
        BASE64_STANDARD.encode(bytes)
    }

    pub(super) fn problems_reading(&self, writer: &Protobuf) -> Vec<String> {
        compatibility::problems(&self.file, &writer.file)
    }

    /// The payload begins with the path to its message: a count and so many indexes, all zigzag
    /// varints. A count of 0 stands for the first message.
    pub(super) fn decode(&self, mut payload: &[u8]) -> Result<String> {
        let mut next = || {
            let number = encoding::decode_varint(&mut payload)?;
            ensure!(number % 2 == 0, "a message index is negative");
            Ok(usize::try_from(number / 2)?)
        };
        let count = next()?;
        let first = if count == 0 { 0 } else { next()? };
        let mut message = self.indexed_file().messages().nth(first);
        for _ in 1..count {
            let index = next()?;
            message = message.and_then(|it| it.child_messages().nth(index));
        }
        let message = message.context("the schema has no message with its indexes")?;
        let mut decoded = DynamicMessage::decode(message, payload)?;
        leniency::set_implied_defaults(&mut decoded);
        json::print(&decoded, self.naming)
    }

    pub(super) fn encode(
        &self,
        value: &Value,
        name: Option<&str>,
        bytes: &mut Vec<u8>,
    ) -> Result<()> {
        let message = self.message(name)?;
        // In a descriptor's path, each index follows the number of its list.
        let mut indexes = Vec::from_iter(message.path().iter().skip(1).step_by(2).copied());
        if indexes == [0] {
            indexes.clear();
        }
        encoding::encode_varint(indexes.len() as u64 * 2, bytes);
        for index in indexes {
            encoding::encode_varint(u64::from(index.unsigned_abs()) * 2, bytes);
        }
        let message = json::parse(&message, value)?;
        check_required(&prost_reflect::Value::Message(message.clone()))?;
        Ok(message.encode(bytes)?)
    }

    /// For a file that only passes on another, Java counts the messages of that one.
    fn indexed_file(&self) -> FileDescriptor {
        let is_empty = self.file.messages().len() + self.file.enums().len() == 0;
        let imported = self.file.public_dependencies().next().filter(|_| is_empty);
        imported.unwrap_or_else(|| self.file.clone())
    }

    fn message(&self, name: Option<&str>) -> Result<MessageDescriptor> {
        let file = self.indexed_file();
        let Some(name) = name else {
            return (file.messages().next()).context("the schema has no message");
        };
        let names = [name.to_owned(), format!("{}.{name}", file.package_name())];
        let pool = self.file.parent_pool();
        let mut found = names.iter().filter_map(|it| pool.get_message_by_name(it));
        let found = found.find(|it| it.parent_file() == file);
        found.with_context(|| format!("the schema has no message {name}"))
    }
}

/// Other libraries refuse to read a message without these.
fn check_required(value: &prost_reflect::Value) -> Result<()> {
    match value {
        prost_reflect::Value::List(items) => items.iter().try_for_each(check_required),
        prost_reflect::Value::Map(entries) => entries.values().try_for_each(check_required),
        prost_reflect::Value::Message(message) => {
            for field in message
                .descriptor()
                .fields()
                .filter(compatibility::is_required)
            {
                ensure!(
                    message.has_field(&field),
                    "the field {} is missing",
                    field.full_name()
                );
            }
            message.fields().try_for_each(|it| check_required(it.1))
        }
        _ => Ok(()),
    }
}

/// Source is never valid Base64, because it has spaces.
pub(super) fn descriptor_bytes(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(text).ok()
}

/// The `Debug` form has the line and the column.
fn explain(error: protox::Error) -> anyhow::Error {
    anyhow!("{}", format!("{error:?}").replace(OWN_NAME, "schema"))
}
