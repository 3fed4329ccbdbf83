//! Metrics of the controller's disk and its reserve.

use control_api::inspection::DiskState;
use prometheus::{IntGauge, Registry, TextEncoder};

pub(crate) fn render(page: &mut String, disk: DiskState) -> prometheus::Result<()> {
    let registry = Registry::new();
    let gauge = |name: &str, help: &str, value: u64| {
        let gauge = IntGauge::new(name, help)?;
        gauge.set(value.cast_signed());
        registry.register(Box::new(gauge))
    };
    gauge(
        "millrace_controller_disk_available_bytes",
        "Free space on the disk of the data directory, without the reserve.",
        disk.available_bytes,
    )?;
    gauge(
        "millrace_controller_disk_reserve_bytes",
        "Space that this controller holds for its Raft logs and snapshots.",
        disk.reserve_bytes,
    )?;
    gauge(
        "millrace_controller_disk_full",
        "1 while this controller runs on its disk reserve, or has used it up.",
        disk.is_full.into(),
    )?;
    TextEncoder::new().encode_utf8(&registry.gather(), page)
}
