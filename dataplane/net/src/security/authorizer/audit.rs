//! The audit log: one line for each denial, within limits that keep a client from filling the disk or crowding out other clients' lines.

use super::hosts::java_text;
use super::policy::Requester;
use crate::io::Instant;
use crate::metrics::authorization::AuthorizationMetrics;
use control_api::security::acl::{Operation, ResourceType};
use process_support::printable::Printable;
use std::cell::Cell;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use wire::ApiKey;

const WINDOW_MS: u64 = 10_000;
const CONNECTION_LINES_MAX: u32 = 100;
const BROKER_LINES_MAX: u32 = 2_000;

/// Longer names are truncated in the log.
const NAME_CHARACTERS_MAX: usize = 256;

pub struct Denial<'a> {
    pub requester: Requester<'a>,
    /// The connection's address, if its client has asked for another one's permissions.
    pub via: Option<IpAddr>,
    pub listener: &'a str,
    pub client_id: Option<&'a str>,
    pub api: ApiKey,
    pub operation: Operation,
    pub resource_type: ResourceType,
    pub name: &'a str,
    /// A DENY entry applies, as opposed to no ALLOW entry.
    pub is_explicit: bool,
}

/// The lines written in the current window.
#[derive(Clone, Copy, Default)]
pub(super) struct AuditWindow {
    end: Instant,
    lines: u32,
}

#[derive(Default)]
pub(super) struct AuditLog(Mutex<BrokerLimit>);

#[derive(Default)]
struct BrokerLimit {
    window: AuditWindow,
    /// Since the last line.
    suppressed: u64,
}

impl AuditLog {
    pub(super) fn record(
        &self,
        denial: &Denial<'_>,
        is_enforced: bool,
        connection: &Cell<AuditWindow>,
        now: Instant,
        metrics: &AuthorizationMetrics,
    ) {
        metrics.count_denial(denial.resource_type.name(), denial.operation.name());
        let Some(suppressed) = self.admit(connection, now) else {
            metrics.suppressed_lines.inc();
            return;
        };
        let reason = match denial.is_explicit {
            true => "deny_acl",
            false => "no_allow_acl",
        };
        tracing::info!(
            principal = escaped(denial.requester.principal).as_str(),
            host = java_text(denial.requester.address).as_str(),
            via = denial.via.map(java_text).as_deref(),
            operation = denial.operation.name(),
            resource_type = denial.resource_type.name(),
            resource = escaped(denial.name).as_str(),
            api = ?denial.api,
            listener = denial.listener,
            client_id = escaped(denial.client_id.unwrap_or_default()).as_str(),
            reason,
            suppressed,
            "authorization {}",
            if is_enforced { "denied" } else { "would be denied" }
        );
    }

    /// `None` if the line must be dropped; otherwise how many were dropped since the last one.
    fn admit(&self, connection: &Cell<AuditWindow>, now: Instant) -> Option<u64> {
        let mut window = connection.get();
        let has_room = window.take_line(now, CONNECTION_LINES_MAX);
        connection.set(window);
        let mut broker = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if has_room && broker.window.take_line(now, BROKER_LINES_MAX) {
            return Some(std::mem::take(&mut broker.suppressed));
        }
        broker.suppressed += 1;
        None
    }
}

impl AuditWindow {
    fn take_line(&mut self, now: Instant, lines_max: u32) -> bool {
        if now >= self.end {
            (self.end, self.lines) = (now.after_ms(WINDOW_MS), 0);
        }
        let has_room = self.lines < lines_max;
        self.lines += u32::from(has_room);
        has_room
    }
}

fn escaped(name: &str) -> String {
    match name.char_indices().nth(NAME_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}...", Printable(&name[..end])),
        None => Printable(name).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_noisy_connection_does_not_crowd_out_another() {
        let (log, now) = (AuditLog::default(), Instant(1));
        let noisy = Cell::default();
        let written = (0..5_000).filter_map(|_| log.admit(&noisy, now)).count();
        assert_eq!(written, 100);
        assert_eq!(log.admit(&Cell::default(), now), Some(4_900));
        assert_eq!(log.admit(&noisy, now.after_ms(WINDOW_MS)), Some(0));
    }

    #[test]
    fn many_connections_share_the_limit_of_the_broker() {
        let (log, now) = (AuditLog::default(), Instant(1));
        let written = (0..2_500).filter_map(|_| log.admit(&Cell::default(), now));
        assert_eq!(written.count(), 2_000);
        let later = now.after_ms(WINDOW_MS);
        assert_eq!(log.admit(&Cell::default(), later), Some(500));
    }

    #[test]
    fn names_are_escaped_and_truncated() {
        assert_eq!(escaped("a\nb"), r"a\nb");
        assert_eq!(escaped(&"é".repeat(300)), "é".repeat(256) + "...");
    }
}
