//! Connection profiles: named files with the values of the flags that choose a cluster. They hold paths to secrets, never secrets.

pub(crate) mod store_flags;

use self::store_flags::StoreFlags;
use crate::output::{Format, Table};
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{Args, Subcommand};
use process_support::parse;
use process_support::printable::Printable;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

pub(crate) const BOOTSTRAP: &str = "bootstrap";
pub(crate) const CONTROLLERS: &str = "controllers";
pub(crate) const COMMAND_CONFIG: &str = "command_config";
pub(crate) const REGISTRY: &str = "registry";
pub(crate) const STORE: &str = "tiered_store";
pub(crate) const STORE_KEYS_FILE: &str = "tiered_keys_file";
/// Each is the id of a flag: two lists of addresses, five paths, a URL, and the object store's settings.
pub(crate) const KEYS: [&str; 17] = [
    BOOTSTRAP,
    CONTROLLERS,
    COMMAND_CONFIG,
    "secret_file",
    "tls_cert",
    "tls_key",
    "tls_ca",
    REGISTRY,
    STORE,
    STORE_KEYS_FILE,
    "tiered_endpoint",
    "tiered_region",
    "tiered_virtual_hosted",
    "tiered_instance_credentials",
    "tiered_encryption",
    "tiered_kms_key",
    "tiered_checksums",
];
/// With any of these flags, the current profile could belong to another cluster.
const CLUSTER_KEYS: usize = 3;
const CURRENT_FILE: &str = "current-profile";

#[derive(Default)]
pub(crate) struct Profile {
    values: BTreeMap<&'static str, String>,
}

impl Profile {
    /// A name with a `/` is a path.
    pub(crate) fn named(name: &str) -> Result<Profile> {
        match name.contains('/') {
            true => Profile::load(Path::new(name)),
            false => Profile::load(&existing(name)?),
        }
    }

    pub(crate) fn from_lookup(lookup: impl Fn(&str) -> Option<String>) -> Profile {
        let values = KEYS.into_iter().filter_map(|key| Some((key, lookup(key)?)));
        Profile {
            values: values.collect(),
        }
    }

    fn load(path: &Path) -> Result<Profile> {
        let parsed = fs::read(path)
            .map_err(Into::into)
            .and_then(|it| Profile::parse(&it, path));
        parsed.with_context(|| format!("cannot read the profile {}", path.display()))
    }

    /// A relative path is relative to the file.
    fn parse(bytes: &[u8], path: &Path) -> Result<Profile> {
        let source = parse::text(bytes)?;
        // The parser's message quotes the line, which has a password if this is a properties file.
        let table: toml::Table = source.parse().map_err(|error: toml::de::Error| {
            let before = source.bytes().take(error.span().map_or(0, |it| it.start));
            let line = before.filter(|it| *it == b'\n').count() + 1;
            anyhow!("line {line} is not valid TOML; write each key once, as KEY = \"VALUE\"")
        })?;
        let mut profile = Profile::default();
        for (name, value) in table {
            let Some(position) = KEYS.iter().position(|it| *it == name.replace('-', "_")) else {
                bail!("`{name}` is not one of {}", KEYS.join(", "));
            };
            let value = match value {
                toml::Value::Boolean(flag) if name.starts_with("tiered") => flag.to_string().into(),
                value => value,
            };
            let items = match &value {
                toml::Value::Array(items) if position < 2 => items.iter().collect(),
                value => vec![value],
            };
            let items: Option<Vec<&str>> = items.into_iter().map(toml::Value::as_str).collect();
            let mut text = items
                .with_context(|| format!("`{name}` must be a string"))?
                .join(",");
            ensure!(
                position < 2 || !text.trim().is_empty(),
                "`{name}` is empty; give it a path, or remove the line"
            );
            let is_path = match KEYS[position] {
                STORE => !text.contains("://"),
                key => key == STORE_KEYS_FILE || (2..7).contains(&position),
            };
            if is_path && !text.starts_with('~') {
                text = path.with_file_name("").join(text).display().to_string();
            }
            profile.values.insert(KEYS[position], text);
        }
        ensure!(
            profile.cluster_key().is_some(),
            "it has none of bootstrap, controllers and command_config"
        );
        Ok(profile)
    }

    /// Its first key that can name a cluster.
    pub(crate) fn cluster_key(&self) -> Option<&'static str> {
        let mut keys = KEYS.into_iter().take(CLUSTER_KEYS);
        keys.find(|key| self.values.contains_key(key))
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    pub(crate) fn set(&mut self, key: &'static str, value: impl ToString) {
        self.values.insert(key, value.to_string());
    }

    pub(crate) fn to_toml(&self) -> String {
        let line = |(key, value): (&&str, &String)| {
            format!("{key} = {}\n", toml::Value::from(value.as_str()))
        };
        self.values.iter().map(line).collect()
    }
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Store how to reach a cluster under a name
    Create(Create),
    /// List the profiles
    #[command(alias = "ls")]
    List(Output),
    /// Make a profile the current one. It applies unless --profile, --bootstrap, --controllers, --command-config or one of their variables is set
    Use {
        /// The profile [default: none, so that commands reach a local cluster]
        name: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Delete a profile. The files that it names stay
    Delete {
        /// The profile
        name: String,
        #[command(flatten)]
        output: Output,
    },
    /// Print the name of the profile that commands would use, for a shell prompt. Without one, print nothing
    Prompt {
        /// The text to print, in which %s is the name
        #[arg(short, long, default_value = "%s", conflicts_with = "json")]
        format: String,
        #[arg(from_global)]
        profile: Option<String>,
        #[command(flatten)]
        output: Output,
    },
}

#[derive(Args)]
pub(crate) struct Output {
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

impl Output {
    pub(crate) fn format(&self) -> Format {
        if self.json {
            Format::Json
        } else {
            Format::Text
        }
    }
}

/// The ids differ from [`KEYS`], so that no profile supplies their defaults.
#[derive(Args)]
pub(crate) struct Create {
    /// The profile's name
    name: String,
    /// One or more brokers, separated by commas
    #[arg(short = 'b', long = "bootstrap", value_name = "HOST:PORT")]
    brokers: Option<String>,
    /// The controllers, for the commands that go to them
    #[arg(long = "controllers", value_name = "HOST:PORT,...")]
    voters: Option<String>,
    /// A properties file with the TLS and SASL settings for the brokers
    #[arg(long = "command-config", value_name = "FILE", value_parser = parse::path())]
    properties: Option<PathBuf>,
    /// The file with the cluster secret
    #[arg(long = "secret-file", value_name = "FILE", value_parser = parse::path())]
    secret: Option<PathBuf>,
    /// The certificate chain for the controllers' mutual TLS
    #[arg(long = "tls-cert", value_name = "FILE", value_parser = parse::path())]
    certificate: Option<PathBuf>,
    /// The private key of --tls-cert
    #[arg(long = "tls-key", value_name = "FILE", value_parser = parse::path())]
    key: Option<PathBuf>,
    /// The CA of the controllers' certificates
    #[arg(long = "tls-ca", value_name = "FILE", value_parser = parse::path())]
    ca: Option<PathBuf>,
    /// The cluster's schema registry
    #[arg(long = "registry", value_name = "URL")]
    registry_url: Option<String>,
    #[command(flatten)]
    store: Box<StoreFlags>,
    /// Replace a profile of this name
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    output: Output,
}

pub(crate) fn run(command: Command) -> Result<()> {
    match command {
        Command::Create(options) => create(&options),
        Command::List(output) => list(output.format()),
        Command::Use { name, output } => {
            if let Some(name) = &name {
                Profile::load(&existing(name)?)?;
            }
            write(
                &directory()?.join(CURRENT_FILE),
                name.as_deref().unwrap_or_default(),
            )?;
            output.format().print("", &json!({"profile": name}))
        }
        Command::Delete { name, output } => {
            let path = existing(&name)?;
            if current()?.as_ref() == Some(&name) {
                write(&directory()?.join(CURRENT_FILE), "")?;
            }
            fs::remove_file(&path).with_context(|| format!("cannot delete {}", path.display()))?;
            output
                .format()
                .print("", &json!({"profile": name, "status": "deleted"}))
        }
        Command::Prompt {
            format,
            profile,
            output,
        } => {
            let name = in_effect(profile);
            let text = name
                .as_ref()
                .map(|it| format.replace("%s", &Printable(it).to_string()) + "\n");
            output
                .format()
                .print(&text.unwrap_or_default(), &json!({"profile": name}))
        }
    }
}

/// The profile that a command without other flags would use. A prompt has no place for errors.
fn in_effect(chosen: Option<String>) -> Option<String> {
    let is_set = |key: &&str| {
        let value = std::env::var_os(format!("MILLRACE_{}", key.to_uppercase()));
        value.is_some_and(|it| !it.is_empty())
    };
    match chosen.filter(|it| !it.is_empty()) {
        None if !KEYS[..CLUSTER_KEYS].iter().any(is_set) => current().ok().flatten(),
        chosen => chosen,
    }
}

fn create(options: &Create) -> Result<()> {
    let (name, mut profile) = (&options.name, Profile::default());
    let path = path_of(name)?;
    ensure!(
        options.replace || !path.exists(),
        "profile {name} exists; add --replace to overwrite it"
    );
    if let Some(text) = &options.brokers {
        let checked = kafka_client::settings::parse_addresses(text);
        checked.map_err(anyhow::Error::msg).context("--bootstrap")?;
        profile.set("bootstrap", text);
    }
    if let Some(text) = &options.voters {
        parse::addresses(text)
            .map_err(anyhow::Error::msg)
            .context("--controllers")?;
        profile.set("controllers", text);
    }
    if let Some(text) = &options.registry_url {
        let urls = crate::registry_urls::parse_urls(text).context("--registry")?;
        ensure!(
            urls.iter().all(|it| it.password().is_none()),
            "a profile holds no password; use --command-config"
        );
        profile.set(REGISTRY, text);
    }
    let files = [
        &options.properties,
        &options.secret,
        &options.certificate,
        &options.key,
        &options.ca,
    ];
    for (key, file) in KEYS[2..].iter().zip(files) {
        if let Some(file) = file {
            ensure!(file.exists(), "{} does not exist", file.display());
            let file = std::path::absolute(file)?;
            profile.set(key, file.to_str().context("the path is not valid UTF-8")?);
        }
    }
    for (key, value) in options.store.values()? {
        profile.set(key, value);
    }
    ensure!(
        profile.cluster_key().is_some(),
        "name a cluster with --bootstrap, --controllers or --command-config"
    );
    write(&path, &profile.to_toml())?;
    let path = path.display().to_string();
    options.output.format().print(
        &format!("wrote {path}; select it with `millrace profile use {name}`\n"),
        &json!({"profile": name, "status": "created", "path": path}),
    )
}

fn list(format: Format) -> Result<()> {
    let mut names = match fs::read_dir(directory()?.join("profiles")) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => entries?
            .map(|it| Ok(it?.file_name()))
            .collect::<Result<_>>()?,
    };
    names.sort_unstable();
    let (current, mut failures) = (current()?, Vec::new());
    let mut table = Table::new(&[
        "profile",
        "current",
        "bootstrap",
        "controllers",
        "command_config",
    ]);
    for name in names
        .iter()
        .filter_map(|it| it.to_str()?.strip_suffix(".toml"))
    {
        match path_of(name).and_then(|path| Profile::load(&path)) {
            Ok(Profile { values }) => {
                let [a, b, c] = [0, 1, 2].map(|it| json!(values.get(KEYS[it])));
                table.row([
                    json!(name),
                    json!(current.as_deref() == Some(name)),
                    a,
                    b,
                    c,
                ]);
            }
            Err(error) => failures.push(error),
        }
    }
    format.outcomes(&table, &failures)
}

fn directory() -> Result<PathBuf> {
    let variable = |name| {
        std::env::var_os(name)
            .filter(|it| !it.is_empty())
            .map(PathBuf::from)
    };
    let base = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")));
    Ok(base
        .context("profiles need HOME or XDG_CONFIG_HOME")?
        .join("millrace"))
}

/// A service account may have no home directory, or no access to it.
pub(crate) fn current() -> Result<Option<String>> {
    let Some(path) = directory()
        .ok()
        .map(|it| it.join(CURRENT_FILE))
        .filter(|it| it.exists())
    else {
        return Ok(None);
    };
    let text =
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(Some(text.trim().to_owned()).filter(|it| !it.is_empty()))
}

fn path_of(name: &str) -> Result<PathBuf> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
    ensure!(
        name.starts_with(|it: char| it.is_ascii_alphanumeric()) && name.chars().all(is_allowed),
        "a profile's name starts with a letter or digit, and may also have `-`, `_` and `.`"
    );
    Ok(directory()?.join("profiles").join(format!("{name}.toml")))
}

fn existing(name: &str) -> Result<PathBuf> {
    let path = path_of(name)?;
    ensure!(
        path.exists(),
        "profile {name} does not exist; `millrace profile list` shows the profiles"
    );
    Ok(path)
}

/// A failure leaves the file as it was.
fn write(path: &Path, text: &str) -> Result<()> {
    let created = path.parent().map_or(Ok(()), fs::create_dir_all);
    let temporary = path.with_extension("new");
    let written = created.and_then(|()| fs::write(&temporary, text));
    let written = written.and_then(|()| fs::rename(&temporary, path));
    written.with_context(|| format!("cannot write {}", path.display()))
}
