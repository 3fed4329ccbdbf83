//! Metrics and warnings about a shard's socket sends: zero-copy or copied, and why.

use prometheus::{IntCounterVec, IntGaugeVec, Opts, Registry};

use super::corruption::register;
use crate::io::{Instant, SendCounters};

const WARN_INTERVAL_MS: u64 = 60_000;

#[derive(Clone)]
pub struct SendFamilies {
    bytes: IntCounterVec,
    fallbacks: IntCounterVec,
    resets: IntCounterVec,
    pinned_bytes: IntGaugeVec,
}

impl SendFamilies {
    pub fn new(registry: &Registry) -> prometheus::Result<SendFamilies> {
        let counter = |name: &str, help: &str, labels: &[&str]| {
            register(registry, IntCounterVec::new(Opts::new(name, help), labels)?)
        };
        let pinned_bytes = Opts::new(
            "millrace_zero_copy_pinned_bytes",
            "Bytes of zero-copy sends that the kernel has not released yet, usually because the peer has not acknowledged them.",
        );
        Ok(SendFamilies {
            bytes: counter(
                "millrace_sent_bytes_total",
                "Bytes sent to clients and other brokers, by method: zero_copy or copied.",
                &["shard", "method"],
            )?,
            fallbacks: counter(
                "millrace_zero_copy_fallbacks_total",
                "Fallbacks from zero-copy sends to copying. After kernel_copied, memlock or unsupported, a connection copies for a minute; buffer_limit affects one send.",
                &["shard", "reason"],
            )?,
            resets: counter(
                "millrace_zero_copy_resets_total",
                "Connections that were reset because the peer stopped reading and kept the memory of zero-copy sends pinned.",
                &["shard"],
            )?,
            pinned_bytes: register(registry, IntGaugeVec::new(pinned_bytes, &["shard"])?)?,
        })
    }
}

/// Publishes the send counters of one shard's ring.
pub struct SendReporter {
    families: SendFamilies,
    shard: String,
    published: SendCounters,
    /// The counters at the last warning, and when the next one may be logged.
    warned: (SendCounters, Instant),
}

impl SendReporter {
    pub fn new(families: SendFamilies, shard: String) -> SendReporter {
        SendReporter {
            families,
            shard,
            published: SendCounters::default(),
            warned: Default::default(),
        }
    }

    pub fn publish(&mut self, counters: SendCounters, now: Instant) {
        let before = std::mem::replace(&mut self.published, counters);
        let (families, shard) = (&self.families, self.shard.as_str());
        let (bytes, fallbacks) = (&families.bytes, &families.fallbacks);
        let add = |family: &IntCounterVec, label: &str, read: fn(SendCounters) -> u64| {
            let counter = family.with_label_values(&[shard, label]);
            counter.inc_by(read(counters) - read(before));
        };
        add(bytes, "zero_copy", |it| it.zero_copy_bytes);
        add(bytes, "copied", |it| it.copied_bytes);
        add(fallbacks, "kernel_copied", |it| it.fallbacks_kernel_copied);
        add(fallbacks, "memlock", |it| it.fallbacks_memlock);
        add(fallbacks, "unsupported", |it| it.fallbacks_unsupported);
        add(fallbacks, "buffer_limit", |it| it.fallbacks_buffer_limit);
        let resets = families.resets.with_label_values(&[shard]);
        resets.inc_by(counters.resets - before.resets);
        let pinned_bytes = families.pinned_bytes.with_label_values(&[shard]);
        pinned_bytes.set(counters.pinned_bytes as i64);
        self.warn(now);
    }

    /// Logs what an operator can act on.
    fn warn(&mut self, now: Instant) {
        let (before, next_warning) = self.warned;
        let resets = self.published.resets - before.resets;
        let fallbacks = self.published.fallbacks_memlock - before.fallbacks_memlock;
        if now < next_warning || resets + fallbacks == 0 {
            return;
        }
        self.warned = (self.published, now.after_ms(WARN_INTERVAL_MS));
        if resets > 0 {
            tracing::warn!(
                shard = %self.shard,
                resets,
                "reset connections whose peers stopped reading and kept send buffers pinned"
            );
        }
        if fallbacks > 0 {
            tracing::warn!(
                shard = %self.shard,
                fallbacks,
                "cannot lock memory for zero-copy sends, so sends use more CPU; set LimitMEMLOCK=infinity or `ulimit -l unlimited`"
            );
        }
    }
}
