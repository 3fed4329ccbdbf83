//! Whether one Protobuf file can read the messages of another. The rules have Confluent's names.

use crate::schema::{PROBLEMS_MAX, problem};
use prost_reflect::{Cardinality, FieldDescriptor, FileDescriptor, Kind, MessageDescriptor};
use std::collections::HashSet;

#[derive(Default)]
struct Checker {
    /// Pairs of the reader's and the writer's message.
    waiting: Vec<(MessageDescriptor, MessageDescriptor)>,
    problems: Vec<String>,
}

pub(super) fn problems(reader: &FileDescriptor, writer: &FileDescriptor) -> Vec<String> {
    if reader.package_name() != writer.package_name() {
        return vec![problem(
            "the package",
            "PACKAGE_CHANGED",
            "its name differs",
        )];
    }
    let mut checker = Checker::default();
    let written = writer.parent_pool().all_messages();
    for old in written.filter(|it| it.parent_file() == *writer && !it.is_map_entry()) {
        match reader.parent_pool().get_message_by_name(old.full_name()) {
            Some(new) => checker.waiting.push((new, old)),
            None => {
                let place = format!("message {}", old.full_name());
                (checker.problems).push(problem(&place, "MESSAGE_REMOVED", "the reader lacks it"));
            }
        }
    }
    let mut checked = HashSet::new();
    while checker.problems.len() < PROBLEMS_MAX
        && let Some((new, old)) = checker.waiting.pop()
    {
        if checked.insert((new.full_name().to_owned(), old.full_name().to_owned())) {
            checker.check_message(&new, &old);
        }
    }
    checker.problems
}

impl Checker {
    fn refuse(&mut self, field: &FieldDescriptor, rule: &str, text: &str) {
        let place = format!("field {} = {}", field.full_name(), field.number());
        self.problems.push(problem(&place, rule, text));
    }

    fn check_message(&mut self, reader: &MessageDescriptor, writer: &MessageDescriptor) {
        let are_rows = are_rows_of_converter(reader, writer);
        for old in writer.fields() {
            match reader.get_field(old.number()) {
                Some(new) => self.check_field(&new, &old),
                None if is_required(&old) => {
                    self.refuse(&old, "REQUIRED_FIELD_REMOVED", "the reader lacks it");
                }
                None => {}
            }
            // Reserving the old number shows that its data is given up on purpose.
            let is_reserved = |message: &MessageDescriptor, field: &FieldDescriptor| {
                (message.reserved_ranges()).any(|it| it.contains(&field.number()))
            };
            // So does a name such as `deprecated_code` in its place.
            let is_retired = |message: &MessageDescriptor, field: &FieldDescriptor| {
                let successor = message.get_field(field.number());
                successor.is_some_and(|it| it.name().contains("deprecated"))
            };
            if let Some(new) = reader.get_field_by_name(old.name())
                && new.number() != old.number()
                && !is_reserved(reader, &old)
                && !is_reserved(writer, &new)
                && !is_retired(reader, &old)
                && !is_retired(writer, &new)
                && !are_rows
            {
                let text = "the reader has it under another number; reserve the old one, or set the level NONE";
                self.refuse(&old, "FIELD_NUMBER_CHANGED", text);
            }
        }
        for new in reader.fields().filter(is_required) {
            if !writer
                .get_field(new.number())
                .is_some_and(|it| is_required(&it))
            {
                self.refuse(&new, "REQUIRED_FIELD_ADDED", "the writer may leave it out");
            }
        }
        for oneof in writer.oneofs().filter(|it| !it.is_synthetic()) {
            let is_kept = |it: &FieldDescriptor| reader.get_field(it.number()).is_some();
            let survives = reader.oneofs().any(|it| it.name() == oneof.name());
            if survives && let Some(old) = oneof.fields().find(|it| !is_kept(it)) {
                let text = "the reader's oneof lacks it, and would seem empty";
                self.refuse(&old, "ONEOF_FIELD_REMOVED", text);
            }
        }
        for oneof in reader.oneofs() {
            let mut written = oneof
                .fields()
                .filter_map(|it| writer.get_field(it.number()));
            let first = written.next().and_then(|it| it.containing_oneof());
            if let Some(old) = written.find(|it| first.is_none() || it.containing_oneof() != first)
            {
                let text =
                    "the writer may set it together with another field of the reader's oneof";
                self.refuse(&old, "MULTIPLE_FIELDS_MOVED_TO_ONEOF", text);
            }
        }
    }

    fn check_field(&mut self, new: &FieldDescriptor, old: &FieldDescriptor) {
        let text = format!("{} cannot be read as {}", describe(old), describe(new));
        match (new.kind(), old.kind()) {
            _ if new.is_map() != old.is_map() => self.refuse(new, "FIELD_KIND_CHANGED", &text),
            (Kind::Message(reader), Kind::Message(writer)) => {
                if new.is_map() || reader.full_name() == writer.full_name() {
                    self.waiting.push((reader, writer));
                } else {
                    self.refuse(new, "FIELD_NAMED_TYPE_CHANGED", &text);
                }
            }
            (Kind::Message(_), _) | (_, Kind::Message(_)) => {
                self.refuse(new, "FIELD_KIND_CHANGED", &text);
            }
            (reader, writer) if encoding(&reader) != encoding(&writer) => {
                self.refuse(new, "FIELD_SCALAR_KIND_CHANGED", &text);
            }
            (Kind::String | Kind::Bytes, _) => {}
            // A packed list has another wire type than its numbers.
            _ if old.is_list() && !new.is_list() => {
                self.refuse(new, "FIELD_NUMERIC_LABEL_CHANGED", &text);
            }
            _ => {}
        }
    }
}

/// Connect's converter numbers a row's columns by position, and reads with the writer's schema.
/// These are the names that it and Debezium give to rows.
fn are_rows_of_converter(reader: &MessageDescriptor, writer: &MessageDescriptor) -> bool {
    let name = reader.name();
    let is_by_position =
        |it: &MessageDescriptor| it.fields().zip(1..).all(|it| it.0.number() == it.1);
    let shared = writer
        .fields()
        .filter_map(|it| reader.get_field_by_name(it.name()));
    (matches!(name, "Key" | "Value") || name.starts_with("ConnectDefault"))
        && is_by_position(reader)
        && is_by_position(writer)
        && shared.is_sorted_by_key(|it| it.number())
}

pub(super) fn is_required(field: &FieldDescriptor) -> bool {
    field.cardinality() == Cardinality::Required
}

fn describe(field: &FieldDescriptor) -> String {
    if field.is_map() {
        return "a map".to_owned();
    }
    let label = if field.is_list() { "repeated " } else { "" };
    format!(
        "{label}{}",
        super::printer::type_name(&field.kind()).trim_start_matches('.')
    )
}

/// Types with the same encoding can replace one another.
fn encoding(kind: &Kind) -> &'static str {
    match kind {
        Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 | Kind::Bool | Kind::Enum(_) => {
            "varint"
        }
        Kind::Sint32 | Kind::Sint64 => "zigzag",
        Kind::Fixed32 | Kind::Sfixed32 => "fixed32",
        Kind::Fixed64 | Kind::Sfixed64 => "fixed64",
        Kind::Float => "float",
        Kind::Double => "double",
        Kind::String | Kind::Bytes => "bytes",
        Kind::Message(_) => "message",
    }
}
