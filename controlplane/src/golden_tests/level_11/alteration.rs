//! The alteration of a mirror.

use super::{LEVEL, apply, assert_old_form, bootstrapped, old_bytes};
use crate::command::MetaCommand;
use crate::golden_tests::files::golden;
use crate::golden_tests::mirror;
use control_api::codec;
use control_api::level::Level;
use control_api::message::{Request, Response};
use control_api::mirror::{MirrorChange, MirrorDefinition};

pub(crate) const COMMAND: &str = "meta-command-AlterMirror.1";
const NAME: &str = "kafka";

fn command(change: MirrorChange) -> MetaCommand {
    let name = NAME.to_owned();
    MetaCommand::ChangeMirror { name, change }
}

fn alteration() -> MirrorChange {
    MirrorChange::Alter(mirror::mirror().definition)
}

fn creation(definition: MirrorDefinition, bytes_per_second: u64) -> MirrorChange {
    MirrorChange::Create {
        definition,
        bytes_per_second,
        skips_expired: false,
    }
}

#[test]
fn an_alteration_is_a_creation_with_the_highest_rate() {
    let old = (
        NAME.to_owned(),
        creation(mirror::mirror().definition, u64::MAX),
    );
    let request = Request::ChangeMirror {
        name: NAME.to_owned(),
        change: alteration(),
    };
    assert_old_form(&request, &old_bytes(62, &old));
    let command = command(alteration());
    assert_eq!(codec::encode_at(LEVEL, &command), old_bytes(158, &old));

    let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &command);
    assert_eq!(golden(COMMAND, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(command));
}

#[test]
fn both_forms_of_an_alteration_replace_only_the_definition() {
    let done = Response::Done(vec![Ok(())]);
    for level in [LEVEL, Level::SAFE_DEFAULTS] {
        let mut state = bootstrapped(level);
        assert_ne!(apply(&mut state, &command(alteration())), done);
        let created = command(creation(MirrorDefinition::default(), 5));
        assert_eq!(apply(&mut state, &created), done);
        assert_eq!(apply(&mut state, &command(alteration())), done);
        let altered = &state.image().mirrors.by_name[NAME];
        assert_eq!(altered.definition, mirror::mirror().definition);
        assert_eq!(altered.bytes_per_second, 5);
    }
}

#[test]
fn the_highest_rate_creates_a_mirror_at_level_10() {
    let mut state = bootstrapped(Level::MIRRORS);
    apply(
        &mut state,
        &command(creation(MirrorDefinition::default(), u64::MAX)),
    );
    assert_eq!(
        state.image().mirrors.by_name[NAME].bytes_per_second,
        u64::MAX
    );
}
