//! Tells the controllers what this shard refuses at its limits, so that `status` shows it.

use crate::io::{Instant, Io};
use crate::shard::services::Services;
use control_api::calls::ReportFailure;
use control_api::failures::FailureKind;
use control_api::level::Level;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;

const REPORT_INTERVAL_MS: u64 = 10_000;

#[derive(Default)]
pub(super) struct Refusals {
    next_reports: RefCell<BTreeMap<FailureKind, Instant>>,
}

impl Refusals {
    /// Does nothing if this kind was reported a moment ago. The caller writes the log line.
    pub(super) fn report<I: Io>(
        &self,
        services: &Services<I>,
        kind: FailureKind,
        text: impl Display,
    ) {
        let now = services.io.now();
        let mut next_reports = self.next_reports.borrow_mut();
        let next_report = next_reports.entry(kind).or_default();
        let level = services.with_image(|image| image.feature_level);
        if now < *next_report || level < Level::SAFE_DEFAULTS {
            return;
        }
        *next_report = now.after_ms(REPORT_INTERVAL_MS);
        let report = ReportFailure {
            broker: services.broker,
            kind,
            text: text.to_string(),
        };
        let peers = services.peers.clone();
        (services.io).spawn(async move { drop(peers.call_controller(report).await) });
    }
}
