//! Serves the requests for ACLs, SCRAM users, client quotas and endpoints: validates the items, splits them into commands and logs the changes.

use crate::command::{MetaCommand, PLAIN_COMMAND_BYTES_MAX, RegisteredBroker};
use crate::meta::MetaState;
use crate::node::Node;
use control_api::level::Level;
use control_api::message::{ControlError, Response};
use control_api::printable::Printable;
use control_api::security::acl::{Acl, AclFilter};
use control_api::security::quota::QuotaChange;
use control_api::security::scram::UserChange;
use control_api::security::size::{acl_bytes, entity_bytes, user_bytes};
use control_api::security::{Endpoint, check_endpoints};
use std::fmt::Display;
use tracing::info;

/// Leaves room for the item that fills a command. Short commands also keep the state machine responsive.
const BATCH_BYTES: usize = PLAIN_COMMAND_BYTES_MAX / 4;
/// Changes that one command logs one by one.
const LOGGED_ITEMS_MAX: usize = 100;

/// One item of a request that has a result for each item.
trait Item: Clone {
    const LOG_MESSAGE: &'static str;

    fn check(&self) -> Result<(), String>;
    /// At least what it adds to a command.
    fn bytes(&self) -> usize;
    fn command(items: Vec<Self>) -> MetaCommand;
    /// For the log. Holds no secret.
    fn describe(&self) -> String;
}

impl Item for Acl {
    const LOG_MESSAGE: &'static str = "ACL created";

    fn check(&self) -> Result<(), String> {
        self.validate()
    }

    fn bytes(&self) -> usize {
        acl_bytes(&self.pattern, &self.entry)
    }

    fn command(items: Vec<Self>) -> MetaCommand {
        MetaCommand::CreateAcls(items)
    }

    fn describe(&self) -> String {
        self.to_string()
    }
}

impl Item for UserChange {
    const LOG_MESSAGE: &'static str = "user changed";

    fn check(&self) -> Result<(), String> {
        self.validate()
    }

    fn bytes(&self) -> usize {
        let credentials = self.credentials.iter().filter_map(|it| it.1.as_ref());
        128 + self.name.len() + user_bytes("", credentials)
    }

    fn command(items: Vec<Self>) -> MetaCommand {
        MetaCommand::AlterUsers(items)
    }

    fn describe(&self) -> String {
        let changes = self.credentials.iter().map(|(mechanism, credential)| {
            let verb = credential.as_ref().map_or("deleted", |_| "set");
            format!(" {mechanism} {verb}")
        });
        format!("{}:{}", Printable(&self.name), changes.collect::<String>())
    }
}

impl Item for QuotaChange {
    const LOG_MESSAGE: &'static str = "quota changed";

    fn check(&self) -> Result<(), String> {
        self.validate()
    }

    fn bytes(&self) -> usize {
        entity_bytes(&self.entity)
    }

    fn command(items: Vec<Self>) -> MetaCommand {
        MetaCommand::AlterQuotas(items)
    }

    fn describe(&self) -> String {
        let changes = self.values.iter().map(|(key, value)| match value {
            Some(value) => format!(" {}={}", key.name(), value.get()),
            None => format!(" {} deleted", key.name()),
        });
        format!("{}:{}", self.entity, changes.collect::<String>())
    }
}

/// Existing ACLs are not proposed again, so a large request that timed out makes progress each time it is repeated.
pub(crate) async fn create_acls(node: &Node, acls: Vec<Acl>) -> Result<Response, ControlError> {
    require_level(node)?;
    node.meta.read_barrier().await?;
    let security = node.meta.shared.read(|it| it.image().security.clone());
    propose_items(node, acls, |acl| security.has_acl(acl), false).await
}

pub(crate) async fn delete_acls(
    node: &Node,
    filters: Vec<AclFilter>,
) -> Result<Response, ControlError> {
    require_level(node)?;
    let response = node.change(MetaCommand::DeleteAcls(filters), false).await?;
    if let Response::AclsDeleted(results) = &response {
        log_changes("ACL deleted", results.iter().flatten().flatten(), |acl| acl);
    }
    Ok(response)
}

pub(crate) async fn alter_users(
    node: &Node,
    changes: Vec<UserChange>,
) -> Result<Response, ControlError> {
    require_level(node)?;
    propose_items(node, changes, |_| false, false).await
}

pub(crate) async fn alter_quotas(
    node: &Node,
    changes: Vec<QuotaChange>,
    validate_only: bool,
) -> Result<Response, ControlError> {
    require_level(node)?;
    propose_items(node, changes, |_| false, validate_only).await
}

pub(crate) async fn set_endpoints(
    node: &Node,
    broker: RegisteredBroker,
    endpoints: Vec<Endpoint>,
) -> Result<Response, ControlError> {
    require_level(node)?;
    check_endpoints(&endpoints).map_err(ControlError::InvalidRequest)?;
    let command = MetaCommand::SetEndpoints { broker, endpoints };
    node.change(command, false).await
}

pub(crate) async fn describe(node: &Node, linearizable: bool) -> Result<Response, ControlError> {
    if linearizable {
        require_level(node)?;
        node.meta.read_barrier().await?;
    }
    let security = node.meta.shared.read(|it| it.image().security.clone());
    Ok(Response::Security(security.summary()))
}

fn require_level(node: &Node) -> Result<(), ControlError> {
    node.meta.require_leader()?;
    match node.meta.shared.read(MetaState::feature_level) {
        // The cluster is being formed, and the client retries.
        Level(0) => Err(ControlError::Unavailable),
        level if level < Level::SECURITY => Err(ControlError::UnsupportedVersion),
        _ => Ok(()),
    }
}

/// Proposes the valid items in order, except those for which `is_done` holds.
async fn propose_items<T: Item>(
    node: &Node,
    items: Vec<T>,
    is_done: impl Fn(&T) -> bool,
    validate_only: bool,
) -> Result<Response, ControlError> {
    let check = |item: &T| item.check().map_err(ControlError::InvalidRequest);
    let mut results: Vec<_> = items.iter().map(check).collect();
    let places = (0..items.len()).filter(|&it| results[it].is_ok() && !is_done(&items[it]));
    let batches = split(&items, places);
    for batch in batches {
        let command = T::command(batch.iter().map(|&it| items[it].clone()).collect());
        let applied = match node.change(command, validate_only).await? {
            Response::Done(applied) => applied,
            other => return Ok(other),
        };
        for (&place, result) in batch.iter().zip(applied) {
            results[place] = result;
        }
        if !validate_only {
            let changed = batch.iter().filter(|&&it| results[it].is_ok());
            log_changes(T::LOG_MESSAGE, changed, |&it| items[it].describe());
        }
    }
    Ok(Response::Done(results))
}

/// Groups the places of items so that each group fits a command.
fn split<T: Item>(items: &[T], places: impl Iterator<Item = usize>) -> Vec<Vec<usize>> {
    let mut batches: Vec<Vec<usize>> = Vec::new();
    let mut bytes = 0;
    for place in places {
        match batches.last_mut().filter(|_| bytes < BATCH_BYTES) {
            Some(batch) => batch.push(place),
            None => {
                batches.push(vec![place]);
                bytes = 0;
            }
        }
        bytes += items[place].bytes();
    }
    batches
}

fn log_changes<T, D: Display>(
    message: &str,
    mut changes: impl Iterator<Item = T>,
    describe: impl Fn(T) -> D,
) {
    for change in changes.by_ref().take(LOGGED_ITEMS_MAX) {
        let change = describe(change);
        info!(%change, "{message}");
    }
    let more = changes.count();
    if more > 0 {
        info!(more, "{message}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::proposed;
    use crate::testing::security::{acl, quota_change, user_change};
    use control_api::security::NAME_BYTES_MAX;

    fn check_split<T: Item>(item: T, count: usize) {
        assert_eq!(item.check(), Ok(()));
        let items = vec![item; count];
        let batches = split(&items, 0..count);
        assert!(batches.len() > 1);
        assert_eq!(batches.concat(), (0..count).collect::<Vec<_>>());
        let first = T::command(items[..batches[0].len()].to_vec());
        assert!(proposed(&first, Level::SECURITY).is_ok());
        let refused = Err(ControlError::UnsupportedVersion);
        assert_eq!(proposed(&first, Level(8)), refused);
    }

    #[test]
    fn large_requests_are_split_into_commands_that_may_be_proposed() {
        check_split(acl("t", "a"), 30_000);
        let long = "x".repeat(NAME_BYTES_MAX - 5);
        check_split(acl(&long, &long), 100);
        check_split(user_change("a"), 5_000);
        check_split(user_change(&long), 100);
        check_split(quota_change("a"), 30_000);
    }
}
