//! Limits how deeply a Protobuf source nests. The parser limits that for messages, but recurses
//! without a limit along an option's name and value.

use crate::schema::NESTING_MAX;
use anyhow::{Result, ensure};
use prost_reflect::{DynamicMessage, Value};

pub(super) fn check(text: &str) -> Result<()> {
    let mut brackets = 0_usize;
    let mut dots = 0;
    for (_, byte) in code(text) {
        match byte {
            b'{' | b'<' | b'[' => brackets += 1,
            b'}' | b'>' | b']' => brackets = brackets.saturating_sub(1),
            b'.' => dots += 1,
            _ => {}
        }
        if b";=,:{}".contains(&byte) {
            dots = 0;
        }
        ensure!(
            brackets.max(dots) <= NESTING_MAX,
            "it is nested more than {NESTING_MAX} levels deep"
        );
    }
    Ok(())
}

/// The bytes outside strings and comments, with their positions.
pub(super) fn code(text: &str) -> impl Iterator<Item = (usize, u8)> {
    let mut rest = text.as_bytes();
    std::iter::from_fn(move || {
        let position = text.len() - rest.len();
        let byte = *rest.split_off_first()?;
        match byte {
            b'"' | b'\'' => rest = after_string(rest, byte),
            b'/' if rest.starts_with(b"/") => rest = after_text(rest, b"\n"),
            b'/' if rest.starts_with(b"*") => rest = after_text(&rest[1..], b"*/"),
            // An option's value may have such comments.
            b'#' => rest = after_text(rest, b"\n"),
            _ => {}
        }
        Some((position, byte))
    })
}

/// For a descriptor, whose uninterpreted options would go through the parser. Compilers leave none.
pub(super) fn check_descriptor(message: &DynamicMessage) -> Result<()> {
    for (field, value) in message.fields() {
        ensure!(
            field.name() != "uninterpreted_option",
            "the descriptor has an uninterpreted option"
        );
        let values = value.as_list().unwrap_or(std::slice::from_ref(value));
        (values.iter().filter_map(Value::as_message)).try_for_each(check_descriptor)?;
    }
    Ok(())
}

fn after_text<'a>(bytes: &'a [u8], end: &[u8]) -> &'a [u8] {
    let position = bytes.windows(end.len()).position(|it| it == end);
    position.map_or(&[], |it| &bytes[it + end.len()..])
}

fn after_string(mut bytes: &[u8], quote: u8) -> &[u8] {
    loop {
        match bytes {
            [b'\\', _, rest @ ..] => bytes = rest,
            [byte, rest @ ..] if *byte != quote && *byte != b'\n' => bytes = rest,
            _ => return bytes.get(1..).unwrap_or_default(),
        }
    }
}
