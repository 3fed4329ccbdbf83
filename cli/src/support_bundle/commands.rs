//! Runs the read-only commands of a support bundle. Each is a process of its own, so that it follows
//! the usual rules for choosing a cluster, and so that one that hangs can be ended.

use super::archive::{Archive, file_name};
use crate::output;
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use kafka_client::clock::now;
use serde_json::Value;
use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

const COMMAND_TIME_MAX: Duration = Duration::from_secs(30);
/// A hung broker delays every command, so no broker, topic or group is described after this.
const DETAILS_TIME_MAX: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 64 << 20;
/// So many topics and so many groups are described. The lists have all.
const DESCRIBED_MAX: usize = 100;

/// The first of each list shows whether those servers respond.
const OF_CONTROLLERS: [&str; 7] = [
    "status",
    "brokers",
    "quorum status",
    "features",
    "balancer",
    "losses",
    "mirror status",
];
const OF_BROKERS: [&str; 8] = [
    "cluster status",
    "cluster config",
    "cluster log-dirs --replicas",
    "partition moves",
    "txn list",
    "quota list",
    "clients",
    "log-level",
];

/// The flags have other ids than those of the commands, so a profile does not fill them in.
#[derive(Args)]
pub(super) struct Connection {
    /// One or more brokers of the cluster, separated by commas
    #[arg(
        id = "own_bootstrap",
        short = 'b',
        long = "bootstrap",
        value_name = "HOST:PORT"
    )]
    bootstrap: Option<OsString>,
    /// A properties file with the brokers' TLS and SASL settings
    #[arg(
        id = "own_command_config",
        long = "command-config",
        value_name = "FILE"
    )]
    command_config: Option<OsString>,
    /// Addresses of the controllers
    #[arg(
        id = "own_controllers",
        long = "controllers",
        value_name = "HOST:PORT,..."
    )]
    controllers: Option<OsString>,
    /// File with the cluster secret. For mutual TLS, use a profile or the variables
    #[arg(id = "own_secret_file", long = "secret-file", value_name = "FILE")]
    secret_file: Option<OsString>,
}

pub(super) struct Runner {
    program: PathBuf,
    /// `None` removes the variable.
    variables: Vec<(&'static str, Option<OsString>)>,
}

impl Connection {
    /// No command takes all these flags, but each reads all their variables.
    pub(super) fn runner(self, profile: Option<&str>) -> Result<Runner> {
        let names_cluster = self.bootstrap.is_some() || self.controllers.is_some();
        let mut variables = vec![
            ("MILLRACE_BOOTSTRAP", self.bootstrap),
            ("MILLRACE_CONTROLLERS", self.controllers),
        ];
        variables.retain(|_| names_cluster);
        variables.extend(
            self.command_config
                .map(|it| ("MILLRACE_COMMAND_CONFIG", Some(it))),
        );
        variables.extend(
            self.secret_file
                .map(|it| ("MILLRACE_SECRET_FILE", Some(it))),
        );
        if let Some(profile) = profile.filter(|it| !it.is_empty()) {
            ensure!(
                variables.is_empty(),
                "give either a profile or connection flags"
            );
            variables.push(("MILLRACE_CLIENT_PROFILE", Some(profile.into())));
        }
        Ok(Runner {
            program: std::env::current_exe().context("cannot find this program")?,
            variables,
        })
    }
}

impl Runner {
    /// Some commands print their result and still fail, as `status` does.
    fn json(&self, archive: &mut Archive, words: &str, name: Option<&str>) -> Result<Value> {
        let mut command = Command::new(&self.program);
        command.args(words.split(' ')).arg("--json");
        command.args(name.into_iter().flat_map(|it| ["--", it]));
        for (key, value) in &self.variables {
            match value {
                Some(value) => command.env(key, value),
                None => command.env_remove(key),
            };
        }
        if std::io::stderr().is_terminal() {
            let name = name.unwrap_or_default();
            output::note(format!("running millrace {words} {name}").trim_end());
        }
        let printed = capture(command)?;
        let Ok(value) = serde_json::from_slice(&printed.stdout) else {
            let errors = String::from_utf8_lossy(&printed.stderr);
            let words = errors
                .split("\nUsage:")
                .next()
                .unwrap_or_default()
                .split_whitespace();
            bail!(
                "{}",
                Vec::from_iter(words)
                    .join(" ")
                    .trim_start_matches("millrace: ")
            );
        };
        for line in String::from_utf8_lossy(&printed.stderr).lines() {
            archive.warn(format!(
                "{words}: {}",
                line.trim_start_matches("millrace: ")
            ));
        }
        Ok(value)
    }

    /// Adds the command's output to the archive, and returns it.
    fn add(&self, archive: &mut Archive, words: &str, name: Option<&str>) -> Result<Option<Value>> {
        let value = self.json(archive, words, name);
        let parts = words.split(' ').filter(|it| !it.starts_with("--"));
        let mut path = Vec::from_iter(parts).join("-");
        path.extend(name.map(|it| format!("/{}", file_name(it))));
        let kept = value.as_ref().ok().cloned();
        let bytes = value.map(|it| format!("{it:#}\n").into_bytes());
        archive.add(&format!("{path}.json"), bytes)?;
        Ok(kept)
    }

    /// The others are left out if the first fails. Returns the output of the first.
    fn add_all(&self, archive: &mut Archive, commands: &[&str]) -> Result<Option<Value>> {
        let first = self.add(archive, commands[0], None)?;
        for words in commands[1..].iter().filter(|_| first.is_some()) {
            self.add(archive, words, None)?;
        }
        Ok(first)
    }
}

/// Returns whether any server has responded.
pub(super) fn collect(runner: &Runner, archive: &mut Archive) -> Result<bool> {
    let deadline = now() + DETAILS_TIME_MAX;
    let of_controllers = runner.add_all(archive, &OF_CONTROLLERS)?;
    let Some(status) = runner.add_all(archive, &OF_BROKERS)? else {
        return Ok(of_controllers.is_some());
    };
    if of_controllers.is_some_and(|it| it["cluster_id"] != status["cluster_id"]) {
        output::note("warning: the brokers and the controllers belong to different clusters");
    }
    let mut details = Vec::new();
    for broker in status["brokers"].as_array().into_iter().flatten() {
        details.push(Detail {
            words: format!("cluster config --all --broker {}", broker["broker"]),
            name: None,
        });
    }
    for noun in ["topic", "group"] {
        let list = runner.add(archive, &format!("{noun} list"), None)?;
        let rows = list.iter().filter_map(Value::as_array).flatten();
        let names = rows.filter_map(|it| it[noun].as_str()).take(DESCRIBED_MAX);
        details.extend(names.map(|name| Detail {
            words: format!("{noun} describe"),
            name: Some(name.to_owned()),
        }));
    }
    for (done, detail) in details.iter().enumerate() {
        if now() >= deadline {
            let left = details.len() - done;
            let late = anyhow!("the cluster responds too slowly");
            archive.add(
                &format!("details of {left} brokers, topics or groups"),
                Err(late),
            )?;
            break;
        }
        runner.add(archive, &detail.words, detail.name.as_deref())?;
    }
    Ok(true)
}

/// A command that describes one broker, topic or group.
struct Detail {
    words: String,
    name: Option<String>,
}

pub(super) struct Printed {
    pub(super) stdout: Vec<u8>,
    pub(super) stderr: Vec<u8>,
}

/// Runs a command within a limit on its time and its output.
pub(super) fn capture(mut command: Command) -> Result<Printed> {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn()?;
    let stdout = child.stdout.take().map(read_in_background).transpose();
    let stderr = child.stderr.take().map(read_in_background).transpose();
    let receive = |reader: Option<Receiver<Vec<u8>>>| {
        let bytes = reader.and_then(|it| it.recv_timeout(COMMAND_TIME_MAX).ok());
        bytes.context("the command did not end in time")
    };
    let stdout = stdout.and_then(receive);
    // Its output has ended or is too long, or the time is over.
    child.kill()?;
    child.wait()?;
    Ok(Printed {
        stdout: stdout?,
        stderr: stderr.and_then(receive)?,
    })
}

fn read_in_background(pipe: impl Read + Send + 'static) -> Result<Receiver<Vec<u8>>> {
    let (sender, receiver) = channel();
    thread::Builder::new().spawn(move || {
        let mut bytes = Vec::new();
        // What was read before an error is still of use, and the receiver may have given up.
        let _ = pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes);
        let _ = sender.send(bytes);
    })?;
    Ok(receiver)
}
