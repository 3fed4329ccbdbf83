//! `millrace-controller configs` and `millrace-controller user`, which need no broker.

use super::args::{ConfigsCommand, UserCommand};
use super::deletions;
use crate::control::args::AskArgs;
use crate::control::{client, configs, form, report_json, show, users};
use crate::password;
use config_tables::advice::broker_warning;
use control_api::security::scram::ScramMechanism;
use serde_json::json;
use std::process::ExitCode;

pub(super) async fn configs(
    command: Option<ConfigsCommand>,
    ask: AskArgs,
) -> anyhow::Result<ExitCode> {
    match command {
        None => {
            let form = form(ask.json);
            Ok(show(configs::configs(&client(ask)?, form).await?))
        }
        Some(ConfigsCommand::Set {
            settings,
            confirmation,
            ask,
        }) => {
            let json = ask.json;
            let client = client(ask)?;
            let settings = deletions::confirm_configs(&client, &settings, confirmation).await?;
            configs::set_configs(&client, &settings).await?;
            let set = settings.iter().filter(|(_, value)| !value.is_empty());
            for warning in set.filter_map(|(name, value)| broker_warning(name, value)) {
                eprintln!("warning: {warning}");
            }
            let names = Vec::from_iter(settings.iter().map(|(name, _)| name));
            Ok(report_json(json, &json!({ "changed": names })))
        }
    }
}

pub(super) async fn user(command: UserCommand) -> anyhow::Result<ExitCode> {
    match command {
        UserCommand::Create {
            name,
            password_file,
            mechanism,
            iterations,
            ask,
        } => {
            password::check_user_name(&name)?;
            let json = ask.json;
            let client = client(ask)?;
            let password = password::read(password_file.as_deref())?;
            let mechanisms = mechanism.map_or(ScramMechanism::VALUES.to_vec(), |only| vec![only]);
            let password = password.as_bytes();
            users::create_user(&client, &name, password, &mechanisms, iterations).await?;
            Ok(report_json(
                json,
                &json!({ "user": name, "status": "stored" }),
            ))
        }
        UserCommand::Delete { name, ask } => {
            let json = ask.json;
            users::delete_user(&client(ask)?, &name).await?;
            Ok(report_json(
                json,
                &json!({ "user": name, "status": "deleted" }),
            ))
        }
        UserCommand::List(ask) => {
            let form = form(ask.json);
            Ok(show(users::list_users(&client(ask)?, form).await?))
        }
    }
}
