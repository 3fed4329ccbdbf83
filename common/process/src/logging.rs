//! Log output of brokers and controllers. Every message and field is escaped, so a client's text cannot forge a line or control a terminal.
//!
//! A command writes its lines at once. A server queues them, so that no thread waits for the log.

use crate::output_queue::{Dropped, LineKind, OutputQueue};
use crate::parse;
use crate::printable::Printable;
use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::sync::OnceLock;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, reload};

/// The crates that write most log lines. A word in `MILLRACE_LOG` that is neither a level nor one of these is probably a typing error.
const CRATES: [&str; 13] = [
    "control_api",
    "process_support",
    "controlplane",
    "dataplane",
    "dataplane_base",
    "dataplane_groups",
    "dataplane_log",
    "dataplane_net",
    "dataplane_partition",
    "millrace",
    "openraft",
    "raft_log",
    "ring",
];

static QUEUE: OnceLock<OutputQueue> = OnceLock::new();

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    #[default]
    Text,
    Json,
}

/// Logs to standard error. `MILLRACE_LOG` overrides the default filter.
pub fn init(default_filter: &str, format: LogFormat) {
    let variable = std::env::var_os("MILLRACE_LOG").unwrap_or_default();
    let value = variable.to_string_lossy();
    let (filter, problem) = filter(&value, default_filter);
    let (levels, handle) = reload::Layer::new(EnvFilter::new(&filter));
    let registry = tracing_subscriber::registry().with(levels);
    let output = tracing_subscriber::fmt::layer()
        .with_writer(Output)
        // Reporting a failed write would go to the same full disk, and panic.
        .log_internal_errors(false);
    match format {
        LogFormat::Text => {
            let output = output.with_ansi(io::stderr().is_terminal());
            registry.with(output.fmt_fields(EscapedFields)).init();
        }
        LogFormat::Json => {
            let output = output.json().with_current_span(false).with_span_list(false);
            registry.with(output.map_event_format(EscapedLine)).init();
        }
    }
    // A reload fails only if the subscriber is gone, and the global one never is.
    crate::log_levels::install(filter, move |it| drop(handle.reload(it)));
    if let Some(problem) = problem {
        tracing::warn!(
            %value,
            "MILLRACE_LOG: {problem}; write error, warn, info, debug, trace or off, or a list such as info,dataplane=debug"
        );
    }
}

/// From now on, logging never blocks. The process must call [`flush`] before it ends.
pub fn start_queue() -> io::Result<()> {
    let queue = OutputQueue::start(io::stderr(), |Dropped { lines, audit_lines }| {
        tracing::error!(
            lines,
            audit_lines,
            "log lines were dropped: standard error was read too slowly, or could not be written"
        );
    })?;
    assert!(QUEUE.set(queue).is_ok(), "a process has one log queue");
    Ok(())
}

/// Waits for the queued lines, but not for a stalled reader.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush();
    }
}

/// Writes plain text behind the queued lines, whatever the filter and the format are.
pub fn write_error(text: &str) {
    // There is nowhere to report a failure.
    let _ = LineWriter(LineKind::Error).write_all(format!("{text}\n").as_bytes());
}

pub(crate) fn dropped_lines(kind: LineKind) -> u64 {
    QUEUE.get().map_or(0, |queue| queue.dropped(kind))
}

struct Output;

impl MakeWriter<'_> for Output {
    type Writer = LineWriter;

    fn make_writer(&self) -> LineWriter {
        LineWriter(LineKind::Info)
    }

    fn make_writer_for(&self, event: &Metadata<'_>) -> LineWriter {
        LineWriter(match *event.level() {
            _ if crate::log_levels::is_audit(event.target()) => LineKind::Audit,
            Level::ERROR => LineKind::Error,
            Level::WARN => LineKind::Warning,
            _ => LineKind::Info,
        })
    }
}

/// Each write is one whole line.
struct LineWriter(LineKind);

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match QUEUE.get() {
            Some(queue) => queue.push(self.0, line),
            None => io::stderr().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The filter to use, and what is wrong with `value`. A mistake neither stops the server nor silences its log.
fn filter(value: &str, default: &str) -> (String, Option<String>) {
    let directive = |item: &str| match item.rsplit_once('=') {
        Some((target, level)) => format!("{}={}", target.trim(), level_name(level.trim())),
        None => level_name(item).to_owned(),
    };
    let mut directives: Vec<String> = parse::items(value).map(directive).collect();
    let unknown = directives.iter().find(|it| !is_understood(it));
    let problem = unknown.map(|word| format!("`{word}` is not a log level"));
    if !directives.iter().any(|it| is_understood(it)) {
        directives.insert(0, default.to_owned());
    }
    let filter = directives.join(",");
    match EnvFilter::try_new(&filter) {
        Ok(_) => (filter, problem),
        Err(_) => {
            let problem = format!("the filter is invalid, using `{default}`");
            (default.to_owned(), Some(problem))
        }
    }
}

/// Translates the level names of Log4j, Python and syslog.
pub(crate) fn level_name(word: &str) -> &str {
    match word.to_ascii_lowercase().as_str() {
        "none" => "off",
        "fatal" | "critical" | "err" => "error",
        "warning" => "warn",
        "notice" => "info",
        "all" => "trace",
        _ => word,
    }
}

fn is_understood(directive: &str) -> bool {
    directive.contains(['=', '[', ':'])
        || directive.parse::<LevelFilter>().is_ok()
        || CRATES.iter().any(|name| name.starts_with(directive))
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

/// JSON itself allows some characters that a terminal acts on.
struct EscapedLine<F>(F);

impl<S, N, F> FormatEvent<S, N> for EscapedLine<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = String::new();
        self.0
            .format_event(context, Writer::new(&mut line), event)?;
        writeln!(writer, "{}", Printable(line.trim_end()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_level_names_are_understood_and_mistakes_do_not_silence_the_log() {
        for (value, expected, has_problem) in [
            ("", "info", false),
            ("WARNING", "warn", false),
            ("warn, dataplane = Warning", "warn,dataplane=warn", false),
            ("dataplane", "dataplane", false),
            (
                "dataplane::replica=debug",
                "dataplane::replica=debug",
                false,
            ),
            ("dataplane_net", "dataplane_net", false),
            ("inf0", "info,inf0", true),
            ("debug,other", "debug,other", true),
            ("dataplane=loud", "info", true),
        ] {
            let (filter, problem) = filter(value, "info");
            assert_eq!((&*filter, problem.is_some()), (expected, has_problem));
        }
    }
}
