//! Parsers of values that several commands take.

use anyhow::Result;

pub(crate) fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE"),
    }
}

/// Certificate subjects and token subjects can contain a colon, so only `User:` counts as a type.
pub(crate) fn parse_principal(text: &str) -> Result<String, &'static str> {
    match text.split_once(':') {
        _ if text.is_empty() || text == "User:" => Err("the name is empty"),
        Some(("User", _)) => Ok(text.to_owned()),
        Some((kind, _)) if kind.eq_ignore_ascii_case("user") => Err("write the type as `User:`"),
        Some((kind, _)) if kind.eq_ignore_ascii_case("group") => Err("only users are principals"),
        _ => Ok(format!("User:{text}")),
    }
}

/// A tab is hard to type in a shell, so `\t` stands for one, as in kcat.
pub(crate) fn parse_separator(text: &str) -> Result<String, &'static str> {
    match text.is_empty() {
        true => Err("the separator is empty"),
        false => Ok(text.replace("\\t", "\t")),
    }
}
