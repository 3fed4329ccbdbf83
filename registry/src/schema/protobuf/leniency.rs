//! Rewrites what protoc accepts and the library refuses.

use super::nesting;
use super::printer::default_json_name;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};
use prost_reflect::{DynamicMessage, Kind, ReflectMessage, Value};
use std::collections::{HashMap, HashSet};

const SYNTAX_FIELD: u32 = 12;
/// The syntax of a file for which [`needs_proto2`] holds. The parser gives real proto2 files none.
pub(super) const FORMER_PROTO3: &str = "proto2";

/// The library refuses a proto3 message with fields that differ only in case or `_`. Such a file
/// is compiled as proto2, which has the same encoding.
pub(super) fn needs_proto2(file: &FileDescriptorProto) -> bool {
    fn has_similar_names(message: &DescriptorProto) -> bool {
        let mut names = HashSet::new();
        let mut fields = message.field.iter();
        fields.any(|it| !names.insert(it.name().replace('_', "").to_ascii_lowercase()))
            || message.nested_type.iter().any(has_similar_names)
    }
    file.syntax() == "proto3" && file.message_type.iter().any(has_similar_names)
}

/// In proto3, a plain field that is absent has its default.
pub(super) fn set_implied_defaults(message: &mut DynamicMessage) {
    fn visit(value: &mut Value) {
        match value {
            Value::Message(message) => set_implied_defaults(message),
            Value::List(items) => items.iter_mut().for_each(visit),
            Value::Map(entries) => entries.values_mut().for_each(visit),
            _ => {}
        }
    }
    message.fields_mut().for_each(|it| visit(it.1));
    let descriptor = message.descriptor();
    if descriptor.parent_file_descriptor_proto().syntax() == FORMER_PROTO3 {
        for field in descriptor.fields() {
            if field.containing_oneof().is_none() && !matches!(field.kind(), Kind::Message(_)) {
                // It sets the default if there is no value.
                message.get_field_mut(&field);
            }
        }
    }
}

/// Of two values of a field, the last counts.
pub(super) fn set_syntax(descriptor: &mut Vec<u8>, syntax: &str) {
    prost_reflect::prost::encoding::string::encode(SYNTAX_FIELD, &syntax.to_owned(), descriptor);
}

/// Gives fields that would share a JSON name their own names instead. Returns whether any did.
pub(super) fn separate_json_names(messages: &mut [DescriptorProto]) -> bool {
    let mut is_changed = false;
    for message in messages {
        let mut counts = HashMap::<String, usize>::new();
        for field in &message.field {
            *counts.entry(default_json_name(field.name())).or_default() += 1;
        }
        for field in &mut message.field {
            if field.json_name.is_none() && counts[&default_json_name(field.name())] > 1 {
                field.json_name.clone_from(&field.name);
                is_changed = true;
            }
        }
        is_changed |= separate_json_names(&mut message.nested_type);
    }
    is_changed
}

/// The library follows only one public import in a row, so an imported file gets all of them.
/// `open` finds a file as it is written. Returns whether there were any to add.
pub(super) fn add_indirect_imports(
    file: &mut FileDescriptorProto,
    open: impl Fn(&str) -> Option<FileDescriptorProto>,
) -> bool {
    let count = file.public_dependency.len();
    let mut position = 0;
    while let Some(&index) = file.public_dependency.get(position) {
        position += 1;
        let Some(imported) = open(&file.dependency[index as usize]) else {
            continue;
        };
        for index in imported.public_dependency {
            let name = &imported.dependency[index as usize];
            if !file.dependency.contains(name) {
                file.dependency.push(name.clone());
            }
            let own = file.dependency.iter().position(|it| it == name);
            let own = own.expect("it was added") as i32;
            if !file.public_dependency.contains(&own) {
                file.public_dependency.push(own);
            }
        }
    }
    file.public_dependency.len() > count
}

/// The library takes options after `extensions 5 to 5`, but not after `extensions 5`.
pub(super) fn with_whole_ranges(text: &str) -> String {
    let parts = text.split_inclusive("extensions ").enumerate();
    let parts = parts.map(|(index, part)| match part.split_once('[') {
        Some((number, rest)) if index > 0 && number.trim().parse::<u32>().is_ok() => {
            format!("{number} to {} [{rest}", number.trim())
        }
        _ => part.to_owned(),
    });
    parts.collect()
}

/// In an option's value, the library takes only an extension's full name, as in `[a.b.name]: 1`.
pub(super) fn with_full_extension_names(text: &str, file: &FileDescriptorProto) -> String {
    let package = file.package();
    let mut names =
        Vec::from_iter((file.extension.iter()).map(|it| format!("{package}.{}", it.name())));
    let mut waiting = Vec::from_iter(file.message_type.iter().map(|it| (package.to_owned(), it)));
    while let Some((outer, message)) = waiting.pop() {
        let scope = format!("{outer}.{}", message.name());
        names.extend((message.extension.iter()).map(|it| format!("{scope}.{}", it.name())));
        waiting.extend(message.nested_type.iter().map(|it| (scope.clone(), it)));
    }
    let qualified = |part: &str| {
        let (name, rest) = part.split_once(']')?;
        rest.trim_start().strip_prefix([':', '{', '<'])?;
        let suffix = format!(".{}", name.trim());
        let mut matching = names.iter().filter(|it| it.ends_with(&suffix));
        let only = matching.next().filter(|_| matching.next().is_none())?;
        Some(format!("{}]{rest}", only.trim_start_matches('.')))
    };
    let brackets = nesting::code(text).filter(|it| it.1 == b'[');
    let mut result = String::new();
    let mut start = 0;
    for end in brackets.map(|it| it.0 + 1).chain([text.len()]) {
        let part = &text[start..end];
        let changed = qualified(part).filter(|_| start > 0);
        result += changed.as_deref().unwrap_or(part);
        start = end;
    }
    result
}
