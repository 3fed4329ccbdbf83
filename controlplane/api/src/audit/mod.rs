//! The audit log of administrative changes: one line for each, with who asked and the result.
//!
//! The process that authenticated the requester writes it: a broker for a Kafka client, and a
//! controller for an operator's command.

mod describe;

pub use self::describe::changes;
use crate::message::{ControlError, Response};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::fmt::Display;
use std::net::SocketAddr;

const NAME_CHARACTERS_MAX: usize = 256;
const TEXT_CHARACTERS_MAX: usize = 2_048;

/// Who asks for changes.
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
#[non_exhaustive]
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
            address,
            client_id: shorten(client_id, NAME_CHARACTERS_MAX).into_owned(),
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
        tracing::info!(
            principal = self.principal.as_str(),
            address = %self.address,
            client_id = self.client_id.as_str(),
            action = change.action,
            resource = change.resource.as_str(),
            details = change.details.as_str(),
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
            details: shorten(&details.to_string(), TEXT_CHARACTERS_MAX).into_owned(),
        }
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

    /// Of the request's change at `index`.
    fn of_response(response: &Response, index: usize) -> Self {
        fn error_at<T, E>(results: &[Result<T, E>], index: usize) -> Option<&E> {
            results.get(index)?.as_ref().err()
        }
        let refused = |reason: &dyn Display| Verdict::Refused(reason.to_string());
        let verdict = match response {
            Response::Error(error) => Some(Self::of_error(error)),
            Response::Pending(reason) => Some(Verdict::Started(reason.clone())),
            Response::Done(results) => error_at(results, index).map(Self::of_error),
            Response::Topics(results) => error_at(results, index).map(Self::of_error),
            Response::AclsDeleted(results) => error_at(results, index).map(Self::of_error),
            Response::PartitionsReassigned(results) => {
                error_at(results, index).map(|it| refused(it))
            }
            Response::LeadersElected(results) => {
                let error = results.get(index).and_then(|it| it.2.as_ref().err());
                error.map(|it| refused(it))
            }
            _ => Some(Verdict::Unknown("unexpected response".to_owned())),
        };
        verdict.unwrap_or(Verdict::Done)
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
        let Some(change) = self.changes.pop_front() else {
            return false;
        };
        let verdict = match response {
            // The results are those of single partitions, and the change is for all.
            Response::LeadersElected(_) if change.resource == describe::ALL => Verdict::Done,
            _ => Verdict::of_response(response, self.logged),
        };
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

fn shorten(text: &str, characters_max: usize) -> Cow<'_, str> {
    match text.char_indices().nth(characters_max) {
        Some((end, _)) => format!("{}...", &text[..end]).into(),
        None => text.into(),
    }
}
