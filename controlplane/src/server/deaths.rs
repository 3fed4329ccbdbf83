//! Whether a broker's process has died: known in milliseconds, where its silence takes a session to be sure of.
//!
//! When a process dies, its connections end, and its machine refuses new ones, as nobody listens any more. One that is cut off refuses none: that
//! shows only in its silence. So does the death of a broker whose address for clients is not that of the machine which it is heard from.

use crate::command::RegisteredBroker;
use crate::node::Node;
use control_api::latency::LATENCY_MAX;
use control_api::resolver::resolve;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// The kernel takes some time to close everything that a process had.
const PAUSES_MS: [u64; 6] = [0, 10, 20, 50, 100, 200];

/// To be called when the connection of a broker's heartbeats has ended, which came from `machine`.
pub(crate) async fn look(node: &Node, broker: RegisteredBroker, machine: IpAddr) {
    let listened = node.meta.shared.read(|state| {
        let record = state.image().brokers.get(&broker.id)?;
        Some((record.host.clone(), record.port))
    });
    let Some((host, port)) = listened else {
        return;
    };
    let Ok(addresses) = resolve(&format!("{host}:{port}")).await else {
        return;
    };
    let Some(address) = addresses
        .into_iter()
        .find(|address| address.ip() == machine.to_canonical())
    else {
        return;
    };
    let last = node.sessions().last_heard(broker);
    for pause in PAUSES_MS {
        sleep(Duration::from_millis(pause)).await;
        let is_refused = is_refused(address).await;
        let mut sessions = node.sessions();
        // It is heard elsewhere, or by nobody here.
        if last.is_none() || sessions.last_heard(broker) != last {
            return;
        }
        if is_refused {
            sessions.presume_dead(broker);
            return node.broker_exited.notify_one();
        }
    }
}

async fn is_refused(address: SocketAddr) -> bool {
    let connected = timeout(LATENCY_MAX, TcpStream::connect(address)).await;
    matches!(connected, Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused)
}
