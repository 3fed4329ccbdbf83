//! The places that can name a cluster: flags, variables, a profile and a running `millrace dev`.

use super::local::{self, Local};
use crate::profile::{self, KEYS, Profile, STORE};
use anyhow::Result;
use clap::ArgMatches;
use clap::builder::TypedValueParser;
use clap::parser::ValueSource;
use process_support::parse;
use std::path::{Path, PathBuf};

/// The highest rank that names a cluster chooses it. Sources of one rank must agree.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    CurrentProfile,
    Environment,
    CommandLine,
}

#[derive(PartialEq)]
pub(super) enum Kind {
    Flags,
    Variables,
    Profile(String),
}

pub(super) struct Source {
    pub(super) kind: Kind,
    pub(super) rank: Rank,
    pub(super) values: Profile,
}

impl Source {
    /// Names the place of a value, for messages.
    pub(super) fn origin(&self, key: &str) -> String {
        match &self.kind {
            Kind::Flags => format!("--{}", key.replace('_', "-")),
            Kind::Variables => variable_name(key),
            Kind::Profile(name) => format!("profile {name}"),
        }
    }

    pub(super) fn path(&self, key: &str) -> Option<PathBuf> {
        let text = self.values.get(key)?;
        let expanded = parse::path().parse_ref(&clap::Command::default(), None, text.as_ref());
        Some(expanded.unwrap_or_else(|_| text.into()))
    }
}

#[derive(Default)]
pub(crate) struct Sources {
    /// In the order of precedence.
    pub(super) applied: Vec<Source>,
    /// The variables beside `MILLRACE_CLIENT_PROFILE`. They supply no value, but must agree.
    pub(super) overridden: Option<Source>,
    /// Why the current profile does not apply, if there is one.
    pub(crate) ignored_profile: Option<String>,
    /// Why no cluster of `millrace dev` applies, although one runs and nothing names another.
    pub(super) ignored_local: Option<String>,
    /// Why the chosen cluster of `millrace dev` may not be the one that is meant.
    contested_local: Option<String>,
    has_current_profile: bool,
}

impl Sources {
    /// Reads all variables, also those of flags that the subcommand does not have.
    pub(crate) fn read(matches: &ArgMatches) -> Result<Sources> {
        let mut sources = Sources::default();
        let has_cluster = match matches.subcommand_name() {
            None | Some("profile" | "dev" | "setup" | "convert" | "generate" | "completions") => {
                false
            }
            Some("backup" | "restore") => flag(matches, "data").is_none(),
            Some(_) => true,
        };
        if !has_cluster {
            return Ok(sources);
        }
        let brokers =
            crate::client_properties::bootstrap(matches, flag(matches, profile::BOOTSTRAP))?;
        sources.applied.push(Source {
            kind: Kind::Flags,
            rank: Rank::CommandLine,
            values: Profile::from_lookup(|key| match key {
                profile::BOOTSTRAP => brokers.clone(),
                _ => flag(matches, key),
            }),
        });
        let variables = Source {
            kind: Kind::Variables,
            rank: Rank::Environment,
            values: Profile::from_lookup(variable),
        };
        match (flag(matches, "profile"), variable("client_profile")) {
            (Some(name), _) if !name.is_empty() => sources.add_profile(name, Rank::CommandLine)?,
            (None, Some(name)) => {
                sources.add_profile(name, Rank::Environment)?;
                sources.overridden = Some(variables);
            }
            _ => {
                sources.applied.push(variables);
                sources.add_current_profile()?;
            }
        }
        Ok(sources)
    }

    /// Makes the profile's values the defaults of the flags of a command and its subcommands.
    pub(crate) fn apply(&self, command: clap::Command) -> clap::Command {
        let Some(profile) = self.profile() else {
            return command;
        };
        // The profile's credentials must not go to another store.
        let uses_store = self.of(STORE).is_some_and(|it| it.kind == profile.kind);
        let command = command.mut_args(|mut arg| {
            if !uses_store && arg.get_id().as_str().starts_with("tiered_") {
                return arg;
            }
            if profile.rank != Rank::CurrentProfile && KEYS.contains(&arg.get_id().as_str()) {
                arg = arg.env(None);
            }
            match profile.values.get(arg.get_id().as_str()) {
                Some(value) => arg.required(false).default_value(&*value.to_owned().leak()),
                None => arg,
            }
        });
        command.mut_subcommands(|it| self.apply(it))
    }

    /// Explains why a required flag has no value, if the user may have expected one.
    pub(crate) fn hint(&self) -> Option<&String> {
        self.ignored_profile
            .as_ref()
            .or(self.ignored_local.as_ref())
    }

    /// Why the cluster is only a guess, with the flags that would name one.
    pub(super) fn ambiguity(&self) -> Option<String> {
        match self.profile().filter(|_| self.has_current_profile) {
            Some(Source {
                kind: Kind::Profile(name),
                values,
                ..
            }) => local::rival_of(name, values),
            _ => self.contested_local.clone().or_else(|| {
                let reason = self.ignored_local.as_ref()?;
                Some(format!(
                    "{reason}, or name the other cluster with --bootstrap"
                ))
            }),
        }
    }

    /// Whether neither a flag nor a variable names the schema registry.
    pub(crate) fn is_registry_guessed(&self) -> bool {
        let source = self.of(profile::REGISTRY);
        source.is_none_or(|it| it.rank == Rank::CurrentProfile)
    }

    /// The source whose value of `key` is in effect.
    pub(super) fn of(&self, key: &str) -> Option<&Source> {
        self.applied.iter().find(|it| it.values.get(key).is_some())
    }

    pub(super) fn profile(&self) -> Option<&Source> {
        let is_profile = |it: &&Source| matches!(it.kind, Kind::Profile(_));
        self.applied.iter().find(is_profile)
    }

    fn add_profile(&mut self, name: String, rank: Rank) -> Result<()> {
        self.applied.push(Source {
            values: Profile::named(&name)?,
            kind: Kind::Profile(name),
            rank,
        });
        Ok(())
    }

    fn add_current_profile(&mut self) -> Result<()> {
        let origin = |it: &Source| Some(it.origin(it.values.cluster_key()?));
        if let Some(origin) = self.applied.iter().find_map(origin) {
            // A profile that does not apply need not be readable.
            self.ignored_profile = profile::current().ok().flatten().map(|name| {
                format!("the current profile {name} is ignored because {origin} is set")
            });
        } else if let Some(name) = profile::current()? {
            self.has_current_profile = true;
            self.add_profile(name, Rank::CurrentProfile)?;
        } else {
            self.add_local_cluster()?;
        }
        Ok(())
    }

    fn add_local_cluster(&mut self) -> Result<()> {
        let (path, contested) = match local::choose() {
            Local::Profile(path) => (path, None),
            Local::Contested { profile, reason } => (profile, Some(reason)),
            Local::Ignored(reason) => {
                self.ignored_local = Some(reason);
                return Ok(());
            }
            Local::Absent => return Ok(()),
        };
        let added = self.add_profile(path.clone(), Rank::CurrentProfile);
        // A temporary cluster may have stopped and removed its files since it was found.
        if added.is_err() && !Path::new(&path).exists() {
            return self.add_local_cluster();
        }
        self.contested_local = contested;
        added
    }
}

/// The values of a flag on the command line, separated by commas.
fn flag(matches: &ArgMatches, key: &str) -> Option<String> {
    let inner = matches.subcommand().and_then(|(_, it)| flag(it, key));
    inner.or_else(|| {
        let values = matches.try_get_raw(key).ok()??;
        let values: Vec<_> = values.map(|it| it.to_string_lossy()).collect();
        (matches.value_source(key) == Some(ValueSource::CommandLine)).then(|| values.join(","))
    })
}

fn variable(key: &str) -> Option<String> {
    let value = std::env::var_os(variable_name(key)).filter(|it| !it.is_empty())?;
    Some(value.to_string_lossy().into_owned())
}

fn variable_name(key: &str) -> String {
    format!("MILLRACE_{}", key.to_uppercase())
}
