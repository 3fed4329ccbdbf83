//! What the host allows the broker, and what its limits cost.

use prometheus::{IntCounter, IntGauge, IntGaugeVec, Opts, Registry};

#[derive(Clone)]
pub struct ResourceMetrics {
    pub io_backend: IntGaugeVec,
    pub memory_limit_bytes: IntGauge,
    pub memory_pressure: IntGauge,
    pub disk_full: IntGaugeVec,
    pub disk_reserve_bytes: IntGaugeVec,
    pub disk_available_bytes: IntGauge,
    pub deleted_topic_bytes: IntGauge,
    pub file_evictions: IntCounter,
    pub early_rolls: IntCounter,
}

impl ResourceMetrics {
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let backend = Opts::new(
            "millrace_io_backend_shards",
            "Shards by I/O backend: uring or epoll. The fallback label says why io_uring could not be used: forbidden, sysctl, \
             unavailable, old_kernel, memlock or error. Otherwise it is none.",
        );
        let by_shard = |name: &str, help: &str| IntGaugeVec::new(Opts::new(name, help), &["shard"]);
        let metrics = ResourceMetrics {
            io_backend: IntGaugeVec::new(backend, &["backend", "fallback"])?,
            memory_limit_bytes: IntGauge::new(
                "millrace_memory_limit_bytes",
                "The memory that the broker has sized itself for.",
            )?,
            memory_pressure: IntGauge::new(
                "millrace_memory_pressure",
                "1 while the broker is close to its memory limit, and has reduced its budgets.",
            )?,
            disk_full: by_shard(
                "millrace_disk_full",
                "1 while the shard refuses appends because the disk is full.",
            )?,
            disk_reserve_bytes: by_shard(
                "millrace_disk_reserve_bytes",
                "Disk space that the shard holds in its reserve file.",
            )?,
            disk_available_bytes: IntGauge::new(
                "millrace_disk_available_bytes",
                "Disk space that is left until appends are refused, or -1 if the file system reports no size.",
            )?,
            deleted_topic_bytes: IntGauge::new(
                "millrace_deleted_topic_bytes",
                "Disk space of deleted topics that can be undeleted. It is freed when the disk runs short.",
            )?,
            file_evictions: IntCounter::new(
                "millrace_segment_file_evictions_total",
                "Idle segment files that were closed to stay within the open files limit.",
            )?,
            early_rolls: IntCounter::new(
                "millrace_segment_early_rolls_total",
                "Segments that were rolled early to keep the indexes within their memory budget.",
            )?,
        };
        registry.register(Box::new(metrics.io_backend.clone()))?;
        registry.register(Box::new(metrics.memory_limit_bytes.clone()))?;
        registry.register(Box::new(metrics.memory_pressure.clone()))?;
        registry.register(Box::new(metrics.file_evictions.clone()))?;
        registry.register(Box::new(metrics.early_rolls.clone()))?;
        registry.register(Box::new(metrics.disk_full.clone()))?;
        registry.register(Box::new(metrics.disk_reserve_bytes.clone()))?;
        registry.register(Box::new(metrics.disk_available_bytes.clone()))?;
        registry.register(Box::new(metrics.deleted_topic_bytes.clone()))?;
        Ok(metrics)
    }
}
