//! Writes metrics that are computed during a scrape, in the Prometheus text format.
//!
//! The `prometheus` crate allocates several strings per series and cannot encode untyped metrics.

use std::fmt::{Display, Write};

/// A metric's name, type and help text.
#[derive(Clone, Copy)]
pub struct Family {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
}

impl Family {
    pub const fn gauge(name: &'static str, help: &'static str) -> Family {
        let kind = "gauge";
        Family { name, kind, help }
    }

    pub const fn counter(name: &'static str, help: &'static str) -> Family {
        let kind = "counter";
        Family { name, kind, help }
    }

    /// For Kafka names that break the Prometheus naming rules for their real type.
    pub const fn untyped(name: &'static str, help: &'static str) -> Family {
        let kind = "untyped";
        Family { name, kind, help }
    }

    /// Appends the family with one unlabelled series.
    pub fn write_one(&self, page: &mut String, value: impl Display) {
        self.write_header(page);
        let _ = writeln!(page, "{} {value}", self.name);
    }

    /// Appends the family, unless it has no series. Labels are written as given: `a="1",b="2"`.
    pub fn write<L: Display, V: Display>(
        &self,
        page: &mut String,
        series: impl IntoIterator<Item = (L, V)>,
    ) {
        for (number, (labels, value)) in series.into_iter().enumerate() {
            if number == 0 {
                self.write_header(page);
            }
            let _ = writeln!(page, "{}{{{labels}}} {value}", self.name);
        }
    }

    fn write_header(&self, page: &mut String) {
        let Family { name, kind, help } = self;
        let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }
}

/// Escapes a label value.
pub fn escape_label(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}
