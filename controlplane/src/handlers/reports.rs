//! What brokers have reported. It is kept only in the leader's memory.

use control_api::failures::FailureKind;
use control_api::ids::BrokerId;
use control_api::mirror::MirrorReport;
use std::collections::BTreeMap;
use std::time::Duration;

/// Each broker's last failure of each kind, and when it was reported.
pub(super) type Failures = BTreeMap<(FailureKind, BrokerId), (Duration, String)>;

/// By the mirror's name.
pub(super) type MirrorReports = BTreeMap<String, Received>;

pub(super) struct Received {
    pub(super) report: MirrorReport,
    pub(super) at: Duration,
    pub(super) progress_at: Duration,
}
