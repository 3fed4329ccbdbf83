//! Converts values such as `7d` and `10MiB` into the plain numbers that brokers accept.

use crate::values::parse_pair;
use anyhow::Result;
use config_tables::config_key::ConfigType;
use config_tables::group_config::group_key;
use config_tables::topic_config::{broker_key, topic_key};
use process_support::parse::{self, BYTES, MILLISECONDS};

/// A plain number below this was probably meant as hours or days.
const RETENTION_MS_USUAL_MIN: i64 = 60_000;

/// A config and the value that brokers accept.
#[derive(Clone)]
pub(crate) struct Setting {
    pub(crate) key: String,
    pub(crate) value: String,
    has_unit: bool,
}

impl Setting {
    pub(crate) fn new(key: &str, value: &str) -> Result<Setting, String> {
        Ok(Setting {
            key: key.to_owned(),
            value: convert(key, value)?,
            has_unit: has_unit(value),
        })
    }

    /// Whether it is a retention under a minute without a unit.
    pub(super) fn is_doubtful_retention(&self) -> bool {
        let is_short = |ms: i64| (0..RETENTION_MS_USUAL_MIN).contains(&ms);
        matches!(self.key.as_str(), "retention.ms" | "log.retention.ms")
            && !self.has_unit
            && self.value.trim().parse().is_ok_and(is_short)
    }
}

/// Parses `KEY=VALUE`, and converts the value.
pub(crate) fn parse_config(text: &str) -> Result<Setting, String> {
    let (key, value) = parse_pair(text)?;
    Setting::new(&key, &value)
}

/// Leaves the value to the broker, unless it has a unit and the key is a known time or size.
fn convert(name: &str, value: &str) -> Result<String, String> {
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

/// A key and its new value. Without a value, the key gets its default.
pub(super) type Change<'a> = (&'a str, Option<&'a str>);
