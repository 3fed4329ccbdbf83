//! Lists, creates and deletes SCRAM users through the controllers, which needs no broker and no Kafka login.

use super::answers::{Answer, Form, print};
use crate::output::Table;
use anyhow::{Context, bail};
use control_api::calls::{AlterUsers, CreateAcls, DescribeSecurity};
use control_api::client::ControlClient;
use control_api::security::UserSummary;
use control_api::security::acl::Acl;
use control_api::security::scram::{ScramCredential, ScramMechanism, UserChange};
use process_support::printable::Printable;
use serde_json::json;
use std::time::Duration;

/// Long enough for a new cluster to be formed.
const CALL_TIME_MAX: Duration = Duration::from_secs(10);

/// One row for each credential.
pub(crate) async fn list_users(client: &ControlClient, form: Form) -> anyhow::Result<Answer> {
    let mut table = Table::new(&["user", "mechanism", "iterations"]);
    for user in users(client).await.context("cannot list the users")? {
        for (mechanism, iterations) in user.iterations {
            table.row([json!(user.name), json!(mechanism.name()), json!(iterations)]);
        }
    }
    Ok(print(&table, form))
}

/// It leaves a cluster that has users as it is.
pub(crate) async fn create_first_user(
    client: &ControlClient,
    name: &str,
    password: &[u8],
) -> anyhow::Result<()> {
    if !users(client)
        .await
        .context("cannot list the users")?
        .is_empty()
    {
        return Ok(());
    }
    let iterations = control_api::security::scram::ITERATIONS_MIN;
    create_user(client, name, password, &ScramMechanism::VALUES, iterations).await
}

/// Leaves an existing user as it is, with its ACLs. Returns whether it was created.
pub(crate) async fn create_service_user(
    client: &ControlClient,
    name: &str,
    password: &[u8],
    acls: Vec<Acl>,
) -> anyhow::Result<bool> {
    let failed = || format!("cannot create user {}", Printable(name));
    let known = mechanisms_of(client, name).await.with_context(failed)?;
    if !known.is_empty() {
        return Ok(false);
    }
    // First, so that a repeated command completes an interrupted one.
    let results = client.call(CreateAcls(acls), CALL_TIME_MAX).await;
    for result in results.with_context(failed)? {
        result.with_context(failed)?;
    }
    let iterations = control_api::security::scram::ITERATIONS_MIN;
    create_user(client, name, password, &ScramMechanism::VALUES, iterations).await?;
    Ok(true)
}

/// Also replaces the password of an existing user. Its credentials for other mechanisms are deleted, so the old password stops working.
pub(crate) async fn create_user(
    client: &ControlClient,
    name: &str,
    password: &[u8],
    mechanisms: &[ScramMechanism],
    iterations: u32,
) -> anyhow::Result<()> {
    let failed = || format!("cannot create user {}", Printable(name));
    let known = mechanisms_of(client, name).await.with_context(failed)?;
    let credential = |mechanism| {
        let salt = rand::random::<[u8; 32]>().to_vec();
        ScramCredential::from_password(mechanism, salt, iterations, password)
    };
    let changed = ScramMechanism::VALUES.into_iter();
    let changed = changed.filter(|it| mechanisms.contains(it) || known.contains(it));
    let credentials = changed.map(|it| (it, mechanisms.contains(&it).then(|| credential(it))));
    let altered = alter(client, name, credentials.collect()).await;
    altered.with_context(failed)
}

pub(crate) async fn delete_user(client: &ControlClient, name: &str) -> anyhow::Result<()> {
    let failed = || format!("cannot delete user {}", Printable(name));
    let known = mechanisms_of(client, name).await.with_context(failed)?;
    if known.is_empty() {
        bail!("{}: no such user", failed());
    }
    let credentials = known.into_iter().map(|mechanism| (mechanism, None));
    let altered = alter(client, name, credentials.collect()).await;
    altered.with_context(failed)
}

async fn alter(
    client: &ControlClient,
    name: &str,
    credentials: Vec<(ScramMechanism, Option<ScramCredential>)>,
) -> anyhow::Result<()> {
    let name = name.to_owned();
    let request = AlterUsers(vec![UserChange { name, credentials }]);
    Ok(client.call(request, CALL_TIME_MAX).await?.remove(0)?)
}

async fn mechanisms_of(client: &ControlClient, name: &str) -> anyhow::Result<Vec<ScramMechanism>> {
    let user = users(client).await?.into_iter().find(|it| it.name == name);
    let credentials = user.into_iter().flat_map(|user| user.iterations);
    Ok(credentials.map(|(mechanism, _)| mechanism).collect())
}

async fn users(client: &ControlClient) -> anyhow::Result<Vec<UserSummary>> {
    let request = DescribeSecurity { linearizable: true };
    Ok(client.call(request, CALL_TIME_MAX).await?.users)
}
