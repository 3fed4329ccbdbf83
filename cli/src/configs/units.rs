//! Converts values such as `7d` and `10MiB` into the plain numbers that brokers accept.

use crate::values::parse_pair;
use config_tables::config_key::ConfigType;
use config_tables::group_config::group_key;
use config_tables::topic_config::{broker_key, topic_key};
use process_support::parse::{self, BYTES, MILLISECONDS};

/// Parses `KEY=VALUE`, and converts the value.
pub(crate) fn parse_config(text: &str) -> Result<(String, String), String> {
    let (key, value) = parse_pair(text)?;
    let value = convert(&key, &value)?;
    Ok((key, value))
}

/// Leaves the value to the broker, unless it has a unit and the key is a known time or size.
pub(super) fn convert(name: &str, value: &str) -> Result<String, String> {
    let key = topic_key(name)
        .or_else(|| broker_key(name))
        .or_else(|| group_key(name));
    let is_number = key.is_some_and(|it| {
        matches!(
            it.kind,
            ConfigType::Int | ConfigType::Long | ConfigType::Double
        )
    });
    let is_size = [
        ".bytes",
        ".bytes.per.second",
        ".buffer.size",
        ".throttled.rate",
    ]
    .iter()
    .any(|it| name.ends_with(it));
    let number = if !is_number || !has_unit(value) {
        return Ok(value.to_owned());
    } else if name.ends_with(".ms") {
        parse::duration(MILLISECONDS, 0..=i64::MAX)(value)?
    } else if is_size {
        parse::size(BYTES, 0..=i64::MAX)(value)?
    } else {
        return Ok(value.to_owned());
    };
    Ok(number.to_string())
}

fn has_unit(value: &str) -> bool {
    let value = value.trim();
    value.starts_with(|it: char| it.is_ascii_digit()) && value.ends_with(char::is_alphabetic)
}
