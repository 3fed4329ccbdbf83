//! The rates of each application between two listings of the connections.

use crate::clients::survey::{self, Application, Connection, Survey};
use kafka_client::Client;
use kafka_client::clock::now;
use kafka_client::connections::ConnectionInfo;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// What the applications did within `interval`.
pub(super) struct ClientSample {
    pub(super) applications: Vec<Application>,
    /// `None` in the first sample.
    pub(super) interval: Option<Duration>,
}

#[derive(Default)]
pub(super) struct ClientSampler {
    taken_at: Option<Instant>,
    earlier: BTreeMap<ConnectionKey, ConnectionInfo>,
}

/// A restarted broker uses the same ids again, but hardly with the same addresses.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ConnectionKey {
    broker: i32,
    id: u64,
    address: String,
}

impl ClientSampler {
    pub(super) async fn take(
        &mut self,
        client: &mut Client,
        brokers: &BTreeMap<i32, String>,
        gaps: &mut Vec<String>,
    ) -> ClientSample {
        let survey = Survey::take(client, brokers).await;
        gaps.extend(survey.failures.iter().map(|error| format!("{error:#}")));
        self.advance(survey.connections, now())
    }

    fn advance(&mut self, mut connections: Vec<Connection>, time: Instant) -> ClientSample {
        let interval = self.taken_at.replace(time).map(|then| time - then);
        let earlier = std::mem::take(&mut self.earlier);
        for Connection { broker, info } in &mut connections {
            let key = ConnectionKey {
                broker: *broker,
                id: info.id,
                address: info.address.clone(),
            };
            let totals = info.clone();
            let is_new = interval.is_none_or(|it| u128::from(info.age_ms) <= it.as_millis());
            match earlier.get(&key) {
                Some(before) => subtract(info, before),
                None if is_new => {}
                // Its broker was missing from the earlier listing.
                None => subtract(info, &totals),
            }
            self.earlier.insert(key, totals);
        }
        ClientSample {
            applications: survey::applications(&connections),
            interval,
        }
    }
}

fn subtract(info: &mut ConnectionInfo, before: &ConnectionInfo) {
    info.requests = info.requests.saturating_sub(before.requests);
    info.received_bytes = info.received_bytes.saturating_sub(before.received_bytes);
    info.sent_bytes = info.sent_bytes.saturating_sub(before.sent_bytes);
    info.throttled_ms = info.throttled_ms.saturating_sub(before.throttled_ms);
    info.errors = info.errors.saturating_sub(before.errors);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(id: u64, age_ms: u64, requests: u64) -> Connection {
        let info = ConnectionInfo {
            id,
            age_ms,
            requests,
            ..ConnectionInfo::default()
        };
        Connection { broker: 1, info }
    }

    #[test]
    fn only_the_requests_of_the_interval_count() {
        let mut sampler = ClientSampler::default();
        let start = now();
        sampler.advance(vec![connection(1, 9_000, 500)], start);
        let known = connection(1, 11_000, 503);
        let new = connection(2, 1_000, 20);
        let missed = connection(3, 60_000, 7_000);
        let sample = sampler.advance(vec![known, new, missed], start + Duration::from_secs(2));
        assert_eq!(sample.applications[0].requests, 23);
        assert_eq!(sample.applications[0].connections, 3);
    }
}
