//! Prints a compiled file as source, without comments and in a fixed order.
//!
//! Declared messages keep their indexes, because records name them by those. See `map_entries`.

use anyhow::{Result, ensure};
use prost_reflect::prost_types::FieldDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{
    DynamicMessage, EnumDescriptor, ExtensionDescriptor, FieldDescriptor, FileDescriptor, Kind,
    MessageDescriptor, ServiceDescriptor, Syntax, Value,
};
use std::collections::{BTreeSet, HashSet};
use std::ops::RangeInclusive;

struct Printer {
    text: String,
    depth: usize,
    syntax: Syntax,
    has_group: bool,
    enum_order: EnumOrder,
}

#[derive(Clone, Copy)]
pub(super) enum EnumOrder {
    /// The first value is the default, and a number's first name is the one in JSON.
    Meaningful,
    Sorted,
}

pub(super) fn print(
    file: &FileDescriptor,
    syntax: Syntax,
    enum_order: EnumOrder,
) -> Result<String> {
    let mut printer = Printer {
        text: String::new(),
        depth: 0,
        syntax,
        has_group: false,
        enum_order,
    };
    let version = if printer.syntax == Syntax::Proto3 {
        3
    } else {
        2
    };
    printer.line(&format!("syntax = \"proto{version}\";"));
    if !file.package_name().is_empty() {
        printer.line(&format!("package {};", file.package_name()));
    }
    let mut imports = Vec::from_iter(file.dependencies().map(|import| {
        let is_public = file.public_dependencies().any(|it| it == import);
        let public = if is_public { "public " } else { "" };
        format!("import {public}{};", quoted(import.name().as_bytes()))
    }));
    imports.sort();
    imports.iter().for_each(|it| printer.line(it));
    printer.option_lines(&file.options());
    file.messages().for_each(|it| printer.message(&it));
    file.enums().for_each(|it| printer.enumeration(&it));
    printer.extensions(file.extensions());
    file.services().for_each(|it| printer.service(&it));
    ensure!(
        !printer.has_group,
        "groups are not supported; use a nested message"
    );
    Ok(printer.text)
}

impl Printer {
    fn line(&mut self, line: &str) {
        self.text += &"  ".repeat(self.depth);
        self.text += line;
        self.text.push('\n');
    }

    fn block(&mut self, header: &str, body: impl FnOnce(&mut Printer)) {
        self.line(&format!("{header} {{"));
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line("}");
    }

    fn option_lines(&mut self, message: &DynamicMessage) {
        for option in options(message) {
            self.line(&format!("option {option};"));
        }
    }

    fn message(&mut self, message: &MessageDescriptor) {
        self.block(&format!("message {}", message.name()), |printer| {
            printer.option_lines(&message.options());
            let children = Vec::from_iter(message.child_messages());
            let declared = children.iter().rposition(|it| !it.is_map_entry());
            let (written_out, entries) = children.split_at(declared.map_or(0, |it| it + 1));
            let entries = HashSet::<&str>::from_iter(entries.iter().map(|it| it.full_name()));
            let is_map = |field: &FieldDescriptor| {
                (field.kind().as_message()).is_some_and(|it| entries.contains(it.full_name()))
            };
            for field in message.fields().filter(|it| !is_map(it)) {
                match field.containing_oneof().filter(|it| !it.is_synthetic()) {
                    None => printer.field(&field, false),
                    Some(oneof) if oneof.fields().all(|it| it.number() >= field.number()) => {
                        let mut fields = Vec::from_iter(oneof.fields());
                        fields.sort_by_key(FieldDescriptor::number);
                        printer.block(&format!("oneof {}", oneof.name()), |printer| {
                            printer.option_lines(&oneof.options());
                            fields.iter().for_each(|it| printer.field(it, false));
                        });
                    }
                    Some(_) => {}
                }
            }
            written_out.iter().for_each(|it| printer.message(it));
            (message.fields().filter(is_map)).for_each(|it| printer.field(&it, true));
            message
                .child_enums()
                .for_each(|it| printer.enumeration(&it));
            printer.extensions(message.child_extensions());
            let inclusive = |it: std::ops::Range<u32>| i64::from(it.start)..=i64::from(it.end) - 1;
            printer.ranges("extensions", message.extension_ranges().map(inclusive));
            printer.ranges("reserved", message.reserved_ranges().map(inclusive));
            printer.reserved_names(message.reserved_names());
        });
    }

    fn ranges(&mut self, keyword: &str, ranges: impl Iterator<Item = RangeInclusive<i64>>) {
        for (first, last) in BTreeSet::from_iter(ranges.map(RangeInclusive::into_inner)) {
            if first == last {
                self.line(&format!("{keyword} {first};"));
            } else {
                self.line(&format!("{keyword} {first} to {last};"));
            }
        }
    }

    fn reserved_names<'a>(&mut self, names: impl Iterator<Item = &'a str>) {
        (BTreeSet::from_iter(names).iter())
            .for_each(|it| self.line(&format!("reserved {};", quoted(it.as_bytes()))));
    }

    fn field(&mut self, field: &FieldDescriptor, is_map: bool) {
        let mut options = options(&field.options());
        if field.json_name() != default_json_name(field.name()) {
            options.push(format!(
                "json_name = {}",
                quoted(field.json_name().as_bytes())
            ));
        }
        self.declare(
            field.field_descriptor_proto(),
            &field.kind(),
            is_map,
            options,
        );
    }

    fn extensions(&mut self, extensions: impl Iterator<Item = ExtensionDescriptor>) {
        let mut extensions = Vec::from_iter(extensions);
        extensions.sort_by_key(|it| (it.containing_message().full_name().to_owned(), it.number()));
        extensions.iter().for_each(|it| self.extension(it));
    }

    fn extension(&mut self, extension: &ExtensionDescriptor) {
        let header = format!("extend .{}", extension.containing_message().full_name());
        self.block(&header, |printer| {
            let options = options(&extension.options());
            printer.declare(
                extension.field_descriptor_proto(),
                &extension.kind(),
                false,
                options,
            );
        });
    }

    fn declare(
        &mut self,
        field: &FieldDescriptorProto,
        kind: &Kind,
        is_map: bool,
        mut options: Vec<String>,
    ) {
        self.has_group |= field.r#type() == Type::Group;
        let is_proto2 = self.syntax == Syntax::Proto2;
        let label = match field.label() {
            _ if is_map => "",
            Label::Repeated => "repeated ",
            Label::Required => "required ",
            _ if field.proto3_optional() || is_proto2 && field.oneof_index.is_none() => "optional ",
            Label::Optional => "",
        };
        options.extend(field.default_value.as_ref().map(|value| match kind {
            Kind::String => format!("default = {}", quoted(value.as_bytes())),
            // A descriptor has these with their escapes.
            Kind::Bytes => format!("default = \"{value}\""),
            _ => format!("default = {value}"),
        }));
        let (name, number) = (field.name(), field.number());
        let options = bracketed(&options);
        let kind = match kind {
            Kind::Message(message) if !is_map => format!(".{}", message.full_name()),
            kind => type_name(kind),
        };
        self.line(&format!("{label}{kind} {name} = {number}{options};"));
    }

    fn enumeration(&mut self, enumeration: &EnumDescriptor) {
        self.block(&format!("enum {}", enumeration.name()), |printer| {
            printer.option_lines(&enumeration.options());
            let mut names = Vec::from_iter(&enumeration.enum_descriptor_proto().value);
            match (printer.enum_order, &mut names[..]) {
                (EnumOrder::Meaningful, [_, others @ ..]) => others.sort_by_key(|it| it.number()),
                (_, all) => all.sort_by_key(|it| (it.number(), it.name())),
            }
            for value in names
                .iter()
                .filter_map(|it| enumeration.get_value_by_name(it.name()))
            {
                let options = bracketed(&options(&value.options()));
                printer.line(&format!("{} = {}{options};", value.name(), value.number()));
            }
            let widened = |it: RangeInclusive<i32>| i64::from(*it.start())..=i64::from(*it.end());
            printer.ranges("reserved", enumeration.reserved_ranges().map(widened));
            printer.reserved_names(enumeration.reserved_names());
        });
    }

    fn service(&mut self, service: &ServiceDescriptor) {
        self.block(&format!("service {}", service.name()), |printer| {
            printer.option_lines(&service.options());
            for method in service.methods() {
                let side = |is_stream: bool, message: MessageDescriptor| {
                    let stream = if is_stream { "stream " } else { "" };
                    format!("({stream}.{})", message.full_name())
                };
                let input = side(method.is_client_streaming(), method.input());
                let output = side(method.is_server_streaming(), method.output());
                let header = format!("rpc {} {input} returns {output}", method.name());
                printer.block(&header, |printer| printer.option_lines(&method.options()));
            }
        });
    }
}

pub(super) fn type_name(kind: &Kind) -> String {
    match kind {
        Kind::Message(entry) if entry.is_map_entry() => {
            let key = type_name(&entry.map_entry_key_field().kind());
            let value = entry.map_entry_value_field().kind();
            // Only a forged descriptor has a map of maps, or a map of itself.
            let is_nested = value
                .as_message()
                .is_some_and(MessageDescriptor::is_map_entry);
            let value = if is_nested {
                "map".to_owned()
            } else {
                type_name(&value)
            };
            format!("map<{key}, {value}>")
        }
        Kind::Message(message) => format!(".{}", message.full_name()),
        Kind::Enum(enumeration) => format!(".{}", enumeration.full_name()),
        scalar => format!("{scalar:?}"),
    }
}

pub(super) fn default_json_name(name: &str) -> String {
    let mut parts = name.split('_');
    let mut result = parts.next().unwrap_or_default().to_owned();
    for mut letters in parts.map(str::chars) {
        result.extend(letters.next().map(|it| it.to_ascii_uppercase()));
        result.extend(letters);
    }
    result
}

fn bracketed(options: &[String]) -> String {
    if options.is_empty() {
        String::new()
    } else {
        format!(" [{}]", options.join(", "))
    }
}

/// Each as `name = value`. A repeated option gives one for each of its values.
fn options(message: &DynamicMessage) -> Vec<String> {
    let standard = (message.fields()).map(|(it, value)| (it.name().to_owned(), it.kind(), value));
    let custom = (message.extensions())
        .map(|(it, value)| (format!("({})", it.full_name()), it.kind(), value));
    let mut all = Vec::new();
    for (name, kind, value) in standard.chain(custom) {
        let values = value.as_list().unwrap_or(std::slice::from_ref(value));
        all.extend(
            values
                .iter()
                .map(|it| format!("{name} = {}", constant(it, &kind))),
        );
    }
    all
}

fn constant(value: &Value, kind: &Kind) -> String {
    match value {
        Value::String(text) => quoted(text.as_bytes()),
        Value::Bytes(bytes) => quoted(bytes),
        Value::Message(message) => format!("{{ {} }}", text_format(message)),
        Value::EnumNumber(number) => (kind.as_enum().and_then(|it| it.get_value(*number)))
            .map_or_else(|| number.to_string(), |it| it.name().to_owned()),
        Value::F32(number) => format!("{number:?}").to_lowercase(),
        Value::F64(number) => format!("{number:?}").to_lowercase(),
        other => other.to_string(),
    }
}

/// The library's own prints the entries of a map in a random order.
fn text_format(message: &DynamicMessage) -> String {
    let mut members = Vec::new();
    let standard = (message.fields()).map(|(it, value)| (it.name().to_owned(), it.kind(), value));
    let custom = (message.extensions())
        .map(|(it, value)| (format!("[{}]", it.full_name()), it.kind(), value));
    for (name, kind, value) in standard.chain(custom) {
        if let (Some(entries), Some(entry)) = (value.as_map(), kind.as_message()) {
            let kind = entry.map_entry_value_field().kind();
            let mut entries = Vec::from_iter(entries.iter().map(|(key, value)| {
                let key = constant(&key.clone().into(), &kind);
                format!(
                    "{name}: {{ key: {key}, value: {} }}",
                    constant(value, &kind)
                )
            }));
            entries.sort();
            members.extend(entries);
        } else {
            let values = value.as_list().unwrap_or(std::slice::from_ref(value));
            members.extend(
                values
                    .iter()
                    .map(|it| format!("{name}: {}", constant(it, &kind))),
            );
        }
    }
    members.join(", ")
}

fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", bytes.escape_ascii())
}
