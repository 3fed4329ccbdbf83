//! Finds the running clusters of `millrace dev` by their processes, so that no record can go stale.

use super::layout::{self, Cluster, Kind, Member};
use rustix::process::geteuid;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(crate) struct Running {
    /// The path of its profile.
    pub(crate) profile: String,
    pub(crate) data: PathBuf,
    pub(crate) is_temporary: bool,
    /// The ports of 127.0.0.1 on which its running brokers accept clients.
    pub(crate) ports: Vec<u16>,
}

/// The clusters of this user in this network namespace, ordered by their directories.
pub(crate) fn running() -> Vec<Running> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|it| it.file_name().to_str()?.parse().ok());
    let clusters = pids.filter_map(cluster_of).map(|it| (it.data.clone(), it));
    BTreeMap::from_iter(clusters)
        .values()
        .filter_map(describe)
        .collect()
}

fn cluster_of(pid: i32) -> Option<Cluster> {
    let directory = PathBuf::from(format!("/proc/{pid}"));
    let is_own = |path: &Path| fs::metadata(path).is_ok_and(|it| it.uid() == geteuid().as_raw());
    // The name first: reading the command line of a process that hangs can block.
    let is_server = is_own(&directory)
        && fs::read(directory.join("comm"))
            .ok()?
            .starts_with(b"millrace-")
        && fs::read_link(directory.join("ns/net")).ok()?
            == fs::read_link("/proc/self/ns/net").ok()?;
    if !is_server {
        return None;
    }
    let command_line = fs::read(directory.join("cmdline")).ok()?;
    let words = command_line.split(|byte| *byte == 0);
    let data = words.skip_while(|it| *it != b"--data").nth(1)?;
    let data = Path::new(OsStr::from_bytes(data)).parent()?;
    let cluster = Cluster::load(data).ok()?;
    let has_pid = |member| {
        layout::running_pid(&cluster, member).is_some_and(|it| it.as_raw_nonzero().get() == pid)
    };
    let is_member = cluster.members().into_iter().any(has_pid);
    (is_member && is_own(&cluster.profile_file())).then_some(cluster)
}

fn describe(cluster: &Cluster) -> Option<Running> {
    let is_on_loopback = cluster
        .external
        .as_ref()
        .is_none_or(|it| it.accepts_on_loopback());
    let accepts =
        |broker: &Member| is_on_loopback && layout::running_pid(cluster, *broker).is_some();
    let brokers = cluster.members_of(Kind::Broker).into_iter().filter(accepts);
    Some(Running {
        profile: cluster.profile_file().to_str()?.to_owned(),
        data: cluster.data.clone(),
        is_temporary: cluster.temporary,
        ports: brokers.map(|it| cluster.listen_port(it)).collect(),
    })
}
