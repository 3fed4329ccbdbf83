//! How much memory this process may use, and how much of that is left: the host's, or less under a cgroup limit.

use std::fs;
use std::path::{Path, PathBuf};

/// The names that one cgroup version uses.
struct Hierarchy {
    root: &'static str,
    /// In `/proc/self/cgroup`.
    controller: &'static str,
    limits: &'static [&'static str],
    usage: &'static str,
    /// The lines of `memory.stat` for what the kernel can reclaim. Shared memory is not among them.
    reclaimable: &'static [&'static str],
}

const HIERARCHIES: [Hierarchy; 2] = [
    Hierarchy {
        root: "/sys/fs/cgroup",
        controller: "",
        limits: &["memory.max", "memory.high"],
        usage: "memory.current",
        reclaimable: &["active_file ", "inactive_file ", "slab_reclaimable "],
    },
    Hierarchy {
        root: "/sys/fs/cgroup/memory",
        controller: "memory",
        limits: &["memory.limit_in_bytes"],
        usage: "memory.usage_in_bytes",
        reclaimable: &["total_active_file ", "total_inactive_file "],
    },
];

/// In bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostMemory {
    pub total: u64,
    /// The page cache counts as available.
    pub available: u64,
    /// Whether `total` is a cgroup's limit.
    pub is_limited: bool,
}

/// The memory that a server sizes itself for.
#[derive(Clone, Copy, Debug)]
pub struct MemoryLimit {
    pub mib: usize,
    /// For messages.
    pub source: &'static str,
}

impl MemoryLimit {
    /// The largest value of `--memory`.
    pub const MIB_MAX: usize = 1 << 26;

    const HOST: &str = "the host's memory";

    /// Whether neither a cgroup nor the operator has set a limit.
    pub fn is_whole_host(&self) -> bool {
        self.source == MemoryLimit::HOST
    }

    /// `setting_mib` is `--memory`. It is an error if that exceeds what the process can get.
    pub fn resolve(setting_mib: Option<usize>) -> Result<MemoryLimit, String> {
        let (mib, source) = match HostMemory::now() {
            Some(host) if host.is_limited => ((host.total >> 20) as usize, "the cgroup's limit"),
            Some(host) => ((host.total >> 20) as usize, MemoryLimit::HOST),
            None => (MemoryLimit::MIB_MAX, "no known limit"),
        };
        match setting_mib {
            Some(wanted) if wanted > mib => Err(format!(
                "--memory is {wanted} MiB, but {source} is {mib} MiB"
            )),
            Some(mib) => Ok(MemoryLimit {
                mib,
                source: "--memory",
            }),
            None => Ok(MemoryLimit { mib, source }),
        }
    }
}

impl HostMemory {
    /// `None` where the host does not say.
    pub fn now() -> Option<HostMemory> {
        HostMemory::of(|path| fs::read_to_string(path).ok())
    }

    fn of(read: impl Fn(PathBuf) -> Option<String>) -> Option<HostMemory> {
        let host = read("/proc/meminfo".into())?;
        let installed = field(&host, "MemTotal:")? << 10;
        let (mut total, mut available) = (installed, field(&host, "MemAvailable:")? << 10);
        let groups = read("/proc/self/cgroup".into()).unwrap_or_default();
        for hierarchy in HIERARCHIES {
            let own = groups.lines().find_map(|line| {
                let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
                controllers
                    .split(',')
                    .any(|it| it == hierarchy.controller)
                    .then_some(path)
            });
            for group in own.into_iter().flat_map(|own| Path::new(own).ancestors()) {
                let text = |file: &str| read(Path::new(hierarchy.root).join(group).join(file));
                let number = |file: &str| first_number(&text(file)?);
                let limit = hierarchy.limits.iter().filter_map(|it| number(it)).min();
                // A limit that the host cannot reach is none.
                if let Some(limit) = limit.filter(|limit| *limit < installed) {
                    let stat = text("memory.stat").unwrap_or_default();
                    let cached = hierarchy
                        .reclaimable
                        .iter()
                        .filter_map(|it| field(&stat, it));
                    let used = number(hierarchy.usage)
                        .unwrap_or(0)
                        .saturating_sub(cached.sum());
                    total = total.min(limit);
                    available = available.min(limit.saturating_sub(used));
                }
            }
        }
        Some(HostMemory {
            total,
            available,
            is_limited: total < installed,
        })
    }
}

/// This process's resident heap and shared memory. `None` if the kernel does not say.
pub fn unreclaimable_bytes() -> Option<usize> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let kibibytes = field(&status, "RssAnon:")? + field(&status, "RssShmem:")?;
    usize::try_from(kibibytes << 10).ok()
}

fn field(text: &str, name: &str) -> Option<u64> {
    first_number(text.lines().find_map(|line| line.strip_prefix(name))?)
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
    fn the_page_cache_is_available_and_shared_memory_is_not() {
        let version_2 = [
            ("memory.max", "5000\n"),
            ("memory.high", "3000\n"),
            ("memory.current", "2900\n"),
            (
                "memory.stat",
                "file 2000\nshmem 500\ninactive_file 1000\nactive_file 500\n",
            ),
        ];
        assert_eq!(found("0::/\n", &version_2), (3000, 1600));
        let version_1 = [
            ("memory/memory.limit_in_bytes", "3000\n"),
            ("memory/memory.usage_in_bytes", "2900\n"),
            (
                "memory/memory.stat",
                "active_file 1\ntotal_inactive_file 1000\ntotal_active_file 500\n",
            ),
        ];
        assert_eq!(found("4:cpu,memory:/\n", &version_1), (3000, 1600));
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
