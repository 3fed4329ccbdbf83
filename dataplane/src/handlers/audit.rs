//! Writes the audit lines for the administrative changes that clients ask for.

use crate::io::Io;
use crate::request::access::Access;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::audit::{self, Actor, Change, PendingChanges, Verdict};
use control_api::calls::{Call, Outcome, Reply, Request};
use control_api::message::{ControlError, NewTopic, Response};
use wire::ErrorCode;

/// Writing a line is a system call.
pub(super) const STEPS_PER_LINE: usize = 16;

/// Sends a call to the controllers, and logs the result of each change in it.
pub(super) async fn call<I: Io, C: Call>(
    services: &Services<I>,
    access: &Access<'_>,
    call: C,
) -> Outcome<C> {
    let (request, decoder) = call.prepare();
    decoder.decode(send(services, access, request).await)
}

/// As [`call`]. An error of the whole call becomes the result of each item, and an empty call is
/// not sent.
pub(super) async fn call_batch<I: Io, T>(
    services: &Services<I>,
    access: &Access<'_>,
    call: impl Call<Reply = Vec<Result<T, ControlError>>>,
) -> Vec<Result<T, ControlError>>
where
    Vec<Result<T, ControlError>>: Reply,
{
    let (request, decoder) = call.prepare();
    let items = request.items().unwrap_or(1);
    if items == 0 {
        return Vec::new();
    }
    let results = decoder.decode(send(services, access, request).await);
    results.unwrap_or_else(|error| (0..items).map(|_| Err(error.clone())).collect())
}

async fn send<I: Io>(services: &Services<I>, access: &Access<'_>, request: Request) -> Response {
    let mut pace = Pace::default();
    let mut changes = Vec::new();
    for change in audit::changes(&request, &services.image()) {
        changes.push(change);
        pace.step().await;
    }
    let mut pending = PendingChanges::new(access.actor(), changes);
    let response = services.peers.call_controller(request).await;
    let response = response.unwrap_or_else(Response::Error);
    while pending.log_next(&response) {
        pace.steps(STEPS_PER_LINE).await;
    }
    response
}

/// For a call that was logged as started, and has been repeated until it was done.
pub(super) fn log_done<I: Io>(services: &Services<I>, access: &Access<'_>, call: impl Call) {
    let (request, _) = call.prepare();
    for change in audit::changes(&request, &services.image()) {
        access.actor().log(&change, &Verdict::Done);
    }
}

/// For a change that is not one call to the controllers. A refusal is not logged, because it may
/// cost the client nothing.
pub(super) fn log<T>(
    access: &Access<'_>,
    result: &Result<T, ErrorCode>,
    change: impl FnOnce() -> Change,
) {
    let verdict = match result {
        Ok(_) => Verdict::Done,
        Err(error @ (ErrorCode::RequestTimedOut | ErrorCode::CoordinatorNotAvailable)) => {
            Verdict::Unknown(error.name().to_owned())
        }
        Err(_) => return,
    };
    access.actor().log(&change(), &verdict);
}

/// Clients repeat the requests that create topics implicitly, so a refusal is not logged.
pub(super) fn log_implicit_topic<T>(
    actor: &Actor,
    topic: &NewTopic,
    result: &Result<T, ControlError>,
) {
    let verdict = (result.as_ref().err()).map_or(Verdict::Done, Verdict::of_error);
    if !matches!(verdict, Verdict::Refused(_)) {
        actor.log(&Change::of_new_topic(topic), &verdict);
    }
}
