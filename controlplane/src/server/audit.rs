//! Writes the audit lines for the changes that one operator's connection asks for.

use crate::handlers::{Backend, Handlers};
use control_api::audit::{self, Actor, Change, PendingChanges};
use control_api::message::{ControlError, Request, Response};
use std::net::SocketAddr;

pub(crate) struct OperatorAudit {
    actor: Actor,
    /// A command repeats a quorum change until it is done. Only its first `Pending` is logged.
    started: Vec<Change>,
}

impl OperatorAudit {
    /// Without a certificate, an operator is known only to have the cluster's secret.
    pub(crate) fn new(certificate_subject: Option<String>, address: SocketAddr) -> Self {
        let principal = match certificate_subject {
            Some(subject) => format!("Operator:{subject}"),
            None => "Operator".to_owned(),
        };
        OperatorAudit {
            actor: Actor::new(&principal, address, ""),
            started: Vec::new(),
        }
    }

    pub(crate) async fn record(
        &mut self,
        changes: Vec<Change>,
        serving: impl Future<Output = Response>,
    ) -> Response {
        let mut pending = PendingChanges::new(self.actor.clone(), changes.clone());
        let response = serving.await;
        let is_repeated = match &response {
            Response::Error(ControlError::NotLeader { .. }) => true,
            Response::Pending(_) => std::mem::replace(&mut self.started, changes) == self.started,
            _ => false,
        };
        if is_repeated {
            pending.discard();
            return response;
        }
        while pending.log_next(&response) {
            tokio::task::coop::consume_budget().await;
        }
        response
    }
}

pub(crate) fn changes<B: Backend>(handlers: &Handlers<B>, request: &Request) -> Vec<Change> {
    (handlers.0).meta(|state| audit::changes(request, state.image()).collect())
}
