//! Gives every nested message the same index in a schema's text and in its descriptor.
//!
//! A record names its message by indexes. Java counts the `message` declarations of the text, and
//! other clients count in the descriptor, where each `map<>` adds a message for its entries. So
//! those come last in a descriptor that is made from text, and the printer writes out an entry
//! that precedes a declared message.

use prost_reflect::prost_types::DescriptorProto;

/// For a file that is parsed but not compiled, in which a declared entry's option is still
/// uninterpreted. Returns whether anything has moved.
pub(super) fn move_last(messages: &mut [DescriptorProto]) -> bool {
    let is_entry = |it: &DescriptorProto| it.options.as_ref().is_some_and(|it| it.map_entry());
    let mut has_moved = !messages.is_sorted_by_key(is_entry);
    messages.sort_by_key(is_entry);
    for message in messages {
        has_moved |= move_last(&mut message.nested_type);
    }
    has_moved
}

/// Converts a text that version 0.5.0 has printed from a client's descriptor. It has a `map<>` in
/// the place of each entry, which the records of that client count. `None` for any other text.
pub(in crate::schema) fn write_out_printed(text: &str) -> Option<String> {
    let label = match text.lines().next()? {
        "syntax = \"proto3\";" => "",
        "syntax = \"proto2\";" => "optional ",
        _ => return None,
    };
    if !text.contains("  map<") || !has_printed_layout(text) {
        return None;
    }
    let mut lines = Vec::new();
    // The indentations of the blocks that have a message below the current line.
    let mut with_later_message: Vec<usize> = Vec::new();
    let mut has_changed = false;
    for line in text.lines().rev() {
        let statement = line.trim_start();
        let indentation = line.len() - statement.len();
        with_later_message.retain(|it| *it <= indentation);
        let precedes_message = with_later_message.last() == Some(&indentation);
        if statement.starts_with("message ") && !precedes_message {
            with_later_message.push(indentation);
        }
        match statement.strip_prefix("map<").filter(|_| precedes_message) {
            Some(map) => {
                lines.push(written_out(&line[..indentation], label, map)?);
                has_changed = true;
            }
            None => lines.push(format!("{line}\n")),
        }
    }
    has_changed.then(|| lines.into_iter().rev().collect())
}

/// One statement in each line, two spaces for each level, and neither comments nor alignment.
fn has_printed_layout(text: &str) -> bool {
    let mut depth = 0_usize;
    let is_printed = |line: &str| {
        let statement = line.trim_start_matches(' ');
        depth = depth.saturating_sub(usize::from(statement == "}"));
        let is_indented = line.len() - statement.len() == 2 * depth;
        depth += usize::from(statement.ends_with(" {"));
        let code = statement.split('"').next().unwrap_or_default();
        // An option's value may be an empty message.
        let is_plain = !code.replace("{  }", "").contains("  ") && !code.contains(['/', '\t']);
        is_indented && is_plain && (statement == "}" || statement.ends_with([';', '{']))
    };
    text.ends_with('\n') && text.split_terminator('\n').all(is_printed)
}

/// `map` is `KEY, VALUE> NAME = NUMBER;`, possibly with options.
fn written_out(indentation: &str, label: &str, map: &str) -> Option<String> {
    let (key, rest) = map.split_once(", ")?;
    let (value, field) = rest.split_once("> ")?;
    let name = super::printer::default_json_name(&format!("_{}", field.split_once(" = ")?.0));
    let lines = [
        format!("message {name}Entry {{"),
        "  option map_entry = true;".to_owned(),
        format!("  {label}{key} key = 1;"),
        format!("  {label}{value} value = 2;"),
        "}".to_owned(),
        format!("repeated {name}Entry {field}"),
    ];
    Some(lines.map(|it| format!("{indentation}{it}\n")).concat())
}
