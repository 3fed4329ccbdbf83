//! Parses a client's properties file, and the JAAS entry inside it. Errors name a line or a key and never quote a value.

use anyhow::{Context, Result, bail, ensure};
use process_support::parse;
use std::cell::RefCell;
use std::collections::{HashMap, HashSet};

/// Only librdkafka has these keys, and its files have no escapes: a backslash is part of the value.
const VERBATIM_KEYS: [&str; 2] = ["sasl.username", "sasl.password"];

/// It has no `Debug`, because values can be secrets.
#[derive(Default)]
pub(crate) struct Properties {
    pub(crate) values: HashMap<String, String>,
    /// The keys that a later line has given another value.
    pub(crate) replaced: Vec<String>,
    /// The keys whose values were looked up.
    read: RefCell<HashSet<String>>,
}

impl Properties {
    fn new(values: HashMap<String, String>) -> Self {
        Properties {
            values,
            replaced: Vec::new(),
            read: RefCell::default(),
        }
    }

    /// Accepts the syntax of `java.util.Properties`. The last value of a key counts.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self> {
        // A lone CR ends a line too, and a file that was concatenated may have a byte order mark on any line.
        let text = parse::text(bytes)?
            .replace("\r\n", "\n")
            .replace('\r', "\n")
            .replace('\u{feff}', "");
        ensure!(
            !text.contains('\0'),
            "it contains NUL bytes: save it as UTF-8"
        );
        let mut properties = HashMap::new();
        let mut replaced = Vec::new();
        let mut lines = text.lines().map(str::trim_start).zip(1..);
        while let Some((line, number)) = lines.next() {
            if line.is_empty() || line.starts_with(['#', '!']) {
                continue;
            }
            let end = line.find(|it: char| it == '=' || it == ':' || it.is_whitespace());
            let end = end.unwrap_or(line.len());
            let (key, rest) = (&line[..end], line[end..].trim_start());
            let mut value = rest.strip_prefix(['=', ':']).unwrap_or(rest).to_owned();
            if !VERBATIM_KEYS.contains(&key) {
                while (value.len() - value.trim_end_matches('\\').len()) % 2 == 1 {
                    value.pop();
                    value.push_str(lines.next().map_or("", |(line, _)| line));
                }
                value = unescape(&value)
                    .with_context(|| format!("line {number} has an invalid \\u escape"))?;
            }
            let earlier = properties.insert(key.to_owned(), value.trim().to_owned());
            replaced.extend(
                earlier
                    .filter(|it| it != value.trim())
                    .map(|_| key.to_owned()),
            );
        }
        Ok(Properties {
            replaced,
            ..Properties::new(properties)
        })
    }

    /// Whether a key differs from `expected` by at most its case and two characters.
    pub(crate) fn has_key_like(&self, expected: &str) -> bool {
        let mut keys = self.values.keys();
        keys.any(|key| strsim::levenshtein(&key.to_lowercase(), expected) <= 2)
    }

    /// The value, even if it is empty.
    pub(crate) fn raw(&self, key: &str) -> Option<&str> {
        let value = self.values.get(key)?;
        self.read.borrow_mut().insert(key.to_owned());
        Some(value)
    }

    pub(crate) fn was_read(&self, key: &str) -> bool {
        self.read.borrow().contains(key)
    }

    pub(crate) fn set(&mut self, key: &str, value: &str) {
        self.values.insert(key.to_owned(), value.to_owned());
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<String> {
        self.values.remove(key)
    }

    /// The value, unless it is empty.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.raw(key).filter(|value| !value.is_empty())
    }
}

fn unescape(text: &str) -> Option<String> {
    // A `\u` escape can be half of a surrogate pair.
    let mut units: Vec<u16> = Vec::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let character = match character {
            '\\' => match characters.next()? {
                'u' => {
                    let digits: String = characters.by_ref().take(4).collect();
                    let unit = u16::from_str_radix(&digits, 16).ok();
                    units.push(unit.filter(|_| digits.len() == 4)?);
                    continue;
                }
                other => escaped(other),
            },
            other => other,
        };
        units.extend_from_slice(character.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).ok()
}

fn escaped(character: char) -> char {
    match character {
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'f' => '\x0c',
        other => other,
    }
}

/// The options of a JAAS entry: `LoginModule required name="value" ...;`.
pub(crate) fn jaas_options(entry: &str) -> Result<Properties> {
    let mut rest = entry;
    let (module, flag) = (jaas_word(&mut rest)?, jaas_word(&mut rest)?);
    let flags = ["required", "requisite", "sufficient", "optional"];
    ensure!(
        !module.is_empty() && flags.contains(&flag.to_lowercase().as_str()),
        "expected a login module and `required`"
    );
    let mut options = HashMap::new();
    while !matches!(rest.trim(), "" | ";") {
        let name = jaas_word(&mut rest)?;
        let value = rest.trim_start().strip_prefix('=');
        rest = value.context("expected options of the form name=\"value\", then `;`")?;
        options.insert(name, jaas_word(&mut rest)?);
    }
    Ok(Properties::new(options))
}

/// Takes a word or a quoted string from the start of `rest`.
fn jaas_word(rest: &mut &str) -> Result<String> {
    let text = rest.trim_start();
    let mut characters = text.chars();
    let Some(quote @ ('"' | '\'')) = characters.next() else {
        let end = text.find(|it: char| it.is_whitespace() || it == '=' || it == ';');
        let (word, after) = text.split_at(end.unwrap_or(text.len()));
        *rest = after;
        return Ok(word.to_owned());
    };
    let mut word = String::new();
    while let Some(character) = characters.next() {
        match character {
            '\\' => word.extend(characters.next().map(escaped)),
            _ if character == quote => {
                *rest = characters.as_str();
                return Ok(word);
            }
            _ => word.push(character),
        }
    }
    bail!("a quote is not closed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn java_syntax_is_understood() {
        let text = "\u{feff}# a\r\n! b\\\n a = 1 \r\nb:x\\\n   y\\\\\nc \\u00e9\\ud83d\\ude00\\n.\nd=\ne\\";
        let properties = Properties::parse(text.as_bytes()).unwrap();
        let values = ["a", "b", "c", "d"].map(|key| properties.raw(key).unwrap());
        assert_eq!(values, ["1", "xy\\", "\u{e9}\u{1f600}\n.", ""]);
        assert_eq!(properties.get("d"), None);
        let unfinished = Properties::parse("a=\u{e9}\\".as_bytes()).unwrap();
        assert_eq!(unfinished.get("a"), Some("\u{e9}"));
        assert!(Properties::parse(b"a=\xe9").is_err());
        assert!(Properties::parse(b"a=\\u12").is_err());
    }

    #[test]
    fn a_librdkafka_password_has_no_escapes() {
        let properties = Properties::parse(b"sasl.password==a\\u#\\\nb=1").unwrap();
        assert_eq!(properties.get("sasl.password"), Some("=a\\u#\\"));
        assert_eq!(properties.get("b"), Some("1"));
    }

    #[test]
    fn jaas_options_may_be_quoted() {
        let entry = r#"a.B required username = 'a b' password="x\";\\=" debug=true ;"#;
        let options = jaas_options(entry).unwrap();
        let values = ["username", "password", "debug"].map(|key| options.get(key).unwrap());
        assert_eq!(values, ["a b", "x\";\\=", "true"]);
        for invalid in [
            "",
            "a.B a=b;",
            "a.B required a=\"b;",
            "a.B required a;",
            "a.B required; c",
        ] {
            assert!(jaas_options(invalid).is_err(), "{invalid}");
        }
    }
}
