//! Renders a broker's `/metrics`: the registry, and the Kafka metrics that are derived from it or read from `/proc`.

use super::partitions::OFFSET_FAMILIES;
use process_support::process::disk_bytes;
use process_support::scrapers::{Family, OffsetSource};
use prometheus::proto::MetricFamily;
use prometheus::{Registry, TextEncoder};

/// A shard does the work of both of Kafka's thread pools.
const IDLE: [Family; 2] = [
    Family::gauge(
        "kafka_network_socketserver_networkprocessoravgidle_percent",
        "Mean idle fraction of the shards during the last second, from 0 to 1.",
    ),
    Family::gauge(
        "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
        "Mean idle fraction of the shards during the last second, from 0 to 1.",
    ),
];
const CONNECTIONS: Family = Family::untyped(
    "kafka_server_socket_server_metrics_connection_count",
    "Open client connections of all shards.",
);
const DISK_READ: Family = Family::untyped(
    "kafka_server_kafkaserver_linux_disk_read_bytes",
    "Bytes that this process has read from storage since it started.",
);
const DISK_WRITTEN: Family = Family::untyped(
    "kafka_server_kafkaserver_linux_disk_write_bytes",
    "Bytes that this process has written to storage since it started.",
);

pub fn render(registry: &Registry, offsets: OffsetSource) -> prometheus::Result<String> {
    let mut families = registry.gather();
    if offsets == OffsetSource::Controller {
        families.retain(|family| !OFFSET_FAMILIES.contains(&family.name()));
    }
    let mut page = TextEncoder::new().encode_to_string(&families)?;
    let busy = gauge_values(&families, "millrace_shard_busy_ratio");
    if !busy.is_empty() {
        let idle = 1.0 - busy.iter().sum::<f64>() / busy.len() as f64;
        for family in IDLE {
            family.write_one(&mut page, idle);
        }
    }
    let connections = gauge_values(&families, "millrace_connections_open");
    let connections = connections.iter().sum::<f64>() as u64;
    CONNECTIONS.write(&mut page, [("listener=\"PLAINTEXT\"", connections)]);
    if let Some((read, written)) = disk_bytes() {
        DISK_READ.write_one(&mut page, read);
        DISK_WRITTEN.write_one(&mut page, written);
    }
    Ok(page)
}

fn gauge_values(families: &[MetricFamily], name: &str) -> Vec<f64> {
    let named = families.iter().filter(|family| family.name() == name);
    let series = named.flat_map(|family| family.get_metric());
    series.map(|it| it.get_gauge().get_value()).collect()
}
