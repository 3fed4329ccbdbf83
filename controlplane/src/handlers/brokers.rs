//! Registration, heartbeats with their round trips, and producer ids.

use super::{Backend, Handlers, RaftGroup};
use crate::brokers::sessions::Sessions;
use crate::command::MetaCommand;
use control_api::calls::{
    AdmitBroker, AllocateProducerIds, DescribeRoundTrips, Handler, Heartbeat, HeartbeatResponse,
    Outcome, RegisterBroker, Registration, UnregisterBroker,
};
use control_api::clock::Server;
use control_api::ids::{BrokerId, RegisteredBroker};
use control_api::image::MetadataImage;
use control_api::latency::{self, RoundTrip};
use control_api::message::ControlError;
use std::time::Duration;
use tracing::{error, info, warn};

impl<B: Backend> Handler<RegisterBroker> for Handlers<B> {
    async fn handle(&self, RegisterBroker(broker): RegisterBroker) -> Outcome<RegisterBroker> {
        // A removed broker retries until it is admitted, which must not fill the Raft log.
        self.0.require_leader(RaftGroup::Meta)?;
        if self.0.meta(|state| state.is_removed(broker.id)) {
            return Err(ControlError::RemovedBroker);
        }
        let explain = |error| {
            if error != ControlError::DuplicateBroker {
                return error;
            }
            (self.0.state().sessions()).refusal_of_successor(broker.id, self.0.now())
        };
        let command = with_sessions(&self.0, |sessions, _, now| {
            sessions.note_registration(now);
            sessions.register(&broker, now)
        });
        let command = command.map_err(explain)?;
        let known_disk = self.0.meta(|state| state.disk(broker.id));
        let registration: Registration = self.change_meta(command).await.map_err(explain)?;
        let (id, epoch) = (broker.id, registration.epoch);
        (self.0.state().sessions()).renew(id, epoch, broker.incarnation, self.0.now());
        if let (Some(known), Some(disk)) = (known_disk, broker.disk)
            && known != disk.id
        {
            self.0.meta(|state| log_replaced_disk(state.image(), id));
        }
        let address = format!("{}:{}", broker.host, broker.port);
        info!(broker = id.0, epoch = epoch.0, address, "broker registered");
        Ok(registration)
    }
}

/// Renews the session, and proposes the change of state that the heartbeat asks for.
impl<B: Backend> Handler<Heartbeat> for Handlers<B> {
    async fn handle(&self, Heartbeat(heartbeat): Heartbeat) -> Outcome<Heartbeat> {
        let command = with_sessions(&self.0, |sessions, image, now| {
            sessions.beat(&heartbeat, image, now)
        })?;
        let exchange = |clock_ms| self.exchange_clocks(Server::Broker(heartbeat.id), clock_ms);
        let clock = heartbeat.clock_ms.and_then(exchange);
        if let Some(command) = command {
            let message = match command {
                MetaCommand::FenceBroker(_) => "broker completed controlled shutdown",
                MetaCommand::ShutDownBroker(_) => "broker is shutting down",
                _ => "broker unfenced",
            };
            self.change_meta::<()>(command).await?;
            info!(
                broker = heartbeat.id.0,
                epoch = heartbeat.epoch.0,
                "{message}"
            );
            if heartbeat.goodbye {
                self.metrics().fences.with_label_values(&["left"]).inc();
            }
        }
        if heartbeat.goodbye {
            self.0.state().sessions().end(heartbeat.id);
        }
        let lease = self.config().session_timeout / 2;
        self.0.meta(|state| {
            let image = state.image();
            let record = image.brokers.get(&heartbeat.id);
            let record = record.ok_or(ControlError::UnknownBroker)?;
            Ok(HeartbeatResponse {
                fenced: record.fenced,
                // The command that sets either flag also moves the broker's leaderships.
                may_shut_down: record.shutting_down || record.fenced,
                metadata_index: image.index,
                lease_ms: u32::try_from(lease.as_millis()).unwrap_or(u32::MAX),
                clock,
            })
        })
    }
}

impl<B: Backend> Handler<DescribeRoundTrips> for Handlers<B> {
    async fn handle(&self, _: DescribeRoundTrips) -> Outcome<DescribeRoundTrips> {
        let brokers = with_sessions(&self.0, |sessions, _, now| Ok(sessions.round_trips(now)))?;
        let brokers = (brokers.into_iter()).map(|(id, time)| (Server::Broker(id), time));
        let controllers = self.0.round_trips().into_iter();
        let controllers = controllers.map(|(node, time)| (Server::Controller(node), time));
        let all = controllers.chain(brokers).map(|(server, time)| RoundTrip {
            server,
            micros: latency::micros(time),
        });
        Ok(all.collect())
    }
}

impl<B: Backend> Handler<UnregisterBroker> for Handlers<B> {
    async fn handle(&self, call: UnregisterBroker) -> Outcome<UnregisterBroker> {
        let command = with_sessions(&self.0, |sessions, image, now| {
            sessions.unregister(call.broker, image, now)
        })?;
        self.change_meta::<()>(command).await?;
        self.0.state().sessions().end(call.broker);
        info!(broker = call.broker.0, "broker unregistered");
        Ok(())
    }
}

impl<B: Backend> Handler<AdmitBroker> for Handlers<B> {
    async fn handle(&self, AdmitBroker { broker }: AdmitBroker) -> Outcome<AdmitBroker> {
        self.change_meta::<()>(MetaCommand::AdmitBroker(broker))
            .await?;
        info!(broker = broker.0, "broker admitted");
        Ok(())
    }
}

impl<B: Backend> Handler<AllocateProducerIds> for Handlers<B> {
    async fn handle(&self, call: AllocateProducerIds) -> Outcome<AllocateProducerIds> {
        let (id, epoch) = (call.broker, call.epoch);
        let command = MetaCommand::AllocateProducerIds(RegisteredBroker { id, epoch });
        self.change_meta(command).await
    }
}

/// Runs `decide` on the sessions of the current term. A new leader first grants a session to every unfenced broker.
fn with_sessions<T>(
    backend: &impl Backend,
    decide: impl FnOnce(&mut Sessions, &MetadataImage, Duration) -> Result<T, ControlError>,
) -> Result<T, ControlError> {
    let term = backend.require_leader(RaftGroup::Meta)?;
    backend.meta(|state| {
        let (mut sessions, now) = (backend.state().sessions(), backend.now());
        sessions.lead(term, state.image(), now);
        decide(&mut sessions, state.image(), now)
    })
}

fn log_replaced_disk(image: &MetadataImage, id: BrokerId) {
    let records = image.topics.values().flat_map(|topic| &topic.partitions);
    match records.filter(|record| record.replicas == [id]).count() {
        0 => warn!(
            broker = id.0,
            "broker registered with a different disk; its replicas catch up from their leaders, except where the old disk \
             held the last complete replica"
        ),
        lost => error!(
            broker = id.0,
            partitions = lost,
            "broker registered with a different disk and held the only replica of some partitions; they continue with the \
             data on the new disk, so records may be lost"
        ),
    }
}
