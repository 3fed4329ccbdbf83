//! Runs a Kafka client against the brokers of the controllers' cluster.

use super::waiting::metadata;
use control_api::client::ControlClient;
use kafka_client::settings::Settings;
use kafka_client::{Client, address_of};

/// `work` runs with the settings of this process, on a thread of its own. Without
/// `bootstrap.servers` in them, it connects to the addresses that the brokers have registered.
pub(crate) async fn ask_brokers<T: Send + 'static>(
    client: &ControlClient,
    work: impl AsyncFnOnce(&mut Client) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let image = metadata(client).await?;
    let settings = Settings::of_process();
    let mut bootstrap = settings.bootstrap_addresses(Vec::new())?;
    if bootstrap.is_empty() {
        bootstrap.extend(
            image
                .live_brokers()
                .map(|it| address_of(&it.host, it.port.into())),
        );
    }
    anyhow::ensure!(!bootstrap.is_empty(), "no broker is live");
    let cluster_id = image.cluster_id.clone();
    let run = move || {
        kafka_client::block_on(async {
            let mut client = Client::connect(bootstrap, settings).await?;
            anyhow::ensure!(
                client.metadata(Some(&[])).await?.cluster_id == Some(cluster_id),
                "the brokers belong to another cluster than the controllers; check bootstrap.servers of --command-config"
            );
            work(&mut client).await
        })
    };
    tokio::task::spawn_blocking(run).await?
}
