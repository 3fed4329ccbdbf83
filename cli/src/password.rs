//! Reads a new user's name and password. The password comes from a file, stdin or a prompt: in an argument, other users could see it.

use anyhow::{Context, Result, ensure};
use process_support::parse;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::fs::File;
use std::io::{IsTerminal, Read, Write, stderr, stdin};
use std::path::Path;

const PASSWORD_BYTES_MAX: usize = 4096;

/// With the prefix, the principal would be `User:User:NAME`, which neither ACLs nor `super.users` for that user match.
pub(crate) fn check_user_name(name: &str) -> Result<()> {
    ensure!(
        !name.starts_with("User:"),
        "write the user's name without `User:`"
    );
    Ok(())
}

/// Without a file, or with `-`, reads stdin, and prompts twice if that is a terminal. A final line break is not part of the password.
pub(crate) fn read(file: Option<&Path>) -> Result<String> {
    let bytes = match file.filter(|path| *path != Path::new("-")) {
        Some(path) => File::open(path)
            .and_then(read_limited)
            .with_context(|| format!("cannot read {}", path.display()))?,
        None if stdin().is_terminal() => {
            let [first, second] = prompt().context("cannot read the password")?;
            ensure!(first == second, "the passwords differ");
            first.into_bytes()
        }
        None => read_limited(stdin()).context("cannot read stdin")?,
    };
    ensure!(
        bytes.len() <= PASSWORD_BYTES_MAX,
        "the password is longer than {PASSWORD_BYTES_MAX} bytes"
    );
    let text = parse::text(&bytes).ok();
    let text = text.context("the password is not valid UTF-8")?;
    let password = text.trim_end_matches(['\r', '\n']);
    ensure!(!password.is_empty(), "the password is empty");
    ensure!(
        !password.contains(['\r', '\n', '\0']),
        "the password must be one line of text"
    );
    Ok(password.to_owned())
}

fn read_limited(source: impl Read) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut limited = source.take(PASSWORD_BYTES_MAX as u64 + 1);
    limited.read_to_end(&mut bytes).map(|_| bytes)
}

fn prompt() -> Result<[String; 2]> {
    let ask = |question: &str| {
        stderr().write_all(question.as_bytes())?;
        let mut line = String::new();
        stdin().read_line(&mut line).map(|_| line)
    };
    let original = tcgetattr(stdin())?;
    let mut silent = original.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    silent.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(stdin(), OptionalActions::Now, &silent)?;
    let [first, second] = ["Password: ", "Repeat the password: "].map(ask);
    tcsetattr(stdin(), OptionalActions::Now, &original)?;
    Ok([first?, second?])
}
