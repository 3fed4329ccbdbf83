//! `millrace dev --supervise`, for a container: copies the servers' logs to stderr, and fails when a
//! server ends unexpectedly. It restarts nothing, which is the job of the container engine.

use super::{process, temporary};
use crate::local_cluster::layout::{self, Cluster, Member};
use crate::output;
use anyhow::{Result, ensure};
use process_support::printable::Printable;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};

/// Copied from each log in one call, so that a flood of lines does not delay a stop.
const COPY_BYTES_MAX: u64 = 256 << 10;

pub(super) struct Supervisor {
    logs: Vec<Log>,
}

struct Log {
    member: Member,
    copied_bytes: u64,
}

impl Supervisor {
    /// Call this before the servers start. It skips what earlier runs have logged.
    pub(super) fn new(cluster: &Cluster) -> Self {
        let log = |member| Log {
            member,
            copied_bytes: fs::metadata(cluster.log_file(member)).map_or(0, |file| file.len()),
        };
        let logs = cluster.members().into_iter().map(log).collect();
        Supervisor { logs }
    }

    pub(super) fn copy_logs(&mut self, cluster: &Cluster) {
        for log in &mut self.logs {
            // A removed controller may have no log, and a temporary cluster's logs are deleted.
            let _ = log.copy(cluster);
        }
    }

    /// Fails if a server has ended, unless `dev kill`, `dev stop` or `quorum remove` ended it.
    pub(super) fn check(&mut self, cluster: &Cluster) -> Result<()> {
        self.copy_logs(cluster);
        for member in cluster.members() {
            ensure!(
                !has_failed(cluster, member),
                "{member} has ended, so the cluster stops"
            );
        }
        Ok(())
    }
}

impl Log {
    fn copy(&mut self, cluster: &Cluster) -> io::Result<()> {
        let mut file = File::open(cluster.log_file(self.member))?;
        if file.metadata()?.len() < self.copied_bytes {
            self.copied_bytes = 0;
        }
        file.seek(SeekFrom::Start(self.copied_bytes))?;
        let mut bytes = Vec::new();
        file.take(COPY_BYTES_MAX).read_to_end(&mut bytes)?;
        // An incomplete line waits for its end, unless it fills the buffer.
        match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(last) => bytes.truncate(last + 1),
            None if (bytes.len() as u64) < COPY_BYTES_MAX => bytes.clear(),
            None => {}
        }
        self.copied_bytes += bytes.len() as u64;
        for line in String::from_utf8_lossy(&bytes).lines() {
            output::warn(format!("{}: {}", self.member, Printable(line)));
        }
        Ok(())
    }
}

fn has_failed(cluster: &Cluster, member: Member) -> bool {
    let was_signalled = || cluster.signalled_file(member).exists();
    // The file is read twice, because `dev start` or `dev kill` may run in between.
    if was_signalled() || layout::running_pid(cluster, member).is_some() || was_signalled() {
        return false;
    }
    let is_destroyed = cluster.temporary && temporary::is_destroyed(cluster);
    !is_destroyed && !process::was_removed(cluster, member)
}
