//! The forms in which feature levels up to 11 store and send today's types. They never change.
//!
//! Only decoders, encoders and `apply` import this module. The old forms also arrive at level 12,
//! from a command-line tool or from a broker whose metadata is behind, so a conversion loses nothing.

pub mod alteration;
pub(crate) mod export;
pub(crate) mod failures;
pub mod imports;
pub(crate) mod log_ends;
pub(crate) mod mirror_report;
pub(crate) mod mirrored_topic;
pub mod owners;
pub mod reversal;
pub mod share;
pub mod unversioned;

use crate::message::{Request, Response};

/// The request as which this one is sent below level 12, unless that is its own kind.
pub(crate) fn downgrade_request(request: &Request) -> Option<Request> {
    match request {
        Request::BeginExport { token } => Some(export::begin_request(*token)),
        Request::ReadExport { token, number } => Some(export::read_request(*token, *number)),
        Request::ReportOwners(reports) => Some(owners::downgrade_request(reports)),
        Request::ChangeMirror { name, change } => alteration::downgrade_request(name, change),
        Request::ReverseTopic { name, reversal } => {
            Some(reversal::downgrade_request(name, reversal))
        }
        _ => None,
    }
}

pub(crate) fn upgrade_request(request: Request) -> Request {
    let upgraded = match &request {
        Request::ExportOffsets { after: Some(key) } => export::upgrade_request(key),
        Request::ChangeGroups(changes) => owners::upgrade_request(changes),
        Request::ChangeMirror { name, change } => alteration::upgrade_request(name, change),
        Request::AddMirroredTopics { name, topics } => reversal::upgrade_request(name, topics),
        _ => None,
    };
    upgraded.unwrap_or(request)
}

/// Other calls get the result too, so the reply type of the call converts it back.
pub(crate) fn downgrade_response(response: &Response) -> Option<Response> {
    match response {
        Response::ExportBegun => Some(Response::OffsetPage(Default::default())),
        Response::ExportPage(page) => Some(Response::OffsetPage(export::downgrade_page(page))),
        _ => None,
    }
}
