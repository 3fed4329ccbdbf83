//! The values of `-X KEY=VALUE`.
//!
//! `bootstrap.servers` is another spelling of `--bootstrap`, so that the same rules choose the
//! cluster. The client checks all other keys. Errors never quote a value, which may be a password.

use anyhow::{Context, Result, ensure};
use clap::ArgMatches;
use kafka_client::overrides::key_list;

/// The id of the flag.
pub(crate) const FLAG: &str = "client_properties";
/// The names that Kafka, librdkafka and rpk use.
const BOOTSTRAP_KEYS: [&str; 3] = ["bootstrap.servers", "metadata.broker.list", "brokers"];

#[derive(Default)]
pub(crate) struct ClientProperties<'a> {
    pub(crate) bootstrap: Option<&'a str>,
    pub(crate) overrides: Vec<(&'a str, &'a str)>,
}

impl<'a> ClientProperties<'a> {
    pub(crate) fn parse(values: impl IntoIterator<Item = &'a String>) -> Result<Self> {
        let mut properties = ClientProperties::default();
        for text in values {
            let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
            let (key, value) =
                pair.with_context(|| format!("-X takes KEY=VALUE; the keys are {}", key_list()))?;
            if BOOTSTRAP_KEYS.contains(&key) {
                let earlier = properties.bootstrap.replace(value);
                ensure!(
                    earlier.is_none(),
                    "-X names the brokers twice; separate them with commas"
                );
            } else {
                properties.overrides.push((key, value));
            }
        }
        Ok(properties)
    }
}

/// The brokers that the command line names: those of `--bootstrap`, which is `flag`, or of `-X`.
pub(crate) fn bootstrap(matches: &ArgMatches, flag: Option<String>) -> Result<Option<String>> {
    if let Some((_, inner)) = matches.subcommand() {
        return bootstrap(inner, flag);
    }
    let Ok(Some(values)) = matches.try_get_many::<String>(FLAG) else {
        return Ok(flag);
    };
    let property = ClientProperties::parse(values)?.bootstrap;
    ensure!(
        flag.is_none() || property.is_none(),
        "give the brokers with either --bootstrap or -X, not both"
    );
    Ok(flag.or(property.map(str::to_owned)))
}

/// If a global flag stands on both sides of a subcommand, clap drops the earlier values.
pub(crate) fn check_none_dropped(values: &[String]) -> Result<()> {
    let arguments = std::env::args_os().take_while(|it| it != "--");
    let typed = arguments.filter(|it| it.as_encoded_bytes().starts_with(b"-X"));
    ensure!(
        values.is_empty() || typed.count() <= values.len(),
        "put every -X after the subcommand"
    );
    Ok(())
}
