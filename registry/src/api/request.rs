//! Takes an HTTP request apart.

use crate::changes::Registration;
use crate::error::{Code, Outcome, require};
use crate::record::{Config, Mode, unsupported_setting};
use crate::schema::Definition;
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::iter::{Skip, Take};

const SUBJECT_BYTES_MAX: usize = 512;

pub(super) fn segments(path: &str) -> Outcome<Vec<String>> {
    let decoded = path.split('/').filter(|it| !it.is_empty()).map(|segment| {
        let text = percent_decode_str(segment).decode_utf8();
        Ok(text
            .map_err(|_| Code::BadRequest.error("The path is not UTF-8."))?
            .into_owned())
    });
    decoded.collect()
}

/// Without the prefix of the default context.
pub(super) fn subject(text: &str) -> Outcome<&str> {
    let name = text.strip_prefix(":.:").unwrap_or(text);
    require!(
        !name.starts_with(":."),
        InvalidSubject,
        "Contexts are not supported."
    );
    require!(
        (1..=SUBJECT_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control),
        InvalidSubject,
        "A subject must have 1 to {SUBJECT_BYTES_MAX} bytes, and no control characters."
    );
    Ok(name)
}

/// `None` is the latest.
pub(super) fn version(text: &str) -> Outcome<Option<i32>> {
    match text.parse() {
        Ok(number @ 1..) => Ok(Some(number)),
        Ok(-1) => Ok(None),
        _ if text.eq_ignore_ascii_case("latest") => Ok(None),
        _ => Err(Code::InvalidVersion.error(format!(
            "The specified version '{text}' is not a valid version id. Allowed values are between [1, 2^31-1] and the string \"latest\"."
        ))),
    }
}

pub(super) struct Query(Vec<(String, String)>);

impl Query {
    pub(super) fn parse(text: Option<&str>) -> Query {
        let pairs = form_urlencoded::parse(text.unwrap_or_default().as_bytes());
        Query(pairs.into_owned().collect())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|it| it.0 == name && !it.1.is_empty());
        found.map(|it| it.1.as_str())
    }

    pub(super) fn has(&self, flag: &str) -> bool {
        self.get(flag)
            .is_some_and(|it| it.eq_ignore_ascii_case("true"))
    }

    /// Whether a listing has an item that is soft deleted, or one that is not.
    pub(super) fn shows(&self, is_deleted: bool) -> bool {
        if self.has("deletedOnly") {
            is_deleted
        } else {
            !is_deleted || self.has("deleted")
        }
    }

    pub(super) fn subject_prefix(&self) -> &str {
        let prefix = self.get("subjectPrefix").unwrap_or_default();
        prefix.trim_start_matches(":*:").trim_start_matches(":.:")
    }

    pub(super) fn page<T: Into<Value>>(&self, items: impl IntoIterator<Item = T>) -> Value {
        self.select(items.into_iter()).collect()
    }

    /// A negative limit is none.
    pub(super) fn select<I: Iterator>(&self, items: I) -> Take<Skip<I>> {
        let number = |name| self.get(name)?.parse::<usize>().ok();
        let items = items.skip(number("offset").unwrap_or(0));
        items.take(number("limit").unwrap_or(usize::MAX))
    }

    /// Each context has ids of its own, so the default one must not answer for another.
    pub(super) fn check_context(&self) -> Outcome<()> {
        let names = ["subject", "subjectPrefix"].map(|it| self.get(it).unwrap_or_default());
        require!(
            names
                .iter()
                .all(|it| !it.starts_with(":.") || it.starts_with(":.:")),
            InvalidSubject,
            "Contexts are not supported."
        );
        Ok(())
    }
}

fn members(body: &[u8]) -> Outcome<Map<String, Value>> {
    let invalid = |error| Code::BadRequest.error(format!("The body is not a JSON object: {error}"));
    let members = serde_json::from_slice(body).map_err(invalid)?;
    match unsupported_setting(&members) {
        Some(name) => Err(Code::InvalidRules.error(format!("`{name}` is not supported."))),
        None => Ok(members),
    }
}

pub(super) fn registration(body: &[u8]) -> Outcome<Registration> {
    let members = members(body)?;
    // Clients send 0 or -1 for none.
    let positive = |name: &str| match members.get(name).and_then(Value::as_i64) {
        Some(number @ 1..) => (i32::try_from(number).map(Some))
            .map_err(|_| Code::BadRequest.error(format!("`{name}` is too large."))),
        _ => Ok(None),
    };
    let id = positive("id")?;
    let version = positive("version")?;
    let definition = Definition::deserialize(Value::Object(members));
    let invalid = |error| Code::InvalidSchema.error(format!("Invalid schema: {error}"));
    Ok(Registration {
        normalizes: false,
        definition: definition.map_err(invalid)?,
        id,
        version,
    })
}

fn choice<T: DeserializeOwned>(value: Option<&Value>) -> Option<T> {
    serde_json::from_value(value?.as_str()?.to_uppercase().into()).ok()
}

pub(super) fn config(body: &[u8]) -> Outcome<Config> {
    let members = members(body)?;
    let text = members.get("compatibility").filter(|it| !it.is_null());
    let config = Config {
        level: choice(text),
        normalize: members.get("normalize").and_then(Value::as_bool),
        unsupported: None,
    };
    require!(
        config.level.is_some() || text.is_none() && config.normalize.is_some(),
        InvalidCompatibility,
        "Invalid compatibility level. Valid values are none, backward, forward, full, backward_transitive, forward_transitive, and full_transitive."
    );
    Ok(config)
}

pub(super) fn mode(body: &[u8]) -> Outcome<Mode> {
    let text = "Invalid mode. Valid values are READWRITE, READONLY, READONLY_OVERRIDE and IMPORT.";
    choice(members(body)?.get("mode")).ok_or_else(|| Code::InvalidMode.error(text))
}
