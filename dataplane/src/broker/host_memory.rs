//! How much memory this process may use, and how much of that is left: the host's, or less where a control group says so.

use std::fs;
use std::path::{Path, PathBuf};

/// Where control groups of version 2 and 1 are, what `/proc/self/cgroup` calls them, and their files of limit and use.
const HIERARCHIES: [[&str; 4]; 2] = [
    ["/sys/fs/cgroup", "", "memory.max", "memory.current"],
    [
        "/sys/fs/cgroup/memory",
        "memory",
        "memory.limit_in_bytes",
        "memory.usage_in_bytes",
    ],
];

/// In bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HostMemory {
    pub(super) total: u64,
    pub(super) available: u64,
}

impl HostMemory {
    /// `None` where the host does not say.
    pub(super) fn now() -> Option<HostMemory> {
        HostMemory::of(|path| fs::read_to_string(path).ok())
    }

    fn of(read: impl Fn(PathBuf) -> Option<String>) -> Option<HostMemory> {
        let host = read("/proc/meminfo".into())?;
        let bytes = |name| {
            let line = host.lines().find_map(|line| line.strip_prefix(name))?;
            Some(first_number(line)? << 10)
        };
        let (mut total, mut available) = (bytes("MemTotal:")?, bytes("MemAvailable:")?);
        let groups = read("/proc/self/cgroup".into()).unwrap_or_default();
        for [root, name, limit, used] in HIERARCHIES {
            let own = groups.lines().find_map(|line| {
                let (_, rest) = line.split_once(':')?;
                rest.strip_prefix(name)?.strip_prefix(":/")
            });
            for group in own.into_iter().flat_map(|own| Path::new(own).ancestors()) {
                let number = |file| first_number(&read(Path::new(root).join(group).join(file))?);
                // A limit that the host cannot reach is none.
                if let Some(limit) = number(limit).filter(|limit| Some(*limit) < bytes("MemTotal:"))
                {
                    total = total.min(limit);
                    available = available.min(limit.saturating_sub(number(used)?));
                }
            }
        }
        Some(HostMemory { total, available })
    }
}

fn first_number(text: &str) -> Option<u64> {
    text.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(groups: &str, files: &[(&str, &str)]) -> (u64, u64) {
        let host = "MemTotal:  8 kB\nMemFree:  1 kB\nMemAvailable:  4 kB\n";
        let files = [
            files,
            &[("/proc/meminfo", host), ("/proc/self/cgroup", groups)],
        ]
        .concat();
        let memory = HostMemory::of(|path| {
            let file = files
                .iter()
                .find(|(name, _)| path == Path::new("/sys/fs/cgroup").join(name));
            file.map(|(_, text)| text.to_string())
        });
        memory
            .map(|memory| (memory.total, memory.available))
            .unwrap()
    }

    #[test]
    fn the_tightest_of_the_host_and_all_groups_around_the_process_counts() {
        assert_eq!(found("0::/\n", &[]), (8192, 4096));
        let slice = [
            ("a/b/memory.max", "max\n"),
            ("a/memory.max", "3000\n"),
            ("a/memory.current", "1000\n"),
        ];
        assert_eq!(found("0::/a/b\n", &slice), (3000, 2000));
        let container = [
            ("memory/memory.limit_in_bytes", "6000\n"),
            ("memory/memory.usage_in_bytes", "10\n"),
        ];
        assert_eq!(
            found("5:cpu:/\n4:memory:/docker/1\n", &container),
            (6000, 4096)
        );
    }
}
