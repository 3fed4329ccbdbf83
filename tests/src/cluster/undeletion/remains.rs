//! Looks for the records of a purged topic in files, in shared memory and in objects.

use std::collections::BTreeMap;

use control_api::ids::BrokerId;
use dataplane::io::Io;

use crate::cluster::{Cluster, host};

/// Of a value's padding.
const PADDING_BYTES_MAX: usize = 8;

/// The workloads' values are unique by their start, `<writer>:<number>:`. They are found by what
/// lies between the two colons.
#[derive(Default)]
pub(super) struct Values(BTreeMap<Vec<u8>, Vec<Pattern>>);

/// The start of a value as a batch has it, behind its length.
struct Pattern {
    bytes: Vec<u8>,
    first_colon: usize,
}

impl Values {
    pub(super) fn add(&mut self, value: &[u8]) {
        let first = value.iter().position(|byte| *byte == b':').unwrap();
        let number = number_at(&value[first..]).unwrap();
        let mut bytes = Vec::new();
        let mut length = 2 * value.len();
        while length >= 0x80 {
            bytes.push(length as u8 | 0x80);
            length >>= 7;
        }
        bytes.push(length as u8);
        let first_colon = bytes.len() + first;
        let end = first + number.len() + PADDING_BYTES_MAX;
        bytes.extend(&value[..end.min(value.len())]);
        let patterns = self.0.entry(number.to_vec()).or_default();
        patterns.push(Pattern { bytes, first_colon });
    }

    pub(super) fn any(&self) -> Option<&[u8]> {
        Some(&self.0.values().next()?[0].bytes)
    }

    fn are_in(&self, bytes: &[u8]) -> bool {
        let mut colons = (0..bytes.len()).filter(|at| bytes[*at] == b':');
        colons.any(|at| {
            let patterns = number_at(&bytes[at..]).and_then(|it| self.0.get(it));
            patterns.into_iter().flatten().any(|it| {
                let start = at.checked_sub(it.first_colon);
                start.is_some_and(|start| bytes[start..].starts_with(&it.bytes))
            })
        })
    }

    /// The files that have one of them, and the shared memory of a running process.
    pub(super) fn find_on(&self, cluster: &Cluster, broker: BrokerId) -> Vec<String> {
        let host = host(broker);
        let mut paths = cluster.simulation.paths(&host);
        paths.retain(|path| self.are_in(&cluster.simulation.file_bytes(&host, path).unwrap()));
        let mut found = Vec::from_iter(paths.iter().map(|it| it.display().to_string()));
        if let Some(pool) = cluster.running(broker).map(Io::buffer_pool) {
            let mut memory = vec![0; pool.count() * pool.buffer_bytes()];
            pool.read_at(0, &mut memory);
            found.extend(self.are_in(&memory).then(|| "shared memory".to_owned()));
        }
        found
    }

    pub(super) fn find_in_store(&self, cluster: &Cluster) -> Vec<String> {
        let objects = cluster.bucket.as_ref().unwrap().objects.borrow();
        let found = objects.iter().filter(|(_, bytes)| self.are_in(bytes));
        found.map(|(name, _)| name.clone()).collect()
    }
}

/// The colon at the start, digits and another colon.
fn number_at(bytes: &[u8]) -> Option<&[u8]> {
    let digits = bytes[1..]
        .iter()
        .take_while(|it| it.is_ascii_digit())
        .count();
    bytes
        .get(..digits + 2)
        .filter(|it| digits > 0 && it.ends_with(b":"))
}
