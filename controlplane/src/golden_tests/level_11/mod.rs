//! Today's values have the bytes of release 0.4.0 at feature level 11.
//!
//! The tests spell out the old bytes as tuples, which are archived as the old structs were. So they
//! do not depend on the conversions that they check.

pub(super) mod alteration;
pub(super) mod export;
mod failures;
mod imports;
mod log_ends;
mod mirror_report;
pub(super) mod mirrored_topic;
pub(super) mod owners;
pub(super) mod reversal;
mod share;

use super::files::golden;
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::codec::{self, Encode, Format, Tag};
use control_api::ids::Position;
use control_api::level::Level;
use control_api::message::Response;
use std::fmt::Debug;

const LEVEL: Level = Level(11);

/// Version 1 of a kind.
fn old_bytes(kind: u8, body: &impl Encode) -> Vec<u8> {
    codec::write_archive(Tag { kind, version: 1 }, LEVEL, Vec::new(), body)
}

#[track_caller]
fn assert_old_form<T: Format + PartialEq + Debug>(value: &T, old: &[u8]) {
    assert_eq!(codec::encode_at(LEVEL, value), old);
    assert_eq!(codec::decode::<T>(old).as_ref(), Ok(value));
    let new = codec::encode_at(Level::SAFE_DEFAULTS, value);
    assert_ne!(new, old);
    assert_eq!(codec::decode::<T>(&new).as_ref(), Ok(value));
}

/// A released golden file is written again as it was read.
#[track_caller]
fn assert_rewritten<T: Format>(file: &str) {
    let stored = golden(file, || panic!("{file} is gone"));
    let value: T = codec::decode(&stored).unwrap();
    assert_eq!(codec::encode_at(LEVEL, &value), stored, "{file}");
}

/// Applies a command as the log of the state's level has it.
fn apply(state: &mut MetaState, command: &MetaCommand) -> Response {
    let bytes = codec::encode_at(state.feature_level(), command);
    let at = Position {
        term: 1,
        index: state.image().position().index + 1,
    };
    state.apply(at, &codec::decode(&bytes).unwrap()).0
}

fn bootstrapped(feature_level: Level) -> MetaState {
    let mut state = MetaState::default();
    let bootstrap = MetaCommand::Bootstrap {
        cluster_id: "cluster".to_owned(),
        feature_level,
    };
    apply(&mut state, &bootstrap);
    state
}
