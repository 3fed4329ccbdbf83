//! The file with a bucket's credentials. No error repeats a value from it.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use process_support::parse;

/// Far more than any key with its session token.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// A keys file, and what it held when it was read.
#[derive(Clone, PartialEq, Eq)]
pub struct KeysFile {
    pub(super) path: PathBuf,
    pub(super) text: String,
}

impl fmt::Debug for KeysFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl KeysFile {
    pub fn read(path: &Path) -> io::Result<KeysFile> {
        let mut bytes = Vec::new();
        (File::open(path)?.take(FILE_BYTES_MAX + 1)).read_to_end(&mut bytes)?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(io::Error::other("it is larger than 1 MiB"));
        }
        Ok(KeysFile {
            path: path.to_owned(),
            text: parse::text(&bytes)?,
        })
    }

    /// Takes an AWS credentials file with one profile, and an environment file.
    pub(super) fn optional(&self, name: &str) -> io::Result<Option<&str>> {
        let pairs = self.text.lines().filter_map(|line| line.split_once('='));
        let is_named = |key: &str| {
            let key = key.trim().trim_start_matches("export ").trim();
            key.eq_ignore_ascii_case(name)
        };
        let mut values = pairs.filter(|(key, _)| is_named(key));
        let Some((_, value)) = values.next() else {
            return Ok(None);
        };
        if values.next().is_some() {
            return Err(self.invalid(format_args!("it has {name} more than once")));
        }
        let value = value.trim().trim_matches(['"', '\'']);
        if value.is_empty() || !value.chars().all(|it| it.is_ascii_graphic()) {
            return Err(self.invalid(format_args!(
                "{name} is empty, or has a space or a character that is not ASCII"
            )));
        }
        Ok(Some(value))
    }

    pub(super) fn required(&self, name: &str) -> io::Result<&str> {
        (self.optional(name)?).ok_or_else(|| self.invalid(format_args!("it has no {name}")))
    }

    pub(super) fn invalid(&self, reason: impl fmt::Display) -> io::Error {
        let path = self.path.display();
        io::Error::other(format!("cannot use --tiered-keys-file {path}: {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(text: &str) -> io::Result<[String; 2]> {
        let file = KeysFile {
            path: "keys".into(),
            text: text.to_owned(),
        };
        let id = file.required("aws_access_key_id")?;
        Ok([id, file.required("aws_secret_access_key")?].map(str::to_owned))
    }

    #[test]
    fn keys_are_read_as_people_write_them() {
        for text in [
            "[default]\r\naws_access_key_id = id\r\n# aws_secret_access_key = old\r\naws_secret_access_key = se=cret\r\n",
            "export AWS_ACCESS_KEY_ID=\"id\"\nAWS_SECRET_ACCESS_KEY='se=cret'",
        ] {
            assert_eq!(keys(text).unwrap(), ["id", "se=cret"]);
        }
        for (text, reason) in [
            ("aws_access_key_id=hidden", "no aws_secret_access_key"),
            ("aws_access_key_id=hidden x", "a space"),
            ("aws_access_key_id=hidden\naws_access_key_id=b", "once"),
        ] {
            let error = keys(text).unwrap_err().to_string();
            assert!(error.contains(reason) && !error.contains("hidden"));
        }
    }
}
