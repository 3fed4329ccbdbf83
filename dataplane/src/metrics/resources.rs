//! What the host allows the broker, and what its limits cost.

use prometheus::{IntCounter, IntGauge, IntGaugeVec, Opts, Registry};

#[derive(Clone)]
pub struct ResourceMetrics {
    pub io_backend: IntGaugeVec,
    pub memory_limit_bytes: IntGauge,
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
        let metrics = ResourceMetrics {
            io_backend: IntGaugeVec::new(backend, &["backend", "fallback"])?,
            memory_limit_bytes: IntGauge::new(
                "millrace_memory_limit_bytes",
                "The memory that the broker has sized itself for.",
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
        registry.register(Box::new(metrics.file_evictions.clone()))?;
        registry.register(Box::new(metrics.early_rolls.clone()))?;
        Ok(metrics)
    }
}
