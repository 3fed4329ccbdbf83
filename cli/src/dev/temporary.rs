//! `millrace dev --temporary`: the directory and settings of a throw-away cluster, and its removal.

use super::process;
use crate::local_cluster::layout::Cluster;
use crate::output;
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use std::fs;
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

const DIRECTORY_PREFIX: &str = "millrace-temporary-";
const STOPPING_FILE: &str = "stopping";
/// With the ports above them, these avoid the default cluster's ports and the ephemeral range.
const PORTS: Range<u16> = 13_000..16_000;
const REMOVE_ATTEMPTS_MAX: usize = 50;
const REMOVE_PAUSE: Duration = Duration::from_millis(20);
/// Its input ends when this process does. `$0` is this program, and `$1` the directory.
const WATCHDOG_SCRIPT: &str = r#"read -r _
if [ -e "$1/cluster.env" ]; then exec "$0" dev stop --data "$1"; fi
rm -rf -- "$1""#;

/// The directory of a temporary cluster. Dropping it destroys the cluster, and a watchdog process
/// does the same if this process is killed.
pub(super) struct Workspace {
    directory: PathBuf,
    watchdog: Option<Child>,
    is_kept: bool,
}

impl Workspace {
    pub(super) fn create() -> Result<Workspace> {
        let name = format!("{DIRECTORY_PREFIX}{:016x}", rand::random::<u64>());
        let directory = std::path::absolute(std::env::temp_dir().join(name))?;
        let created = fs::DirBuilder::new().mode(0o700).create(&directory);
        created.with_context(|| {
            format!(
                "cannot create {}; set TMPDIR to a writable directory",
                directory.display()
            )
        })?;
        let mut workspace = Workspace {
            directory,
            watchdog: None,
            is_kept: false,
        };
        // In its own session, it survives a signal to this process group.
        let watchdog = Command::new("setsid")
            .args(["sh", "-c", WATCHDOG_SCRIPT])
            .arg(std::env::current_exe().context("cannot locate this program")?)
            .arg(&workspace.directory)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        workspace.watchdog = Some(watchdog.context("cannot run `setsid` (from util-linux)")?);
        Ok(workspace)
    }

    /// The defaults of a temporary cluster.
    pub(super) fn cluster(&self) -> Result<Cluster> {
        let mut cluster = Cluster::load_or_default(&self.directory)?;
        cluster.temporary = true;
        cluster.controllers = 1;
        cluster.shards = Some(1);
        Ok(cluster)
    }

    /// Leaves the cluster running after this process.
    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        if !self.is_kept {
            let destroyed = match Cluster::load(&self.directory) {
                Ok(cluster) => destroy(&cluster),
                Err(_) => remove(&self.directory),
            };
            if let Err(error) = destroyed {
                output::report(&error);
            }
        }
        if let Some(watchdog) = &mut self.watchdog {
            // These fail only if it has exited already.
            let _ = watchdog.kill();
            let _ = watchdog.wait();
        }
    }
}

/// It may be in use. The caller then tries another.
pub(super) fn random_port() -> u16 {
    rand::random_range(PORTS)
}

/// Without shared memory, no signal can leave any behind.
pub(super) fn configure_broker(command: &mut Command) {
    command.args(["--tail-dir", "none"]);
}

/// Kills the processes, whose data needs no clean shutdown, and deletes the directory.
pub(super) fn destroy(cluster: &Cluster) -> Result<()> {
    // Without the file, the command in the foreground only reports a crash by mistake.
    let _ = fs::write(cluster.data.join(STOPPING_FILE), "");
    for member in cluster.members() {
        process::signal(cluster, member, Signal::KILL)?;
    }
    for member in cluster.members() {
        ensure!(
            process::wait_for_exit(cluster, member),
            "{member} has not exited after SIGKILL; it may be blocked on its disk"
        );
    }
    remove(&cluster.data)
}

/// Whether [`destroy`] has begun, in any process.
pub(super) fn is_destroyed(cluster: &Cluster) -> bool {
    cluster.data.join(STOPPING_FILE).exists() || !cluster.exists()
}

fn remove(directory: &Path) -> Result<()> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    ensure!(
        name.starts_with(DIRECTORY_PREFIX),
        "{} is not deleted, because --temporary did not create a directory of this name",
        directory.display()
    );
    let mut attempts = 0;
    loop {
        attempts += 1;
        match fs::remove_dir_all(directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            // The last operations of a killed process may still create files.
            Err(_) if attempts < REMOVE_ATTEMPTS_MAX => sleep(REMOVE_PAUSE),
            result => {
                return result.with_context(|| format!("cannot delete {}", directory.display()));
            }
        }
    }
}

pub(super) fn shut_down(cluster: &Cluster) -> Result<()> {
    match cluster.temporary {
        true => destroy(cluster),
        false => process::stop_all(cluster),
    }
}
