//! `millrace status --wait`.

use super::registries;
use super::report::ClusterStatus;
use crate::control::args::AskArgs;
use crate::control::{check_target, client, form, on_runtime, show};
use crate::output;
use crate::target::{Access, Sources};
use anyhow::{Result, bail};
use kafka_client::clock::now;
use process_support::parse::Addresses;
use process_support::printable::Printable;
use std::process::ExitCode;
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(1);
/// Findings have counters, so their texts change all the time.
const REPORT_PAUSE: Duration = Duration::from_secs(10);

pub(crate) fn run(
    args: AskArgs,
    sources: &Sources,
    shows_raft: bool,
    time: Duration,
    registry: Option<&str>,
) -> Result<ExitCode> {
    let controllers = Addresses::concat(&args.controllers);
    // Waiting does not repair the command's own files.
    args.credentials.load_for(&controllers)?;
    let deadline = now() + time;
    let mut reported = Vec::new();
    let mut report_due = now();
    loop {
        let mut ask = args.clone();
        let status = check_target(&mut ask, sources, Access::Read).and_then(|_| {
            on_runtime(async { ClusterStatus::read(&client(ask)?, &controllers).await })
        });
        let awaited = match &status {
            Ok(status) => status.health().awaited(),
            Err(error) => vec![format!("{error:#}")],
        };
        if awaited.is_empty() || now() >= deadline {
            let mut status = status?;
            on_runtime(registries::add_to(&mut status, registry))?;
            let code = show(status.answer(form(args.json), shows_raft));
            if let Some(finding) = awaited.first() {
                bail!("still waiting after {} s: {finding}", time.as_secs());
            }
            return Ok(code);
        }
        if awaited != reported && now() >= report_due {
            for finding in &awaited {
                output::note(&format!("waiting: {}", Printable(finding)));
            }
            reported = awaited;
            report_due = now() + REPORT_PAUSE;
        }
        std::thread::sleep(PAUSE);
    }
}
