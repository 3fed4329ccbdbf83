//! Counts the effects that brokers log and have no metric for. Only a program that installs the [`layer`] sees them in its coverage.

use std::fmt;

use tracing::field::Field;
use tracing::{Event, Subscriber};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

use super::coverage::{Coverage, Effect};

/// A part of each message.
const MESSAGES: [(&str, Effect); 5] = [
    ("keeps its log end", Effect::EligibleReplicaEmptied),
    ("trimmed a filler", Effect::FillerTrimmed),
    (
        "may have removed tombstones",
        Effect::LogBelowFloorDiscarded,
    ),
    (
        "reaches into compacted records",
        Effect::CleanedLogTruncated,
    ),
    ("rewrote a corrupt segment", Effect::CompactedSegmentRebuilt),
];

thread_local! {
    static COUNTED: Coverage = Coverage::default();
}

pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    Counter.with_filter(filter_fn(|line| line.target().starts_with("dataplane")))
}

/// What this thread has counted since the last call.
pub(super) fn take() -> Coverage {
    COUNTED.with(Coverage::take)
}

struct Counter;

impl<S: Subscriber> Layer<S> for Counter {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn fmt::Debug| {
            if field.name() == "message" {
                let message = format!("{value:?}");
                let found = MESSAGES.iter().find(|(part, _)| message.contains(part));
                if let Some((_, effect)) = found {
                    COUNTED.with(|counted| counted.count(*effect));
                }
            }
        });
    }
}
