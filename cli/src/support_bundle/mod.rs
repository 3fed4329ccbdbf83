//! `millrace support-bundle`: one archive with what it takes to diagnose a cluster.
//!
//! It has the output of read-only commands, and logs. It reads no record and no configuration file,
//! and brokers do not return the values of password configs.

mod archive;
mod commands;
mod logs;

use self::archive::Archive;
use self::commands::Connection;
use crate::output::{self, Format};
use anyhow::{Result, ensure};
use chrono::Utc;
use clap::Args;
use process_support::parse::{self, SECONDS};
use process_support::printable::Printable;
use serde_json::json;
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct Arguments {
    /// The archive to create [default: millrace-bundle-TIME.tar.gz]
    #[arg(short, long, value_name = "FILE", value_parser = parse::path())]
    output: Option<PathBuf>,
    /// Also include the end of this log file, or of each *.log file in this directory; repeatable
    #[arg(long, value_name = "PATH", value_parser = parse::path())]
    logs: Vec<PathBuf>,
    /// Include this much of the journal of this host's Millrace services, in seconds or with a unit
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = parse::duration(SECONDS, 1..=31_536_000_u64))]
    since: u64,
    /// Also include the metrics of the server with this metrics address; repeatable
    #[arg(long, value_name = "HOST:PORT", value_parser = parse::address)]
    metrics: Vec<String>,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: Connection,
}

/// A broken cluster still gives a bundle, which names the parts that it lacks.
pub(crate) fn run(arguments: Arguments, profile: Option<&str>) -> Result<()> {
    let runner = arguments.connection.runner(profile)?;
    let default = || {
        Utc::now()
            .format("millrace-bundle-%Y%m%dT%H%M%SZ.tar.gz")
            .to_string()
            .into()
    };
    let path = arguments.output.unwrap_or_else(default);
    let mut archive = Archive::create(&path)?;
    archive.add("version.txt", Ok(process_support::process::BUILD.into()))?;
    let has_cluster = commands::collect(&runner, &mut archive)?;
    logs::collect_journal(arguments.since, &mut archive)?;
    logs::collect_files(&arguments.logs, &mut archive)?;
    for address in &arguments.metrics {
        let page = crate::http::get(address, "/metrics").map(String::into_bytes);
        archive.add(
            &format!("metrics/{}.txt", archive::file_name(address)),
            page,
        )?;
    }
    let contents = archive.finish()?;
    for line in &contents.missing {
        output::note(&format!("warning: {line}"));
    }
    let shown = path.display().to_string();
    let mut text = format!(
        "wrote {} files to {}\nit has no secrets or records, but it names hosts, topics, groups and principals\n",
        contents.files.len(),
        Printable(&shown)
    );
    if !arguments.logs.is_empty() {
        text += "the files from --logs are copied unchecked, so read them before you share it\n";
    }
    let object = json!({ "file": shown, "files": contents.files, "missing": contents.missing });
    let format = match arguments.json {
        true => Format::Json,
        false => Format::Text,
    };
    format.print(&text, &object)?;
    ensure!(
        has_cluster,
        "no server responded, so the bundle has only what this host knows"
    );
    Ok(())
}
