//! Parses the names under which Kafka and its container images give a setting to one listener.

use super::sasl::Mechanism;

/// Followed by the listener's name and the key, as in `MILLRACE_LISTENER_NAME_EXTERNAL_SSL_CLIENT_AUTH`.
pub const VARIABLE_PREFIX: &str = "MILLRACE_LISTENER_NAME_";

/// The flag that a listener's key stands for. Kafka puts the mechanism before SASL keys, as in `oauthbearer.sasl.oauthbearer.*`.
pub fn flag_name(key: &str) -> String {
    let key = normalize(key);
    let mut mechanisms = Mechanism::ALL.into_iter();
    let rest = mechanisms.find_map(|it| strip_words(&key, it.name()));
    rest.unwrap_or(&key).to_owned()
}

/// The key that a variable sets, if it is for this listener.
pub fn variable_key(variable: &str, listener: &str) -> Option<String> {
    let rest = normalize(variable.strip_prefix(VARIABLE_PREFIX)?);
    strip_words(&rest, listener).map(str::to_owned)
}

fn strip_words<'a>(normalized: &'a str, prefix: &str) -> Option<&'a str> {
    normalized
        .strip_prefix(&normalize(prefix))?
        .strip_prefix('-')
}

/// Lower-case words with one dash between them. Kafka's images write `_` as `__` and `-` as `___`.
fn normalize(name: &str) -> String {
    let words = name.split(['.', '_', '-']).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join("-").to_lowercase()
}
