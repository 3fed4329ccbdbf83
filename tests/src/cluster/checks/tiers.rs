//! Every retained offset is in a tier, only a leader commits, no object is deleted that the metadata or its newest snapshot needs, and in
//! the end no dead one is left.

use std::collections::BTreeSet;

use control_api::codec;
use control_api::image::MetadataImage;
use control_api::message::Response;
use control_api::tiering::RemoteLog;
use controlplane::command::MetaCommand;
use controlplane::meta::MetaState;
use dataplane::io::Io;

use crate::cluster::object_store::{Objects, is_of_backup, is_of_partition};
use crate::cluster::{Cluster, history, stored};

const SHORT_HISTORY_MS: u64 = 2_000;
/// Simulated time within which the store must be clean.
const SWEEP_MS_MAX: u64 = 60_000;

/// The objects that the committed manifests lead to. Panics if one is missing.
///
/// It reads manifests by their documented layout, and not with the broker's code.
pub fn live_objects(image: &MetadataImage, objects: &Objects) -> BTreeSet<String> {
    let mut live = BTreeSet::new();
    for (partition, remote) in remote_tiers(image).filter(|(_, it)| it.manifest.id.sequence > 0) {
        let (cluster, generation, topic) = (&image.cluster_id, remote.generation, remote.origin);
        let directory = format!("{cluster}/{generation:016x}-{topic}-{partition}");
        let name = |[sequence, random]: [u64; 2], suffix: &str| {
            let name = format!("{directory}/{sequence:016x}-{random:016x}.{suffix}");
            assert!(objects.contains_key(&name), "the live {name} is missing");
            name
        };
        let producers = remote.manifest.producers;
        live.extend(producers.map(|id| name([id.sequence, id.random], "producers")));
        let mut manifests = vec![[remote.manifest.id.sequence, remote.manifest.id.random]];
        while let Some(id) = manifests.pop() {
            let manifest = name(id, "manifest");
            let mut rest = &objects[&manifest][6..];
            take_list(&mut rest, 12);
            manifests.extend(take_list(&mut rest, 60).into_iter().map(id_of));
            let data = take_list(&mut rest, 60).into_iter().map(id_of);
            live.extend(data.map(|id| name(id, "data")));
            live.insert(manifest);
        }
    }
    live
}

/// Those of deleted topics too, each with its partition number.
fn remote_tiers(image: &MetadataImage) -> impl Iterator<Item = (u32, RemoteLog)> {
    let current = (image.replica_states.iter()).map(|((_, number), it)| (*number, it.remote));
    let deleted = image.deleted_topics.all_tiered().map(|(_, it)| it);
    let deleted = deleted.flat_map(|it| (0..).zip(it.partitions.iter().map(|it| it.1)));
    (current.chain(deleted)).filter_map(|(number, remote)| Some((number, remote?)))
}

/// The image that a restore would start from. Panics if a part of its snapshot is missing.
pub fn newest_snapshot(objects: &Objects) -> Option<MetadataImage> {
    let (name, claim) = objects
        .iter()
        .rfind(|(name, _)| name.contains("/claims/") && !name.ends_with("/test"))?;
    let (cluster, _) = name.split_once('/').unwrap();
    let [sequence, random] = id_of(&claim[30..]);
    let part = |number| {
        let name = format!("{cluster}/snapshots/{sequence:016x}-{random:016x}.{number}");
        objects
            .get(&name)
            .unwrap_or_else(|| panic!("the live {name} is missing"))
    };
    let pages = u32::from_le_bytes(*claim[46..].first_chunk().unwrap());
    assert!((1..=pages).all(|number| !part(number).is_empty()));
    let (length, rest) = part(0)[6..].split_first_chunk().unwrap();
    Some(codec::decode(&rest[..u32::from_le_bytes(*length) as usize]).unwrap())
}

fn take_list<'a>(bytes: &mut &'a [u8], item_bytes: usize) -> Vec<&'a [u8]> {
    let (count, rest) = bytes.split_first_chunk().unwrap();
    let (items, rest) = rest.split_at(u32::from_le_bytes(*count) as usize * item_bytes);
    *bytes = rest;
    items.chunks(item_bytes).collect()
}

fn id_of(entry: &[u8]) -> [u64; 2] {
    [0, 8].map(|at| u64::from_le_bytes(*entry[at..].first_chunk().unwrap()))
}

/// Sees a command that was applied, its response, and the state after it.
pub fn saw(command: &MetaCommand, response: &Response, state: &MetaState) {
    let (MetaCommand::ChangeTiers { broker, changes }, Response::Done(results)) =
        (command, response)
    else {
        return;
    };
    for (change, _) in changes.iter().zip(results).filter(|(_, it)| it.is_ok()) {
        let record = &state.image().topics[&change.topic].partitions[change.partition as usize];
        assert!(
            (record.leader, record.leader_epoch) == (Some(broker.id), change.leader_epoch),
            "a deposed leader has committed {change:?}"
        );
    }
}

/// No replica has removed a record that is neither uploaded nor deleted. A missing file would look the same.
pub fn check_local_starts(cluster: &Cluster) {
    for place in cluster.places() {
        let control = cluster.control.borrow();
        let state = (control.image()).replica_state(place.id, place.partition as u32);
        let Some(remote) = state.and_then(|it| it.remote) else {
            continue;
        };
        for id in cluster.brokers() {
            let start = stored::replica(cluster, id, &place).map_or(0, |it| it.log_start().0);
            assert!(
                start <= remote.end(),
                "broker {id} has {place} from {start} on, but the store only {remote:?}"
            );
        }
    }
}

/// Waits until the store has only live objects, and those that a next manifest could still take.
pub fn check_swept(cluster: &Cluster) {
    let Some(bucket) = &cluster.bucket else {
        return;
    };
    let dead = |with_snapshots: bool| {
        let (control, objects) = (cluster.control.borrow(), bucket.objects.borrow());
        let (image, live) = (control.image(), live_objects(control.image(), &objects));
        let next = remote_tiers(image).map(|(partition, remote)| {
            let (generation, sequence) = (remote.generation, remote.manifest.id.sequence + 1);
            format!(
                "/{generation:016x}-{}-{partition}/{sequence:016x}-",
                remote.origin
            )
        });
        let next = Vec::from_iter(next);
        let is_dead = |name: &&String| {
            !live.contains(*name)
                && is_of_partition(name)
                && !next.iter().any(|part| name.contains(part))
        };
        let current = image.store_claims.current.sequence;
        let is_old = |name: &&String| {
            let last_part = name.rsplit('/').next().unwrap();
            let sequence = last_part
                .get(..16)
                .map(|it| u64::from_str_radix(it, 16).unwrap());
            !is_of_partition(name)
                && !is_of_backup(name)
                && sequence.is_some_and(|it| it + 4 < current)
        };
        let mut names = objects.keys();
        names
            .find(|it| is_dead(it) || with_snapshots && is_old(it))
            .cloned()
    };
    // The objects must also go while the backup has a history. Its snapshots stay until it ends.
    for history_ms in [SHORT_HISTORY_MS, 0] {
        history::set_length(cluster, history_ms);
        let deadline = cluster.clients.now().after_ms(SWEEP_MS_MAX);
        while let Some(name) = dead(history_ms == 0) {
            assert!(cluster.clients.now() < deadline, "{name} is never deleted");
            cluster.pass(500);
        }
    }
}
