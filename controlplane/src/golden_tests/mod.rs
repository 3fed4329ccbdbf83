//! Everything that is stored or sent, as files: one for each version of each kind, in `tests/golden`.
//!
//! Data directories and the other processes of a cluster outlive the program that wrote them, so a file here is never changed and
//! never removed. A kind that changes gets a new version and another file, which `MILLRACE_WRITE_GOLDEN=1` has this test write.

use crate::command::{MetaCommand, proposed};
use crate::meta::MetaState;
use crate::raft::log::LogStore;
use crate::raft::machine::Machine;
use crate::raft::wire::{
    WireAppend, WireAppended, WireIntroduction, WireMembership, WireSnapshotStart, WireTransfer,
    WireVote, WireVoteAnswer, WireVoteRequest, samples,
};
use crate::raft::{Record, read_records, read_snapshot};
use crate::testing::TestDirectory;
use control_api::codec::{self, CodecError, Format};
use control_api::level::Level;
use control_api::message::{ControlError, Request, Response};
use files::{directory, golden};
use quorum::quorum_changes;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use values::{
    events, group_config_change, group_event, image, image_with_groups, meta_commands, meta_state,
    offsets_commands, offsets_image, requests, responses, updates,
};

mod backup;
mod balancing;
mod erased;
mod files;
mod level_11;
mod log_start;
mod mirror;
mod packed_ids;
mod partial_failures;
mod quorum;
mod recovery;
mod replica_health;
mod replica_state;
mod restored;
mod restores;
mod retained;
mod safe_defaults;
mod safe_writes;
mod security;
mod share;
mod storage_health;
mod succession;
mod tiering;
mod transactions;
mod values;

const RETIRED_CALLS: [&str; 8] = [
    "request-CommitOffsets.1",
    "request-DeleteGroups.1",
    "request-DeleteOffsets.1",
    "request-FindEligibleReplicas.1",
    "request-FindGroups.1",
    "request-LoadGroups.1",
    "response-EligibleReplicas.1",
    "response-StoredGroups.1",
];

/// `samples` has one of each kind, with something in every field.
fn check<T>(family: &str, samples: Vec<T>, known: &mut BTreeSet<String>)
where
    T: Format + PartialEq + Debug,
{
    check_at(Level::NEWEST, family, samples, known);
}

fn check_at<T>(level: Level, family: &str, samples: Vec<T>, known: &mut BTreeSet<String>)
where
    T: Format + PartialEq + Debug,
{
    let mut seen = BTreeSet::new();
    for sample in samples {
        let bytes = codec::encode_at(level, &sample);
        let kind = T::KINDS.iter().find(|kind| kind.kind == bytes[0]).unwrap();
        assert!(seen.insert(kind.kind), "{} twice", kind.name);
        let file = |version: u8| format!("{family}-{}.{version}", kind.name);
        known.extend((1..=kind.newest).map(file));
        let stored = golden(&file(kind.newest), || bytes.clone());
        assert_eq!(stored, bytes, "{} is written otherwise", kind.name);
        assert_eq!(codec::decode::<T>(&stored), Ok(sample));
        // The older ones are read, whatever they lack; what is newer than this program is named.
        for version in 1..kind.newest {
            let stored = golden(&file(version), || panic!("{} is gone", file(version)));
            codec::decode::<T>(&stored).unwrap();
        }
        let mut newer = stored;
        newer[1] = kind.newest + 1;
        let refused = codec::decode::<T>(&newer).unwrap_err();
        assert!(matches!(refused, CodecError::UnknownVersion { .. }));
        let line = refused.to_string();
        assert!(line.contains(kind.name) && !line.contains('\n'), "{line}");
    }
    assert_eq!(seen.len(), T::KINDS.len(), "a {family} has no sample");
}

#[test]
fn every_version_of_everything_is_still_read() {
    let mut known = BTreeSet::new();
    let settings = [("offsets.retention.minutes".to_owned(), "60".to_owned())];
    let settings = Response::Settings(settings.into());
    check(
        "request",
        [
            requests(),
            replica_health::requests(),
            vec![safe_writes::request(), log_start::request()],
            vec![Request::DescribeSettings],
            vec![restored::request()],
            security::requests(),
            transactions::requests(),
            storage_health::requests(),
            recovery::requests(),
            balancing::requests(),
            tiering::requests(),
            backup::requests(),
            level_11::export::requests(),
            share::requests(),
            vec![level_11::owners::request()],
            mirror::requests(),
            vec![level_11::reversal::request()],
            safe_defaults::requests(),
            retained::requests(),
            succession::requests(),
            restores::requests(),
        ]
        .concat(),
        &mut known,
    );
    check(
        "response",
        [
            responses(),
            replica_health::responses(),
            vec![settings],
            security::responses(),
            transactions::responses(),
            vec![storage_health::response(), balancing::response()],
            recovery::responses(),
            level_11::export::responses(),
            vec![tiering::response(), mirror::response()],
            share::responses(),
            safe_defaults::responses(),
            vec![restores::response()],
        ]
        .concat(),
        &mut known,
    );
    let all_events = events().into_iter().chain([
        group_event(),
        replica_state::event(),
        safe_defaults::event(),
    ]);
    let all_events = all_events
        .chain(security::events())
        .chain(restored::events())
        .chain(tiering::events())
        .chain([backup::event(), restores::event()])
        .chain(retained::events())
        .chain(succession::events())
        .chain([erased::event()])
        .chain(mirror::events());
    check("event", all_events.collect(), &mut known);
    // They have events and images in them, whose own forms have changed since.
    check_at(Level::GROUPS, "update", updates(), &mut known);
    check("image", vec![image_with_groups()], &mut known);
    check(
        "broker",
        vec![replica_health::replica_checkpoint()],
        &mut known,
    );
    check(
        "meta-command",
        [
            meta_commands(),
            replica_health::commands(),
            vec![safe_writes::command(), log_start::command()],
            security::commands(),
            restored::commands(),
            vec![storage_health::acknowledge(90), recovery::command()],
            balancing::commands(),
            tiering::commands(),
            vec![backup::command()],
            mirror::commands(),
            vec![level_11::reversal::command()],
            vec![safe_defaults::command()],
            partial_failures::commands(),
            retained::commands(),
            succession::commands(),
        ]
        .concat(),
        &mut known,
    );
    let commands = [
        offsets_commands(),
        vec![
            transactions::command(),
            share::command(),
            mirror::offsets_command(),
        ],
        packed_ids::prunings(),
        vec![level_11::owners::command(), restores::command()],
    ];
    check("offsets-command", commands.concat(), &mut known);
    check("inspection", packed_ids::inspections(), &mut known);
    check("inspected", packed_ids::inspected(), &mut known);
    check("state", vec![replica_health::state()], &mut known);
    check("state", vec![offsets_image()], &mut known);
    check::<WireVote>("peer", samples::votes(), &mut known);
    check::<WireMembership>("peer", samples::memberships(), &mut known);
    check::<WireAppend>("peer", samples::appends(), &mut known);
    check::<WireVoteRequest>("peer", samples::vote_requests(), &mut known);
    check::<WireVoteAnswer>("peer", samples::vote_answers(), &mut known);
    check::<WireTransfer>("peer", samples::transfers(), &mut known);
    check::<WireIntroduction>("peer", samples::introductions(), &mut known);
    check::<WireSnapshotStart>("peer", samples::snapshot_starts(), &mut known);
    check::<WireAppended>("peer", samples::appended(), &mut known);

    let files = fs::read_dir(directory()).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    let others = ["snapshot.1", "log.1", "metadata.image.1", GROUP_CONFIGS];
    known.extend(others.map(str::to_owned));
    known.extend(
        [
            STORAGE_SECTIONS,
            safe_writes::STATE,
            RESERVATIONS,
            replica_state::IMAGE,
            tiering::IMAGE,
            mirror::IMAGE,
            share::ROSTERS,
            share::STATE,
            recovery::STATE,
            log_start::STATE,
            log_start::RESPONSE,
            balancing::STATE,
            partial_failures::STATE,
            safe_defaults::STATE,
            retained::STATE,
            succession::STATE,
            retained::UNDELETED_STATE,
        ]
        .map(str::to_owned),
    );
    known.extend([restored::IMAGE, restored::MOVE].map(str::to_owned));
    known.insert(erased::IMAGE.to_owned());
    known.insert(replica_health::DISK_FULL.to_owned());
    known.insert(level_11::mirrored_topic::IMAGE.to_owned());
    known.insert(level_11::alteration::COMMAND.to_owned());
    known.extend([GROUP_PARTS, SECURITY_SECTIONS, STAGE, TRANSACTION_SECTIONS].map(str::to_owned));
    known.extend([OWNER_REPORTS, OWNER_SECTIONS].map(str::to_owned));
    known.extend([packed_ids::PACKING, packed_ids::STATE].map(str::to_owned));
    known.extend(quorum_changes().into_iter().map(|(file, _)| file));
    known.extend(["meta-command-RollBack.1", "event-RolledBack.2"].map(str::to_owned));
    // Only programs of outdated levels make these calls. They are never stored, and their kinds are
    // never used again.
    for file in RETIRED_CALLS {
        let bytes = golden(file, || panic!("{file} is gone"));
        let kinds = if file.starts_with("request") {
            Request::KINDS
        } else {
            Response::KINDS
        };
        assert!(kinds.iter().all(|it| it.kind != bytes[0]), "{file}");
        known.insert(file.to_owned());
    }
    // Those of a partition's log, its remote tier and the journal are the data plane's.
    let is_ours = |name: &str| {
        !["log-", "tiered-", "journal-", "backup-"]
            .iter()
            .any(|it| name.starts_with(it))
    };
    let strange: Vec<_> = names
        .filter(|name| !known.contains(name) && is_ours(name) && name != "releases")
        .collect();
    assert!(strange.is_empty(), "nothing reads {strange:?}");
}

#[test]
fn the_sections_of_tiered_storage_and_their_digest_never_change() {
    let mut image = image();
    image.feature_level = Level::TIERING;
    let before = image.digest();
    let growth = image.apply(image.position(), &tiering::events());
    assert_eq!(before.wrapping_add(growth), image.digest());
    let bytes = codec::encode_at(Level::TIERING, &image);
    assert_eq!(golden(tiering::IMAGE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(image));
    assert_eq!(growth, 5_364_703_042_243_717_611);
}

#[test]
fn a_stored_log_start_and_its_outcome_are_still_read() {
    let (state, response) = log_start::state();
    let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &response);
    assert_eq!(golden(log_start::RESPONSE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(response));
    let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &state);
    assert_eq!(golden(log_start::STATE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(state));
}

#[test]
fn the_changes_and_the_section_of_the_backup_are_still_read() {
    for (name, change) in backup::changes() {
        let command = MetaCommand::ChangeBackup(change);
        let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &command);
        let file = format!("backup-change-{name}.1");
        assert_eq!(golden(&file, || bytes.clone()), bytes);
        assert_eq!(codec::decode(&bytes), Ok(command));
    }
    let mut image = image();
    image.feature_level = Level::SAFE_DEFAULTS;
    let before = image.digest();
    let growth = image.apply(image.position(), &[backup::event(), backup::damage()]);
    assert_eq!(before.wrapping_add(growth), image.digest());
    let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &image);
    assert_eq!(golden("backup-image.3", || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(image));
}

#[test]
fn an_image_with_mirrors_is_still_read() {
    let mut image = image();
    image.feature_level = Level::MIRRORS;
    let before = image.digest();
    let growth = image.apply(image.position(), &mirror::events());
    assert_eq!(before.wrapping_add(growth), image.digest());
    let bytes = codec::encode_at(Level::MIRRORS, &image);
    assert_eq!(golden(mirror::IMAGE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(image));
}

#[test]
fn a_rollback_is_still_read() {
    let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &mirror::rollback_command());
    assert_eq!(golden(mirror::ROLLBACK_COMMAND, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(mirror::rollback_command()));
    let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &mirror::rollback_event());
    assert_eq!(golden(mirror::ROLLBACK_EVENT, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(mirror::rollback_event()));
}

#[test]
fn rosters_and_the_state_of_share_groups_are_still_read() {
    fn check_file<T: Format + PartialEq + Debug>(file: &str, sample: T) {
        let bytes = codec::encode_at(Level::SHARE_GROUPS, &sample);
        assert_eq!(golden(file, || bytes.clone()), bytes);
        assert_eq!(codec::decode(&bytes), Ok(sample));
    }
    check_file(share::ROSTERS, share::rosters());
    check_file(share::STATE, share::image());
}

#[test]
fn the_replica_state_section_and_its_digest_never_change() {
    let mut image = image();
    image.feature_level = Level::REPLICA_STATE;
    let digest = image.apply(image.position(), &[replica_state::event()]);
    let bytes = codec::encode_at(Level::REPLICA_STATE, &image);
    assert_eq!(golden(replica_state::IMAGE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(image));
    assert_eq!(digest, 9_198_675_662_650_149_498);
}

#[test]
fn the_balancing_sections_are_still_read() {
    let state = balancing::state();
    let bytes = codec::encode_at(Level::BALANCING, &state);
    let stored = golden(balancing::STATE, || bytes.clone());
    assert_eq!(stored, bytes);
    assert_eq!(codec::decode(&stored), Ok(state));
}

#[test]
fn the_sections_of_level_11_are_still_read() {
    let state = partial_failures::state();
    let bytes = codec::encode_at(Level::PARTIAL_FAILURES, &state);
    assert_eq!(golden(partial_failures::STATE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(state));
}

#[test]
fn the_sections_of_level_12_are_still_read() {
    let mut image = image();
    image.feature_level = Level::SAFE_DEFAULTS;
    let before = image.digest();
    let growth = image.apply(image.position(), &[safe_defaults::event()]);
    assert_eq!(before.wrapping_add(growth), image.digest());
    let state = MetaState::of(image).with_removed_broker(values::BROKER);
    let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &state);
    assert_eq!(golden(safe_defaults::STATE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(state));
}

#[test]
fn heartbeats_below_level_12_are_written_as_before() {
    let level = Level::PARTIAL_FAILURES;
    let mut requests = requests().into_iter();
    let request = requests.find(|it| matches!(it, Request::Heartbeat(_)));
    let bytes = codec::encode_at(level, &request.unwrap());
    assert_eq!(bytes, golden("request-Heartbeat.1", Vec::new));
    let mut responses = responses().into_iter();
    let response = responses.find(|it| matches!(it, Response::Heartbeat(_)));
    let bytes = codec::encode_at(level, &response.unwrap());
    assert_eq!(bytes, golden("response-Heartbeat.1", Vec::new));
}

/// They are of one kind, so one file of that kind does not show them all.
#[test]
fn the_sections_of_stale_names_are_still_read_and_need_their_level() {
    assert_eq!(
        *safe_writes::state(Level(11)).stale_names(),
        Default::default()
    );
    let state = safe_writes::state(Level::SAFE_DEFAULTS);
    assert!(!state.stale_names().deletions.is_empty());
    assert!(!state.stale_names().peers.is_empty());
    let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &state);
    assert_eq!(golden(safe_writes::STATE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(state));
}

#[test]
fn every_change_of_a_quorum_is_still_read() {
    for (file, change) in quorum_changes() {
        let request = Request::ChangeQuorum { group: 1, change };
        let bytes = codec::encode_at(Level::NEWEST, &request);
        let stored = golden(&file, || bytes.clone());
        assert_eq!(stored, bytes, "{file} is written otherwise");
        assert_eq!(codec::decode::<Request>(&stored), Ok(request));
    }
}

/// A cluster that is upgraded one process at a time keeps writing this version.
#[test]
fn the_state_below_level_8_is_written_as_before() {
    let stored = golden("state-MetaState.4", Vec::new);
    assert_eq!(codec::encode_at(Level(7), &meta_state()), stored);
}

#[test]
fn the_image_and_the_snapshots_below_level_9_are_written_as_before() {
    fn check_old<T: Format + PartialEq + Debug>(file: &str, sample: T) {
        let stored = golden(file, Vec::new);
        assert_eq!(codec::encode_at(Level(8), &sample), stored, "{file}");
        assert_eq!(codec::decode::<T>(&stored), Ok(sample));
    }
    check_old("image-MetadataImage.2", image_with_groups());
    check_old("state-MetaState.5", replica_health::state());
    check_old("state-OffsetsImage.2", offsets_image());
    let mut all = responses().into_iter();
    let status = all.find(|it| matches!(it, Response::Status(_))).unwrap();
    check_old("response-Status.2", status);
}

const GROUP_CONFIGS: &str = "request-AlterConfigs-Group.1";

/// It came into a kind that there was.
#[test]
fn a_change_of_a_groups_settings_is_still_read() {
    let request = group_config_change();
    let bytes = codec::encode_at(Level::NEWEST, &request);
    let stored = golden(GROUP_CONFIGS, || bytes.clone());
    assert_eq!(stored, bytes);
    assert_eq!(codec::decode::<Request>(&stored), Ok(request));
}

const GROUP_PARTS: &str = "offsets-command-ChangeGroups-Parts.1";

/// These actions were added to an existing kind.
#[test]
fn the_parts_of_a_large_group_are_still_read() {
    let command = values::changes_in_parts();
    let bytes = codec::encode_at(Level::NEWEST, &command);
    let stored = golden(GROUP_PARTS, || bytes.clone());
    assert_eq!(stored, bytes);
    assert_eq!(codec::decode(&stored), Ok(command));
}

const SECURITY_SECTIONS: &str = "image-MetadataImage-Security.3";

/// These sections were added to an existing version.
#[test]
fn the_security_sections_are_still_read() {
    let image = security::image();
    let bytes = codec::encode_at(Level::SECURITY, &image);
    let stored = golden(SECURITY_SECTIONS, || bytes.clone());
    assert_eq!(stored, bytes);
    assert_eq!(codec::decode(&stored), Ok(image));
}

const STORAGE_SECTIONS: &str = "state-MetaState-Storage.6";

/// These sections were added to an existing version.
#[test]
fn the_sections_of_losses_and_strays_are_still_read() {
    let state = storage_health::state();
    let bytes = codec::encode_at(Level::RESOURCE_LIMITS, &state);
    assert_eq!(golden(STORAGE_SECTIONS, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(state));
}

#[test]
fn the_recovery_section_is_still_read() {
    let state = recovery::state();
    let bytes = codec::encode_at(Level::RECOVERY, &state);
    assert_eq!(golden(recovery::STATE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(state));
}

const STAGE: &str = "offsets-command-ChangeGroups-Stage.1";
const TRANSACTION_SECTIONS: &str = "state-OffsetsImage-Transactions.3";

/// The action was added to an existing kind, and the sections to an existing version.
#[test]
fn staged_offsets_and_the_transaction_sections_are_still_read() {
    fn check_file<T: Format + PartialEq + Debug>(file: &str, sample: T) {
        let bytes = codec::encode_at(Level::TRANSACTIONS, &sample);
        let stored = golden(file, || bytes.clone());
        assert_eq!(stored, bytes, "{file}");
        assert_eq!(codec::decode(&stored), Ok(sample));
    }
    check_file(STAGE, transactions::stage());
    check_file(TRANSACTION_SECTIONS, transactions::state().to_image());
}

#[test]
fn packed_ids_are_still_read_and_need_their_level() {
    let command = packed_ids::packing_command();
    let below = proposed(&command, Level::SHARE_GROUPS);
    assert_eq!(below, Err(ControlError::UnsupportedVersion));
    let bytes = codec::encode_at(Level::PACKED_IDS, &command);
    assert_eq!(golden(packed_ids::PACKING, || bytes.clone()), bytes);
    let state = packed_ids::state();
    let stored = golden(packed_ids::STATE, || state.to_bytes());
    assert_eq!(stored, state.to_bytes());
    assert_eq!(Machine::from_bytes(&stored), Ok(state));
}

const OWNER_REPORTS: &str = "offsets-command-ChangeGroups-Owners.1";
const OWNER_SECTIONS: &str = "state-OffsetsImage-Owners.3";

/// The reports use an existing kind, and the sections were added to an existing version.
#[test]
fn owners_are_still_read_and_need_their_level() {
    use crate::command::OffsetsCommand;
    use control_api::owners::{OwnerReport, Subject};

    let mut state = transactions::state();
    let group = state.groups_after(None).next().unwrap().name;
    let id = state.transactions().next().unwrap().id.clone();
    let subjects = [Subject::Group(&group), Subject::TransactionalId(&id)];
    let reports = subjects.map(|subject| OwnerReport::new(subject, "User:alice").to_ownership());
    let command = OffsetsCommand::change_groups(Vec::new(), reports.to_vec());
    let below = proposed(&command, Level::SHARE_GROUPS);
    assert_eq!(below, Err(ControlError::UnsupportedVersion));
    let bytes = codec::encode_at(Level::OWNERS, &command);
    assert_eq!(golden(OWNER_REPORTS, || bytes.clone()), bytes);

    state.apply(&OffsetsCommand::RaiseFeatureLevel(Level::OWNERS));
    state.apply(&codec::decode(&bytes).unwrap());
    let stored = golden(OWNER_SECTIONS, || state.to_bytes());
    assert_eq!(stored, state.to_bytes());
    let read = crate::offsets::OffsetsState::from_bytes(&stored).unwrap();
    assert_eq!(
        subjects.map(|it| read.principal_of(it)),
        [Some("User:alice"); 2]
    );
}

const RESERVATIONS: &str = "offsets-command-ChangeTransactions-Reservations.1";

/// The actions were added to an existing kind.
#[test]
fn reservations_are_still_read_and_need_their_level() {
    let sample = transactions::reservations();
    let bytes = codec::encode_at(Level::RESERVATIONS, &sample);
    let stored = golden(RESERVATIONS, || bytes.clone());
    assert_eq!(stored, bytes);
    assert_eq!(codec::decode(&stored), Ok(sample.clone()));

    let below = proposed(&sample, Level::TRANSACTIONS);
    assert_eq!(below, Err(ControlError::UnsupportedVersion));
}

/// Which brokers keep; they have a test of their own that reads it.
#[test]
fn a_stored_image_is_a_checksum_and_an_image() {
    let archive = codec::encode(&image());
    let current = [&crc32c::crc32c(&archive).to_le_bytes()[..], &archive].concat();
    assert_eq!(golden("metadata.image.1", || current.clone()), current);
}

/// A whole file of each, around which there is more than an archive.
#[test]
fn a_snapshot_and_a_log_of_every_version_are_still_read() {
    let current = || {
        let meta = samples::snapshot_meta();
        crate::raft::encode_snapshot(Level(1), &meta, &MetaState::of(image()).to_bytes())
    };
    let stored = golden("snapshot.1", current);
    assert_eq!(stored, current());
    let (meta, state) = read_snapshot(&*stored).unwrap();
    assert_eq!(meta, samples::snapshot_meta());
    assert_eq!(MetaState::from_bytes(&state), Ok(MetaState::of(image())));

    // The log of a node is opened as it was left.
    let whole = golden("log.1", || log_with(&meta_commands()));
    let copy = TestDirectory::new();
    fs::write(copy.path().join(FIRST_FILE), whole).unwrap();
    let log = LogStore::open(copy.path()).unwrap();
    assert!(log.is_of("00000000002a") && !log.is_blank());
    drop(log);
    let mut commands = Vec::new();
    read_records(copy.path(), |record| {
        if let Record::Command { bytes, .. } = record {
            commands.push(codec::decode::<MetaCommand>(&bytes).unwrap());
        }
        Ok(())
    })
    .unwrap();
    // Those that there were when it was written, with what they said at the first level.
    assert!(commands.len() >= 10);
    let known = meta_commands().into_iter().take(commands.len());
    let known =
        known.map(|command| codec::decode::<MetaCommand>(&codec::encode(&command)).unwrap());
    assert_eq!(commands, known.collect::<Vec<_>>());
}

/// How `raft-log` calls the first file of a log.
const FIRST_FILE: &str = "r-00_000_000_000_000_000_000.wal";

fn log_with(commands: &[MetaCommand]) -> Vec<u8> {
    let directory = TestDirectory::new();
    LogStore::format(directory.path(), "00000000002a").unwrap();
    let log = LogStore::open(directory.path()).unwrap();
    let commands = commands.iter().map(codec::encode);
    futures::executor::block_on(samples::fill(log, commands.collect()));
    fs::read(directory.path().join(FIRST_FILE)).unwrap()
}
