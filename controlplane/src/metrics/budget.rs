//! Bounds the metrics whose labels clients choose, and reports what was left out.

use process_support::scrapers::Family;
use std::sync::Once;

/// A series counts once for each so many bytes of group and topic name, which bounds the page size.
const NAME_BYTES_PER_SERIES: usize = 128;

const OMITTED: Family = Family::gauge(
    "millrace_controller_omitted_series",
    "Series that this scrape left out to bound its size, by detail: group, group_topic, group_partition or partition. Only on the leader of the offsets Raft group.",
);

/// What one series counts against a limit.
pub(super) fn weight(name_bytes: usize) -> usize {
    name_bytes.div_ceil(NAME_BYTES_PER_SERIES).max(1)
}

/// The weight that a metric may still take.
pub(super) struct Budget(pub(super) usize);

impl Budget {
    /// Takes all of `weight` or nothing.
    pub(super) fn take(&mut self, weight: usize) -> bool {
        let fits = weight <= self.0;
        if fits {
            self.0 -= weight;
        }
        fits
    }
}

/// Numbers of series, by their labels.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Omitted {
    pub(super) group: usize,
    pub(super) group_topic: usize,
    pub(super) group_partition: usize,
    pub(super) partition: usize,
}

impl Omitted {
    /// Also logs a warning, the first time that any series is left out.
    pub(crate) fn render(&self, page: &mut String) {
        static WARNING: Once = Once::new();
        if *self != Omitted::default() {
            WARNING.call_once(|| {
                tracing::warn!(
                    series = ?self,
                    "/metrics leaves out series; delete unused groups or raise --metrics-series-max (docs/operate/monitoring.md)"
                );
            });
        }
        OMITTED.write(
            page,
            [
                (r#"detail="group""#, self.group),
                (r#"detail="group_topic""#, self.group_topic),
                (r#"detail="group_partition""#, self.group_partition),
                (r#"detail="partition""#, self.partition),
            ],
        );
    }
}
