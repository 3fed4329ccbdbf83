//! Compares JSON Schemas in a child process. The library can take exponential time and memory, and
//! a thread cannot be stopped.

use super::json_compatibility::{self, Document};
use super::{STACK_BYTES, problem};
use anyhow::{Context, Result};
use rustix::process::{Resource, Rlimit, setrlimit};
use std::io::{BufReader, Write, stdin, stdout};
use std::process::{Command, ExitCode, Stdio};

const ARGUMENT: &str = "--compare-json-schemas";
const CPU_SECONDS_MAX: u64 = 3;
const HEAP_BYTES_MAX: u64 = 512 << 20;

pub(super) fn problems(reader: &Document, writer: &Document) -> Vec<String> {
    if reader.0 == writer.0 {
        return Vec::new();
    }
    ask(reader, writer).unwrap_or_else(|error| vec![undecided(&format!("{error:#}"))])
}

pub(super) fn undecided(reason: &str) -> String {
    let text = format!("compatibility cannot be decided: {reason}; set the level NONE to go on");
    problem("the schema", "UNDECIDED", &text)
}

fn ask(reader: &Document, writer: &Document) -> Result<Vec<String>> {
    // This path also works after an upgrade has replaced the file.
    let mut command = Command::new("/proc/self/exe");
    command
        .arg(ARGUMENT)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped());
    let mut child = command
        .stderr(Stdio::null())
        .spawn()
        .context("cannot start a process")?;
    let mut schemas = serde_json::json!([reader.0, writer.0]);
    json_compatibility::shrink_large_numbers(&mut schemas);
    let input = serde_json::to_vec(&schemas)?;
    let sent = child
        .stdin
        .take()
        .expect("it should be a pipe")
        .write_all(&input);
    let output = child.wait_with_output()?.stdout;
    sent?;
    // Each line improves on the one before it.
    let mut verdicts = output.rsplit(|it| *it == b'\n').map(serde_json::from_slice);
    verdicts.find_map(Result::ok).context("it is too complex")
}

/// A program that serves a registry calls this first, and exits if it gets a status.
pub fn run_if_helper() -> Option<ExitCode> {
    std::env::args_os().nth(1).filter(|it| it == ARGUMENT)?;
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let has_succeeded = thread
        .spawn(compare)
        .is_ok_and(|it| matches!(it.join(), Ok(Ok(()))));
    Some(ExitCode::from(u8::from(!has_succeeded)))
}

fn compare() -> Result<()> {
    // The stack and the allocator have reserved address space already.
    let status = std::fs::read_to_string("/proc/self/status")?;
    let size = status
        .lines()
        .find_map(|it| it.strip_prefix("VmSize:")?.strip_suffix("kB"));
    let address_space = size.unwrap_or_default().trim().parse::<u64>()? * 1024 + HEAP_BYTES_MAX;
    let limits = [
        (Resource::Cpu, CPU_SECONDS_MAX),
        (Resource::As, address_space),
        (Resource::Core, 0),
    ];
    for (resource, limit) in limits {
        let limit = Rlimit {
            current: Some(limit),
            maximum: Some(limit),
        };
        // It fails if the limit is lower already.
        let _ = setrlimit(resource, limit);
    }
    let mut input = serde_json::Deserializer::from_reader(BufReader::new(stdin()));
    let [reader, writer] = serde::Deserialize::deserialize(&mut input)?;
    json_compatibility::compare(&Document(reader), &Document(writer), |problems| {
        Ok(writeln!(stdout(), "{}", serde_json::to_string(problems)?)?)
    })
}
