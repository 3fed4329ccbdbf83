//! Loads the broker's security settings for each of its listeners, and starts the threads that they need.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, anyhow, bail, ensure};
use clap::builder::{BoolishValueParser, OsStr, Resettable};
use clap::{Args, Command, FromArgMatches};
use control_api::secured::SecretSource;
use control_api::security::check_endpoints;

use super::listeners::{self, Plan, PlannedListener};
use crate::io::workers;
use crate::metrics::Metrics;
use crate::security::authorizer::{Authorizer, AuthorizerSettings, STANDARD_AUTHORIZER};
use crate::security::overrides::{VARIABLE_PREFIX, flag_name, variable_key};
use crate::security::quota::Quotas;
use crate::security::sasl::{SaslServer, SaslSettings};
use crate::security::tls::{self, ClientAuth, ServerTls, TlsSettings};
use crate::security::{Listener, Security};

// Doc comments on these structs would become the help text of the command.
#[derive(Args, Debug, Clone)]
pub(super) struct SecuritySettings {
    #[command(flatten)]
    protocols: ProtocolSettings,
    /// A TLS or SASL setting for one listener, such as external.ssl.client.auth=required. May be repeated, or have one on each line.
    /// In the file, write listener.name.NAME.KEY. The variable MILLRACE_LISTENER_NAME_NAME_KEY also sets one
    #[arg(
        long,
        global = true,
        env = "MILLRACE_LISTENER_CONFIG",
        value_name = "NAME.KEY=VALUE"
    )]
    #[arg(value_delimiter = '\n', hide_env_values = true)]
    listener_config: Vec<String>,
    #[command(flatten)]
    authorizer: AuthorizerSettings,
    /// Let Kafka clients change the controller quorum and the feature level, and unregister brokers. With an authorizer they also need
    /// Alter on the cluster
    #[arg(
        long,
        global = true,
        env = "MILLRACE_ALLOW_QUORUM_CHANGES",
        value_name = "BOOL"
    )]
    #[arg(action = clap::ArgAction::Set, value_parser = BoolishValueParser::new(), default_value = "true")]
    allow_quorum_changes: bool,
}

#[derive(Args, Debug, Clone)]
struct ProtocolSettings {
    #[command(flatten)]
    tls: TlsSettings,
    #[command(flatten)]
    sasl: SaslSettings,
}

impl ProtocolSettings {
    /// Parses the settings of one listener, without the variables for all listeners.
    fn parser() -> Command {
        let command = ProtocolSettings::augment_args_for_update(Command::new("listener"));
        command.mut_args(|arg| arg.env(Resettable::<OsStr>::Reset))
    }

    fn has_flag(flag: &str) -> bool {
        Self::parser()
            .get_arguments()
            .any(|arg| arg.get_long() == Some(flag))
    }

    /// Those that were given. The JWKS URL is left out, because it may hold a credential.
    fn describe(&self) -> impl Iterator<Item = (String, String)> {
        let (tls, sasl) = (self.tls.clone(), self.sasl.clone());
        let path = |path: Option<PathBuf>| path.map(|path| path.display().to_string());
        let client_auth = tls
            .ssl_client_auth
            .map(|it| format!("{it:?}").to_lowercase());
        let reauth_ms = sasl.connections_max_reauth_ms.map(|ms| ms.to_string());
        let settings = [
            ("ssl.client.auth", client_auth),
            ("ssl.keystore.location", path(tls.ssl_keystore_location)),
            ("ssl.truststore.location", path(tls.ssl_truststore_location)),
            ("ssl.enabled.protocols", tls.ssl_enabled_protocols),
            (
                "ssl.principal.mapping.rules",
                tls.ssl_principal_mapping_rules,
            ),
            ("sasl.enabled.mechanisms", sasl.sasl_enabled_mechanisms),
            ("connections.max.reauth.ms", reauth_ms),
            (
                "sasl.oauthbearer.expected.issuer",
                sasl.sasl_oauthbearer_expected_issuer,
            ),
            (
                "sasl.oauthbearer.expected.audience",
                sasl.sasl_oauthbearer_expected_audience,
            ),
        ];
        (settings.into_iter()).filter_map(|(key, value)| Some((key.to_owned(), value?)))
    }
}

/// One `--listener-config`.
struct Override<'a> {
    listener: String,
    /// As it was written: a key, or the name of a variable.
    key: &'a str,
    flag: String,
    value: &'a str,
}

impl<'a> Override<'a> {
    /// `None` unless the name consists of a listener and a setting. The longest listener name wins, as SASL_PLAIN does over SASL.
    fn of_variable(name: &'a str, value: &'a str, plan: &Plan) -> Option<Override<'a>> {
        let candidates = plan.listeners.iter().filter_map(|it| {
            let flag = flag_name(&variable_key(name, &it.name)?);
            ProtocolSettings::has_flag(&flag).then(|| Override {
                listener: it.name.clone(),
                key: name,
                flag,
                value: value.trim(),
            })
        });
        candidates.max_by_key(|it| it.listener.len())
    }
}

impl SecuritySettings {
    pub(super) fn load(&self, plan: Plan, secret: &SecretSource) -> anyhow::Result<Security> {
        let (overrides, mut unused_settings) = self.overrides(&plan)?;
        unused_settings.extend(self.unused(&plan, &overrides));
        let (mut listeners, mut replication_tls) = (Vec::new(), None);
        for (index, planned) in plan.listeners.into_iter().enumerate() {
            let context = format!("listener {}", planned.name);
            let settings = self.of_listener(&planned, &overrides);
            let settings = settings.context(context.clone())?;
            let tls = if !planned.has_tls {
                None
            } else if index == plan.inter_broker {
                let sides = tls::load_inter_broker(&settings.tls, &planned.host);
                let (server, client) = sides.context(context.clone())?;
                replication_tls = Some(client);
                Some(server)
            } else {
                Some(ServerTls::load(&settings.tls).context(context.clone())?)
            };
            let listener = load_listener(planned, tls, &settings).context(context)?;
            listeners.push(Arc::new(listener));
        }
        let authorizer = Authorizer::load(&self.authorizer)?;
        if authorizer.is_none() && self.authorizer.super_users.is_some() {
            let warning = "--super-users has no effect without --authorizer-class-name: every client may do everything";
            unused_settings.push(warning.to_owned());
        }
        // Without credentials, replication admits the whole machine, which includes a local proxy.
        let is_restricted = authorizer.is_some() || listeners.iter().any(|it| it.authenticates());
        ensure!(
            !is_restricted || !matches!(secret, SecretSource::None),
            "--secret-file or --tls-cert is required with SASL, client certificates or an authorizer: brokers authenticate to each other with it"
        );
        let inter_broker = listeners[plan.inter_broker].clone();
        let mut described = describe(&listeners, &inter_broker, authorizer.is_some());
        described.extend(self.protocols.describe());
        let security = Security {
            described,
            unused_settings,
            listeners,
            inter_broker,
            replication_tls,
            authorizer,
            ignores_acls: self.authorizer.ignores_acls(),
            quotas: Quotas::default(),
            usage: Default::default(),
            allows_quorum_changes: self.allow_quorum_changes,
        };
        check_endpoints(&security.endpoints()).map_err(anyhow::Error::msg)?;
        Ok(security)
    }

    /// The checks of [`Self::load`] that need no file. It also refuses a value that no listener uses.
    pub(super) fn check_values(&self, plan: &Plan) -> anyhow::Result<()> {
        let check_sasl = |mut sasl: SaslSettings| {
            sasl.sasl_oauthbearer_jwks_endpoint_ca_location = None;
            // `load` would read the file, but it does not contact a URL.
            if let Some(url) = &mut sasl.sasl_oauthbearer_jwks_endpoint_url
                && let Some(path) = url.trim().strip_prefix("file:")
                && path.strip_prefix("//").unwrap_or(path).starts_with('/')
            {
                "http://localhost".clone_into(url);
            }
            SaslServer::load(&sasl).map(drop)
        };
        Authorizer::load(&self.authorizer)?;
        self.protocols.tls.check_values()?;
        // Otherwise the listeners may complete the common settings with their own.
        if !plan.listeners.iter().any(|it| it.has_sasl) {
            check_sasl(self.protocols.sasl.clone())?;
        }
        let (overrides, _) = self.overrides(plan)?;
        for listener in &plan.listeners {
            let settings = self.of_listener(listener, &overrides)?;
            settings.tls.check_values()?;
            if listener.has_sasl {
                check_sasl(settings.sasl)?;
            }
        }
        Ok(())
    }

    /// Kafka accepts these too, and a file may have them before the listeners change. But they make an open broker look protected.
    fn unused(&self, plan: &Plan, overrides: &[Override<'_>]) -> Vec<String> {
        let ProtocolSettings { tls, sasl } = &self.protocols;
        let lacks = |kind: fn(&PlannedListener) -> bool| !plan.listeners.iter().any(kind);
        let client_auth = tls.ssl_client_auth.unwrap_or(ClientAuth::None);
        let common = [
            (
                plan.ignores_advertise,
                "--advertise has no effect with these listeners: use --advertised-listeners",
            ),
            (
                tls.ssl_keystore_location.is_some() && lacks(|it| it.has_tls),
                "--ssl-keystore-location has no effect: --listeners has no SSL or SASL_SSL listener",
            ),
            (
                client_auth != ClientAuth::None && lacks(|it| it.has_tls && !it.has_sasl),
                "--ssl-client-auth has no effect: --listeners has no SSL listener, and a SASL_SSL listener needs listener.name.NAME.ssl.client.auth",
            ),
            (
                sasl.sasl_enabled_mechanisms.is_some() && lacks(|it| it.has_sasl),
                "--sasl-enabled-mechanisms has no effect: --listeners has no SASL_PLAINTEXT or SASL_SSL listener",
            ),
        ];
        let common = common.into_iter().filter(|(is_unused, _)| *is_unused);
        let mut warnings: Vec<String> = common.map(|(_, text)| text.to_owned()).collect();
        for Override {
            listener,
            key,
            flag,
            ..
        } in overrides
        {
            let planned = plan.listeners.iter().find(|it| it.name == *listener);
            let (layer, is_used) = match flag.starts_with("ssl") {
                true => ("TLS", planned.is_some_and(|it| it.has_tls)),
                false => ("SASL", planned.is_some_and(|it| it.has_sasl)),
            };
            if !is_used {
                warnings.push(format!(
                    "`{key}` has no effect on the listener {listener}, which does not use {layer}"
                ));
            }
        }
        // A setting may be listed once for each place that it comes from.
        warnings.sort();
        warnings.dedup();
        warnings
    }

    /// The overrides, and warnings about the variables among them.
    fn overrides(&self, plan: &Plan) -> anyhow::Result<(Vec<Override<'_>>, Vec<String>)> {
        let (mut overrides, mut warnings) = (Vec::new(), Vec::new());
        let lines = self.listener_config.iter().map(|line| line.trim());
        for line in lines.filter(|line| !line.is_empty()) {
            if let Some((name, value)) = line
                .split_once('=')
                .filter(|it| it.0.starts_with(VARIABLE_PREFIX))
            {
                let parsed = Override::of_variable(name, value, plan);
                if parsed.is_none() {
                    warnings.push(format!("the variable {name} has no effect: it must name a listener of --listeners and a TLS or SASL setting"));
                } else if value.is_empty() {
                    warnings.push(format!(
                        "the variable {name} is empty and overrides the listener's setting"
                    ));
                }
                overrides.extend(parsed);
                continue;
            }
            let line = line.strip_prefix("listener.name.").unwrap_or(line);
            let parts = line.split_once('=');
            let parts = parts.and_then(|(key, value)| Some((key.split_once('.')?, value)));
            let ((name, key), value) = parts.context("--listener-config must be NAME.KEY=VALUE")?;
            let listener = listeners::name(name).map_err(anyhow::Error::msg)?;
            ensure!(
                plan.listeners.iter().any(|it| it.name == listener),
                "`listener.name.{name}.{key}` is for a listener that is not in --listeners"
            );
            overrides.push(Override {
                listener,
                key: key.trim(),
                flag: flag_name(key.trim()),
                value: value.trim(),
            });
        }
        Ok((overrides, warnings))
    }

    fn of_listener(
        &self,
        listener: &PlannedListener,
        overrides: &[Override<'_>],
    ) -> anyhow::Result<ProtocolSettings> {
        let mut settings = self.protocols.clone();
        // As in Kafka, a SASL_SSL listener asks for certificates only by a setting of its own.
        if listener.has_sasl {
            settings.tls.ssl_client_auth = None;
        }
        for Override {
            key, flag, value, ..
        } in overrides.iter().filter(|it| it.listener == listener.name)
        {
            let command = ProtocolSettings::parser();
            if !ProtocolSettings::has_flag(flag) {
                bail!("`{key}` is not a TLS or SASL setting of Millrace (see --help)");
            }
            let matches =
                command.try_get_matches_from([String::new(), format!("--{flag}={value}")]);
            let updated = matches.and_then(|matches| settings.update_from_arg_matches(&matches));
            updated.map_err(|error| {
                let text = error.to_string();
                let line = text.lines().next().unwrap_or_default();
                anyhow!("{} (from `{key}`)", line.trim_start_matches("error: "))
            })?;
        }
        if listener.has_sasl {
            settings.tls.ssl_principal_mapping_rules = None;
        }
        Ok(settings)
    }
}

fn load_listener(
    planned: PlannedListener,
    tls: Option<Arc<ServerTls>>,
    settings: &ProtocolSettings,
) -> anyhow::Result<Listener> {
    let sasl = planned.has_sasl.then(|| SaslServer::load(&settings.sasl));
    Ok(Listener {
        name: planned.name,
        bind: planned.bind,
        host: planned.host,
        port: planned.port,
        tls,
        sasl: sasl.transpose()?,
    })
}

fn describe(
    listeners: &[Arc<Listener>],
    inter_broker: &Listener,
    has_authorizer: bool,
) -> BTreeMap<String, String> {
    let list = |item: fn(&Listener) -> String| {
        let items: Vec<String> = listeners.iter().map(|listener| item(listener)).collect();
        items.join(",")
    };
    let advertised = list(|it| match it.host.contains(':') {
        true => format!("{}://[{}]:{}", it.name, it.host, it.port),
        false => format!("{}://{}:{}", it.name, it.host, it.port),
    });
    let mut described = vec![
        ("listeners", list(|it| format!("{}://{}", it.name, it.bind))),
        ("advertised.listeners", advertised),
        (
            "listener.security.protocol.map",
            list(|it| format!("{}:{}", it.name, it.protocol())),
        ),
        ("inter.broker.listener.name", inter_broker.name.clone()),
    ];
    if has_authorizer {
        described.push(("authorizer.class.name", STANDARD_AUTHORIZER.to_owned()));
    }
    (described
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value)))
    .collect()
}

/// Fetches the first keys for tokens, and starts the threads for logins and reloads. Must be called before any thread is pinned.
pub(super) fn start(security: &Security, metrics: &Metrics) -> anyhow::Result<()> {
    for warning in &security.unused_settings {
        tracing::warn!("{warning}");
    }
    let (mut encrypted, mut has_logins) = (Vec::new(), false);
    for listener in &security.listeners {
        if let Some(sasl) = &listener.sasl {
            let started = sasl.start(metrics.sasl.clone());
            started.with_context(|| format!("listener {}", listener.name))?;
            has_logins = true;
        }
        encrypted.extend(listener.tls.clone().map(|tls| (listener.name.clone(), tls)));
    }
    if has_logins || !encrypted.is_empty() {
        workers::start().context("cannot start a thread")?;
    }
    if !encrypted.is_empty() {
        let client = security.replication_tls.clone();
        let reloading = tls::reload_in_background(encrypted, client, metrics.tls.clone());
        reloading.context("cannot start a thread")?;
    }
    Ok(())
}
