//! Quotes the variable parts of the commands that the programs print for a user to run.

use std::ffi::OsStr;

/// A path or a name as one word of a shell command.
pub fn quoted(word: impl AsRef<OsStr>) -> String {
    let text = word.as_ref().to_string_lossy();
    let quoter = shlex::Quoter::new().allow_nul(true);
    let quoted = quoter.quote(&text).expect("only a NUL cannot be quoted");
    quoted.into_owned()
}
