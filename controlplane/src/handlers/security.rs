//! Serves the requests for ACLs, SCRAM users, client quotas and endpoints: validates the items, splits them into commands and logs the changes.

use super::{Backend, Handlers, RaftGroup};
use crate::command::{MetaCommand, PLAIN_COMMAND_BYTES_MAX};
use control_api::calls::{
    AlterQuotas, AlterUsers, CreateAcls, DeleteAcls, DescribeSecurity, Handler, Outcome, Results,
    SetEndpoints,
};
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::message::ControlError;
use control_api::partitions::in_sync_needed;
use control_api::security::acl::Acl;
use control_api::security::check_endpoints;
use control_api::security::quota::QuotaChange;
use control_api::security::scram::UserChange;
use control_api::security::size::{acl_bytes, entity_bytes, user_bytes};
use process_support::printable::Printable;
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
impl<B: Backend> Handler<CreateAcls> for Handlers<B> {
    async fn handle(&self, CreateAcls(acls): CreateAcls) -> Outcome<CreateAcls> {
        self.require_serving_level()?;
        let security = self.read_meta(|it| it.image().security.clone()).await?;
        if security.acls.is_empty() {
            self.check_authorizers()?;
        }
        propose_items(self, acls, |acl| security.has_acl(acl), false).await
    }
}

impl<B: Backend> Handlers<B> {
    /// The first ACL stops the brokers that have no authorizer. Fails if that would be an outage.
    fn check_authorizers(&self) -> Result<(), ControlError> {
        let image = self.0.meta(|state| state.image().clone());
        let (stopping, staying): (Vec<BrokerId>, Vec<BrokerId>) = {
            let sessions = self.0.state().sessions();
            let ids = image.live_brokers().map(|it| it.id);
            ids.partition(|id| sessions.refuses_acls(*id))
        };
        if stopping.is_empty() || !(staying.is_empty() || needs_any(&image, &stopping)) {
            return Ok(());
        }
        let ids = Vec::from_iter(stopping.iter().map(BrokerId::to_string));
        Err(ControlError::InvalidRequest(format!(
            "These brokers have no authorizer, so an ACL would stop them: {}. Set their \
             authorizer_class_name first.",
            ids.join(", ")
        )))
    }
}

/// Whether a partition would lose its leader or its minimum ISR without these brokers.
fn needs_any(image: &MetadataImage, brokers: &[BrokerId]) -> bool {
    image.topics.values().any(|topic| {
        topic.partitions.iter().any(|record| {
            let others = record.in_sync.iter().filter(|id| !brokers.contains(id));
            let needed = in_sync_needed(image, topic, record.replicas.len()).max(1);
            others.count() < needed.min(record.in_sync.len())
        })
    })
}

impl<B: Backend> Handler<DeleteAcls> for Handlers<B> {
    async fn handle(&self, DeleteAcls(filters): DeleteAcls) -> Outcome<DeleteAcls> {
        self.require_serving_level()?;
        let command = MetaCommand::DeleteAcls(filters);
        let results: Vec<Result<Vec<Acl>, ControlError>> = self.change_meta(command).await?;
        log_changes("ACL deleted", results.iter().flatten().flatten(), |acl| acl);
        Ok(results)
    }
}

impl<B: Backend> Handler<AlterUsers> for Handlers<B> {
    async fn handle(&self, AlterUsers(changes): AlterUsers) -> Outcome<AlterUsers> {
        self.require_serving_level()?;
        propose_items(self, changes, |_| false, false).await
    }
}

impl<B: Backend> Handler<AlterQuotas> for Handlers<B> {
    async fn handle(&self, call: AlterQuotas) -> Outcome<AlterQuotas> {
        self.require_serving_level()?;
        propose_items(self, call.changes, |_| false, call.validate_only).await
    }
}

impl<B: Backend> Handler<SetEndpoints> for Handlers<B> {
    async fn handle(&self, call: SetEndpoints) -> Outcome<SetEndpoints> {
        self.require_serving_level()?;
        let SetEndpoints { broker, endpoints } = call;
        check_endpoints(&endpoints).map_err(ControlError::InvalidRequest)?;
        self.change_meta(MetaCommand::SetEndpoints { broker, endpoints })
            .await
    }
}

impl<B: Backend> Handler<DescribeSecurity> for Handlers<B> {
    async fn handle(&self, call: DescribeSecurity) -> Outcome<DescribeSecurity> {
        if call.linearizable {
            self.require_serving_level()?;
            self.0.read_barrier(RaftGroup::Meta).await?;
        }
        let security = self.0.meta(|it| it.image().security.clone());
        self.0.run_blocking(move || security.summary()).await
    }
}

/// Proposes the valid items in order, except those for which `is_done` holds.
async fn propose_items<B: Backend, T: Item>(
    handlers: &Handlers<B>,
    items: Vec<T>,
    is_done: impl Fn(&T) -> bool,
    validate_only: bool,
) -> Result<Results, ControlError> {
    let check = |item: &T| item.check().map_err(ControlError::InvalidRequest);
    let mut results: Vec<_> = items.iter().map(check).collect();
    let places = (0..items.len()).filter(|&it| results[it].is_ok() && !is_done(&items[it]));
    let batches = split(&items, places);
    for batch in batches {
        let command = T::command(batch.iter().map(|&it| items[it].clone()).collect());
        let applied: Results = handlers.change_or_validate(command, validate_only).await?;
        for (&place, result) in batch.iter().zip(applied) {
            results[place] = result;
        }
        if !validate_only {
            let changed = batch.iter().filter(|&&it| results[it].is_ok());
            log_changes(T::LOG_MESSAGE, changed, |&it| items[it].describe());
        }
    }
    Ok(results)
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
    use control_api::level::Level;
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
