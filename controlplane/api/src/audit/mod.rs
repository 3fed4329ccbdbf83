//! The audit log of administrative changes: one line for each, with who asked and the result.
//!
//! The process that authenticated the requester writes it: a broker for a Kafka client, and a
//! controller for an operator's command.

mod describe;

pub use self::describe::changes;
use crate::message::{ControlError, Response};
use crate::partitions::ElectionRefusal;
use crate::retained::Deleter;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::fmt::Display;
use std::net::SocketAddr;

const NAME_CHARACTERS_MAX: usize = 256;
const TEXT_CHARACTERS_MAX: usize = 2_048;
/// Only a change that may have been made gets this many.
const DETAILS_CHARACTERS_MAX: usize = 65_536;

/// The principal and connection that request a change.
#[derive(Clone, Debug)]
pub struct Actor {
    principal: String,
    address: SocketAddr,
    client_id: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    action: &'static str,
    resource: String,
    details: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Done,
    /// The change has begun, and waits for this.
    Started(String),
    Refused(String),
    /// The change may or may not have been made.
    Unknown(String),
}

/// Changes that were sent to the controllers. Dropping it logs those that have no result.
#[derive(Debug)]
pub struct PendingChanges {
    actor: Actor,
    changes: VecDeque<Change>,
    logged: usize,
}

impl Actor {
    pub fn new(principal: &str, address: SocketAddr, client_id: &str) -> Self {
        Actor {
            principal: shorten(principal, NAME_CHARACTERS_MAX).into_owned(),
            address: SocketAddr::new(address.ip().to_canonical(), address.port()),
            client_id: shorten(client_id, NAME_CHARACTERS_MAX).into_owned(),
        }
    }

    pub fn deleter(&self) -> Deleter {
        Deleter {
            principal: self.principal.clone(),
            client: format!("{} {}", self.address.ip(), self.client_id),
        }
    }

    pub fn log(&self, change: &Change, verdict: &Verdict) {
        let (result, reason) = match verdict {
            Verdict::Done => ("done", None),
            Verdict::Started(reason) => ("started", Some(reason)),
            Verdict::Refused(reason) => ("refused", Some(reason)),
            Verdict::Unknown(reason) => ("unknown", Some(reason)),
        };
        let reason = reason.map(|it| shorten(it, NAME_CHARACTERS_MAX));
        let details = match verdict {
            Verdict::Refused(_) => shorten(&change.details, TEXT_CHARACTERS_MAX),
            _ => shorten(&change.details, DETAILS_CHARACTERS_MAX),
        };
        tracing::info!(
            principal = self.principal.as_str(),
            address = %self.address,
            client_id = self.client_id.as_str(),
            action = change.action,
            resource = change.resource.as_str(),
            details = &*details,
            result,
            reason = reason.as_deref(),
            "administrative change"
        );
    }
}

impl Change {
    pub fn new(action: &'static str, resource: impl Display, details: impl Display) -> Self {
        Change {
            action,
            resource: shorten(&resource.to_string(), TEXT_CHARACTERS_MAX).into_owned(),
            details: details.to_string(),
        }
    }

    /// The controller client repeats a slow request, and the second attempt does not find what the
    /// first one deleted.
    fn may_have_caused(&self, error: &ControlError) -> bool {
        match error {
            ControlError::UnknownTopic => self.action == "delete_topic",
            ControlError::UnknownCredential => self.action == "alter_user",
            ControlError::UnknownBroker => self.action == "unregister_broker",
            _ => false,
        }
    }

    /// Adds what the change at `index` affected to its details, and returns its result.
    fn complete(&mut self, response: &Response, index: usize) -> Verdict {
        fn error_at<T, E>(results: &[Result<T, E>], index: usize) -> Option<&E> {
            results.get(index)?.as_ref().err()
        }
        let error = match response {
            Response::Error(error) => Some(error),
            Response::Done(results) => error_at(results, index),
            Response::Topics(results) => error_at(results, index),
            Response::AclsDeleted(results) => {
                if let Some(Ok(acls)) = results.get(index) {
                    self.add_list("deleted", acls.iter());
                }
                error_at(results, index)
            }
            Response::Pending(reason) => return Verdict::Started(reason.clone()),
            Response::PartitionsReassigned(results) => {
                let refusal = error_at(results, index);
                return refusal.map_or(Verdict::Done, |it| Verdict::Refused(it.to_string()));
            }
            Response::LeadersElected(results) if self.resource == describe::ALL => {
                let elected = results.iter().filter(|(_, _, result)| result.is_ok());
                self.add_list(
                    "elected",
                    elected.map(|(id, number, _)| format!("{id}-{number}")),
                );
                None
            }
            Response::LeadersElected(results) => match results.get(index) {
                Some((_, _, Err(refusal))) if *refusal != ElectionRefusal::NotNeeded => {
                    return Verdict::Refused(refusal.to_string());
                }
                _ => None,
            },
            _ => return Verdict::Unknown("unexpected response".to_owned()),
        };
        match error {
            None => Verdict::Done,
            Some(error) if self.may_have_caused(error) => Verdict::Unknown(error.to_string()),
            Some(error) => Verdict::of_error(error),
        }
    }

    fn add_list(&mut self, name: &str, items: impl Iterator<Item = impl Display>) {
        let items = Vec::from_iter(items.map(|it| it.to_string()));
        self.details += &format!(" {name}={} [{}]", items.len(), items.join("; "));
    }
}

impl Verdict {
    pub fn of_error(error: &ControlError) -> Self {
        match error {
            ControlError::Unavailable | ControlError::NotLeader { .. } => {
                Verdict::Unknown(error.to_string())
            }
            _ => Verdict::Refused(error.to_string()),
        }
    }
}

impl PendingChanges {
    pub fn new(actor: Actor, changes: Vec<Change>) -> Self {
        PendingChanges {
            actor,
            changes: changes.into(),
            logged: 0,
        }
    }

    /// Logs the result of the next change. Returns false if none was left.
    pub fn log_next(&mut self, response: &Response) -> bool {
        let Some(mut change) = self.changes.pop_front() else {
            return false;
        };
        let verdict = change.complete(response, self.logged);
        self.actor.log(&change, &verdict);
        self.logged += 1;
        true
    }

    /// For a request that is known to be repeated.
    pub fn discard(mut self) {
        self.changes.clear();
    }
}

impl Drop for PendingChanges {
    fn drop(&mut self) {
        for change in &self.changes {
            let verdict = Verdict::Unknown("no response in time".to_owned());
            self.actor.log(change, &verdict);
        }
    }
}

/// Keeps both ends, because padding may be at either.
fn shorten(text: &str, characters_max: usize) -> Cow<'_, str> {
    let mut starts = text.char_indices().map(|(start, _)| start);
    let half = characters_max / 2;
    match starts.nth(half).zip(starts.nth_back(half - 1)) {
        Some((head_end, tail_start)) => {
            format!("{}...{}", &text[..head_end], &text[tail_start..]).into()
        }
        None => text.into(),
    }
}
