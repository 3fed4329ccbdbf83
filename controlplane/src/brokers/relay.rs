//! Forwards the requests of brokers that reach this controller, but not the Raft leader.

use control_api::client::{ClientError, ControlClient};
use control_api::message::{ControlError, Request, Response};
use std::time::Duration;

/// A broker waits slightly longer.
const DEADLINE: Duration = Duration::from_millis(1_400);

pub(crate) struct Relay {
    /// No other request may delay a heartbeat.
    heartbeats: ControlClient,
    others: ControlClient,
}

impl Relay {
    pub(crate) fn new(client: impl Fn() -> ControlClient) -> Self {
        Relay {
            heartbeats: client(),
            others: client(),
        }
    }

    /// `leader` is the address of the leader of the request's group, if it is known.
    pub(crate) async fn forward(&self, request: Request, leader: Option<String>) -> Response {
        let client = match request {
            Request::Heartbeat(_) => &self.heartbeats,
            _ => &self.others,
        };
        if leader.is_some() {
            client.learn_leader(request.group(), leader);
        }
        match client.call(request, DEADLINE).await {
            Ok(response) => response,
            Err(ClientError::Refused(error)) => Response::Error(error),
            Err(error @ ClientError::TooLarge(_)) => {
                Response::Error(ControlError::InvalidRequest(error.to_string()))
            }
            Err(ClientError::Unavailable(_) | ClientError::StreamEnded(_)) => {
                Response::Error(ControlError::Unavailable)
            }
        }
    }
}
