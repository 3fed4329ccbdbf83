//! Samples of the messages and the state of feature level 12.

use super::values::{BROKER, CLOCK, TOPIC};
use crate::command::MetaCommand;
use control_api::clock::{ClockStatus, Server};
use control_api::image::MetadataEvent;
use control_api::latency::RoundTrip;
use control_api::message::{Request, Response};
use control_api::server_security::ServerSecurity;

pub(super) const STATE: &str = "state-MetaState-SafeDefaults.6";

pub(super) fn security() -> ServerSecurity {
    ServerSecurity {
        secret_ids: vec!["0badcafe".to_owned()],
        secret_rejection: Some("reason".to_owned()),
        has_tls: true,
        is_tls_optional: false,
        only_audits: true,
    }
}

pub(super) fn requests() -> Vec<Request> {
    vec![
        Request::AdmitBroker { broker: BROKER },
        Request::InitQuorum,
        Request::ReportClock {
            controller: 2,
            clock_ms: CLOCK.latest_ms,
        },
        Request::DescribeClocks,
        Request::DescribeRoundTrips,
        Request::ReportSecurity {
            broker: BROKER,
            security: security(),
        },
        Request::DescribeBrokerSecurity,
    ]
}

pub(super) fn responses() -> Vec<Response> {
    let status = ClockStatus {
        skews_ms: vec![(Server::Broker(BROKER), -7), (Server::Controller(2), 9)],
        jump_ms: Some(86_400_000),
    };
    let round_trip = RoundTrip {
        server: Server::Controller(2),
        micros: 70_000,
    };
    vec![
        Response::Clock(Some(CLOCK)),
        Response::Clocks(status),
        Response::RoundTrips(vec![round_trip]),
        Response::BrokerSecurity(vec![(BROKER, security())]),
    ]
}

pub(super) fn event() -> MetadataEvent {
    MetadataEvent::DefaultMinIsrSet {
        topic: TOPIC,
        min_isr: 2,
    }
}

pub(super) fn command() -> MetaCommand {
    MetaCommand::AdmitBroker(BROKER)
}
