//! Finds evidence that a tmpfs outlives this process and its mount namespace.
//!
//! The kernel frees a tmpfs with its last mount. So there must be a mount that does not end with
//! the broker, and the mount tables show one in two ways:
//!
//! - The host's init process has the same mount, as it has the host's `/dev/shm`.
//! - The mount receives propagation from one in another namespace, as in a sandboxed systemd unit,
//!   and in a container with `rslave` or `mountPropagation: HostToContainer`.
//!
//! A container's own `/dev/shm` shows neither.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The kernel's `PROC_PID_INIT_INO`.
const HOST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;

/// Why [`outlives_process`] is false, and what follows from it.
pub(super) const NOT_LASTING: &str = "it may end with this process or its container, so records are \
    acknowledged after they are written. For faster acks=1, mount a tmpfs of the host there, with rslave";

pub(super) fn outlives_process(directory: &Path) -> io::Result<bool> {
    let device = fs::metadata(directory)?.dev();
    let device = format!(
        "{}:{}",
        rustix::fs::major(device),
        rustix::fs::minor(device)
    );
    let own = fs::read("/proc/self/mountinfo")?;
    let mut of_host = Vec::new();
    if fs::metadata("/proc/self/ns/pid").is_ok_and(|it| it.ino() == HOST_PID_NAMESPACE) {
        // A sandbox may hide other processes.
        of_host = fs::read("/proc/1/mountinfo").unwrap_or_default();
    }
    let own = String::from_utf8_lossy(&own);
    let of_host = String::from_utf8_lossy(&of_host);
    Ok(has_other_mount(&device, &own, &of_host))
}

fn has_other_mount(device: &str, own_table: &str, host_table: &str) -> bool {
    let of_host = mounts_of(device, host_table);
    // An engine may mount a container's memory on the host too, but elsewhere, and only while the
    // container runs.
    let is_of_host = |own: &Mount<'_>| of_host.iter().any(|it| it.point == own.point);
    let own = mounts_of(device, own_table);
    own.iter().any(|it| it.has_master || is_of_host(it))
}

struct Mount<'a> {
    point: &'a str,
    has_master: bool,
}

/// The table has the format of proc_pid_mountinfo(5).
fn mounts_of<'a>(device: &str, table: &'a str) -> Vec<Mount<'a>> {
    let mount = |line: &'a str| {
        let mut fields = line.split(' ');
        fields.nth(2).filter(|it| *it == device)?;
        let point = fields.nth(1)?;
        let mut tags = fields.take_while(|it| *it != "-");
        let has_master = tags.any(|it| it.starts_with("master:"));
        Some(Mount { point, has_master })
    };
    table.lines().filter_map(mount).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_master_or_the_same_mount_on_the_host_is_evidence() {
        let private = "35 30 0:31 / /dev/shm rw - tmpfs master:1 rw\n";
        let slave = "35 30 0:31 / /run/millrace rw shared:9 master:4 - tmpfs tmpfs rw\n";
        let other_device = "30 28 0:27 / /dev/shm rw master:2 - tmpfs tmpfs rw\n";
        let of_engine = "90 32 0:31 / /var/lib/containers/1/shm rw shared:7 - tmpfs shm rw\n";
        let lasts = |own: &str, of_host| has_other_mount("0:31", own, of_host);
        assert!(lasts(private, private));
        assert!(lasts(slave, ""));
        assert!(!lasts(private, ""));
        assert!(!lasts(&[other_device, private].concat(), other_device));
        assert!(!lasts(private, of_engine));
    }
}
