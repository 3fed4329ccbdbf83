//! Keeps secrets out of the texts that clap writes: help, and errors about the command line.

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command};

const HIDDEN: &str = "[hidden]";
/// A value is secret if its key has one of these.
const SECRET_WORDS: [&str; 7] = [
    "password",
    "secret",
    "token",
    "jaas",
    "user.info",
    "key.pem",
    "sig=",
];

/// Makes the help of a command and its subcommands omit the value of every variable that is set,
/// because any URL may hold a login. So may a default, which can come from a profile.
pub(crate) fn hide_in_help(command: Command) -> Command {
    let hide = |mut arg: Arg| {
        if arg.get_env().and_then(std::env::var_os).is_some() {
            arg = arg.hide_env_values(true);
        }
        let has_secret = (arg.get_default_values().iter())
            .any(|it| secret_part(&it.to_string_lossy()).is_some());
        if has_secret {
            arg = arg.hide_default_value(true);
        }
        arg
    };
    command.mut_args(hide).mut_subcommands(hide_in_help)
}

/// The text of an error, without the secret in the argument that it quotes.
pub(crate) fn error_text(error: &clap::Error) -> String {
    let mut text = error.to_string();
    let quoting = [
        ContextKind::InvalidValue,
        ContextKind::InvalidArg,
        ContextKind::InvalidSubcommand,
    ];
    for kind in quoting {
        if let Some(ContextValue::String(argument)) = error.get(kind)
            && let Some(secret) = secret_part(argument)
        {
            // With its separator, so that a short secret does not match other words.
            text = text.replace(secret, &format!("{}{HIDDEN}", &secret[..1]));
        }
    }
    text
}

/// The `=VALUE` of a secret property, or the `:PASSWORD` of `USER:PASSWORD@HOST`.
fn secret_part(argument: &str) -> Option<&str> {
    let lowercase = argument.to_ascii_lowercase();
    let key = SECRET_WORDS
        .iter()
        .filter_map(|it| lowercase.find(it))
        .min();
    let password = login_password(argument);
    let value = key.and_then(|key| Some(&argument[key + argument[key..].find('=')?..]));
    // clap shows the placeholder of some flags as `--flag[=<BOOL>]`.
    let value = value.filter(|it| !it.starts_with("=<"));
    let secrets = [password, value].into_iter().flatten();
    secrets.filter(|it| it.len() > 1).max_by_key(|it| it.len())
}

fn login_password(argument: &str) -> Option<&str> {
    let (login, _) = argument.rsplit_once('@')?;
    let login = login.split_once("://").map_or(login, |(_, rest)| rest);
    let (user, password) = login.split_at(login.find(':')?);
    // That is a list of ID@HOST:PORT.
    let is_peers = (user.split_once('@')).is_some_and(|(id, _)| id.parse::<u64>().is_ok());
    (!is_peers).then_some(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passwords_and_the_values_of_secret_keys_are_secret() {
        let cases = [
            ("https://shop:a@b:c@host:1/path", Some(":a@b:c")),
            ("me@example.com:word@host", Some(":word")),
            ("sasl.jaas.config=a password=b", Some("=a password=b")),
            ("az://account/container?sv=1&sig=abc", Some("=abc")),
            ("https://shop@host:1", None),
            ("1@a:9093,2@b:9093", None),
            ("--secret-file <FILE>", None),
            ("retention.ms=5", None),
            ("sasl.password=", None),
        ];
        for (argument, secret) in cases {
            assert_eq!(secret_part(argument), secret, "{argument}");
        }
    }
}
