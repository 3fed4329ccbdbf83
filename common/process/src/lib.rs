//! What every program needs as a process: log output, parsers for flags, its memory limit, checks of its data directory, and the metrics endpoint.

pub mod data_files;
pub mod host_memory;
pub mod log_levels;
pub mod logging;
pub mod output_queue;
pub mod parse;
pub mod printable;
pub mod private;
pub mod process;
pub mod scrapers;
pub mod shell;
