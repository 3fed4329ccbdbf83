//! What brokers have reported. It is kept only in the leader's memory.

use control_api::mirror::MirrorReport;
use std::collections::BTreeMap;
use std::time::Duration;

/// The last failure under each subject, and when it was reported.
pub(super) type Failures = BTreeMap<String, (Duration, String)>;

/// By the mirror's name.
pub(super) type MirrorReports = BTreeMap<String, Received>;

pub(super) struct Received {
    pub(super) report: MirrorReport,
    pub(super) at: Duration,
    pub(super) progress_at: Duration,
}
