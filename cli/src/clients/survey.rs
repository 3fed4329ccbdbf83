//! Collects the connections of all brokers, and adds them up by application.

use kafka_client::Client;
use kafka_client::connections::ConnectionInfo;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) connections: Vec<Connection>,
    /// One for each broker that is left out.
    pub(crate) failures: Vec<anyhow::Error>,
}

#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) broker: i32,
    pub(crate) info: ConnectionInfo,
}

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ApplicationName {
    pub(crate) principal: Option<String>,
    pub(crate) client_id: Option<String>,
    pub(crate) software: Option<String>,
}

/// The sums over the connections that have one name.
#[derive(Default)]
pub(crate) struct Application {
    pub(crate) name: ApplicationName,
    pub(crate) hosts: BTreeSet<String>,
    pub(crate) connections: usize,
    pub(crate) requests: u64,
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
    pub(crate) throttled_ms: u64,
    pub(crate) errors: u64,
    /// Of the connection with the most errors.
    pub(crate) last_error: i16,
    errors_max: u64,
}

impl Survey {
    /// `brokers` has the address of each id.
    pub(crate) async fn take(client: &mut Client, brokers: &BTreeMap<i32, String>) -> Survey {
        let mut survey = Survey::default();
        for (&broker, address) in brokers {
            match client.connections(address).await {
                Ok(listed) => (survey.connections)
                    .extend(listed.into_iter().map(|info| Connection { broker, info })),
                Err(error) => {
                    let context = format!("cannot list the connections of broker {broker}");
                    survey.failures.push(error.context(context));
                }
            }
        }
        survey
    }
}

/// Those with the most traffic first.
pub(crate) fn applications(connections: &[Connection]) -> Vec<Application> {
    let mut by_name = BTreeMap::new();
    for Connection { info, .. } in connections {
        let name = ApplicationName {
            principal: info.principal.clone(),
            client_id: info.client_id.clone(),
            software: info.software(),
        };
        let application = by_name.entry(name.clone()).or_insert_with(|| Application {
            name,
            ..Application::default()
        });
        application.add(info);
    }
    let mut applications = Vec::from_iter(by_name.into_values());
    applications.sort_by_key(|it| Reverse(it.received_bytes.saturating_add(it.sent_bytes)));
    applications
}

impl Application {
    fn add(&mut self, info: &ConnectionInfo) {
        let host = info.address.rsplit_once(':').map_or("", |(host, _)| host);
        self.hosts.insert(host.to_owned());
        self.connections += 1;
        self.requests = self.requests.saturating_add(info.requests);
        self.received_bytes = self.received_bytes.saturating_add(info.received_bytes);
        self.sent_bytes = self.sent_bytes.saturating_add(info.sent_bytes);
        self.throttled_ms = self.throttled_ms.saturating_add(info.throttled_ms);
        self.errors = self.errors.saturating_add(info.errors);
        if info.errors > self.errors_max {
            self.errors_max = info.errors;
            self.last_error = info.last_error;
        }
    }
}
