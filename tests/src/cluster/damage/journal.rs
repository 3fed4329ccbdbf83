//! Damages the journal files of a broker that is down. `damage.rs` decides whether records may be destroyed.

use std::path::{Path, PathBuf};

use control_api::ids::BrokerId;
use dataplane::io::BLOCK_BYTES;

use crate::cluster::coverage::Effect;
use crate::cluster::{Cluster, host};

/// One flipped bit anywhere, or the loss of a part that has a second copy. That must cost no record, even with one replica.
pub(in crate::cluster) fn damage_redundant_part(cluster: &Cluster, broker: BrokerId) {
    let Some(files) = pick_journal(cluster, broker) else {
        return;
    };
    let (simulation, host) = (&cluster.simulation, host(broker));
    let path = &files[cluster.draw(4).saturating_sub(1) as usize];
    let mut bytes = simulation.file_bytes(&host, path).unwrap_or_default();
    let Some(at) = pick_used_byte(cluster, &bytes) else {
        return;
    };
    tracing::debug!(%broker, path = %path.display(), at, "damaging a redundant part of a journal");
    if cluster.draw(2) == 0 {
        assert!(simulation.flip_bit(&host, path, at as u64, cluster.draw(8) as u8));
        return cluster.coverage.count(Effect::FlipInJournal);
    }
    if *path == files[0] {
        bytes.truncate(BLOCK_BYTES);
        zero(cluster, broker, path, 0, &bytes);
    } else {
        assert!(simulation.remove_path(&host, path));
    }
    cluster.coverage.count(Effect::JournalHeaderOrMarkerLost);
}

/// Removes a journal, or zeroes a part of it. False if none is in use.
pub(super) fn destroy_entries(cluster: &Cluster, broker: BrokerId) -> bool {
    let Some([path, ..]) = pick_journal(cluster, broker) else {
        return false;
    };
    let bytes = cluster
        .simulation
        .file_bytes(&host(broker), &path)
        .unwrap_or_default();
    let Some(at) = pick_used_byte(cluster, &bytes) else {
        return false;
    };
    if cluster.draw(3) == 0 {
        assert!(cluster.simulation.remove_path(&host(broker), &path));
    } else {
        let end = at + 1 + cluster.draw(2 * BLOCK_BYTES as u64) as usize;
        zero(cluster, broker, &path, at, &bytes[at..end.min(bytes.len())]);
    }
    cluster.coverage.count(Effect::JournalEntriesDestroyed);
    true
}

/// A journal that is in use, its marker and its backup.
fn pick_journal(cluster: &Cluster, broker: BrokerId) -> Option<[PathBuf; 3]> {
    let paths = cluster.simulation.paths(&host(broker));
    let journals = paths.iter().filter_map(|backup| {
        let name = backup.file_name()?.to_str()?;
        let shard = name.strip_prefix("journal-")?.strip_suffix(".backup")?;
        let journal = backup.with_file_name(format!("journal/disk-{shard}.journal"));
        Some([journal, backup.with_extension("active"), backup.clone()])
    });
    cluster.pick(journals.collect())
}

/// Most of these files is padding.
fn pick_used_byte(cluster: &Cluster, bytes: &[u8]) -> Option<usize> {
    cluster.pick((0..bytes.len()).filter(|at| bytes[*at] != 0).collect())
}

/// Clears `bytes`, which lie at `start`, in place: the disk may be too full for a new file.
fn zero(cluster: &Cluster, broker: BrokerId, path: &Path, start: usize, bytes: &[u8]) {
    let host = host(broker);
    for (at, byte) in (start as u64..).zip(bytes) {
        for bit in (0..8).filter(|bit| byte & (1 << bit) != 0) {
            assert!(cluster.simulation.flip_bit(&host, path, at, bit));
        }
    }
}
