//! Log output of brokers and controllers. Every message and field is escaped, so a client's text cannot forge a line or control a terminal.

use crate::printable::Printable;
use std::fmt;
use std::io::IsTerminal;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Logs to standard error. `MILLRACE_LOG` overrides the default filter.
pub fn init(default_filter: &str) {
    let filter = EnvFilter::try_from_env("MILLRACE_LOG");
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        // Reporting a failed write would go to the same full disk, and panic.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal())
        .fmt_fields(EscapedFields)
        .with_env_filter(filter.unwrap_or_else(|_| EnvFilter::new(default_filter)))
        .init();
}

struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        write!(writer, "{}", Printable(&text))
    }
}
