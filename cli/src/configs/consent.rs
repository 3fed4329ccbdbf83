//! Decides whether a change of configs needs the user's confirmation, and asks for it.

use super::retention::{describe_loss, find_tightened};
use super::units::{Change, Setting};
use crate::confirm::Confirmation;
use crate::model::records::name_all;
use anyhow::Result;
use kafka_client::Client;
use kafka_client::configs::Resource;
use std::fmt::Display;

#[derive(Clone, Copy)]
pub(crate) struct Consent<'a> {
    pub(crate) confirmation: Confirmation,
    pub(crate) cluster: &'a dyn Display,
}

/// Effects that are probably mistakes, so that even a script must confirm them. Each completes the
/// sentence "This ...".
#[derive(Default)]
pub(crate) struct Doubts(Vec<String>);

impl Doubts {
    pub(crate) fn of<'a>(settings: impl IntoIterator<Item = &'a Setting>) -> Doubts {
        let short = settings.into_iter().filter(|it| it.is_doubtful_retention());
        let effects = short.map(|Setting { key, value, .. }| {
            let value = value.trim();
            format!(
                "sets {key} to only {value} milliseconds (write a unit, as in {value}ms or {value}d)"
            )
        });
        Doubts(effects.collect())
    }

    /// Adds the configs that an import resets because its file omits them, if topics then keep less.
    pub(super) async fn add_omissions(
        &mut self,
        client: &mut Client,
        resource: Resource<'_>,
        changes: &[Change<'_>],
    ) {
        for change in changes.iter().filter(|(_, value)| value.is_none()) {
            let topics = match find_tightened(client, resource, &[*change]).await {
                Ok(found) if found.is_empty() => continue,
                Ok(found) => name_all("topic", &Vec::from_iter(found.keys())),
                Err(_) => "topics".to_owned(),
            };
            self.0.push(format!(
                "resets {}, which the file omits, so that {topics} may keep fewer records",
                change.0
            ));
        }
    }
}

/// What the changes would delete, to complete the sentence "This ...".
pub(crate) async fn find_loss(
    client: &mut Client,
    resource: Resource<'_>,
    changes: &[Change<'_>],
) -> Result<Option<String>> {
    let tightened = find_tightened(client, resource, changes).await?;
    describe_loss(client, &tightened).await
}

impl Consent<'_> {
    /// Asks if there is a loss, if it is unknown, or if there are doubts.
    pub(crate) fn ask_about(self, doubts: Doubts, loss: Result<Option<String>>) -> Result<()> {
        let loss = loss.unwrap_or_else(|error| {
            Some(format!(
                "may delete records, which cannot be counted ({error:#})"
            ))
        });
        self.ask(doubts, loss)
    }

    /// `loss` completes the sentence "This ...". By itself, it does not stop a script.
    pub(crate) fn ask(self, Doubts(mut effects): Doubts, loss: Option<String>) -> Result<()> {
        let has_doubts = !effects.is_empty();
        effects.extend(loss);
        let effect = effects.join(", and ");
        if effects.is_empty() {
            Ok(())
        } else if has_doubts && !self.confirmation.is_possible() {
            self.confirmation.ask(self.cluster, &effect)
        } else {
            self.confirmation.ask_on_terminal(self.cluster, &effect)
        }
    }
}
