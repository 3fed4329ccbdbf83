//! The alteration of a mirror is a creation with a rate that no mirror has.

use crate::message::Request;
use crate::mirror::MirrorChange;

const ALTERATION_RATE: u64 = u64::MAX;

/// `None` for any other change.
pub fn downgrade(change: &MirrorChange) -> Option<MirrorChange> {
    let MirrorChange::Alter(definition) = change else {
        return None;
    };
    Some(MirrorChange::Create {
        definition: definition.clone(),
        bytes_per_second: ALTERATION_RATE,
        skips_expired: false,
    })
}

/// `None` for any other change. At level 10 the rate has no such meaning.
pub fn upgrade(change: &MirrorChange) -> Option<MirrorChange> {
    match change {
        MirrorChange::Create {
            definition,
            bytes_per_second: ALTERATION_RATE,
            ..
        } => Some(MirrorChange::Alter(definition.clone())),
        _ => None,
    }
}

pub(super) fn downgrade_request(name: &str, change: &MirrorChange) -> Option<Request> {
    Some(Request::ChangeMirror {
        change: downgrade(change)?,
        name: name.to_owned(),
    })
}

/// The level is unknown here, so it converts only what is written back unchanged.
pub(super) fn upgrade_request(name: &str, old: &MirrorChange) -> Option<Request> {
    let change = upgrade(old).filter(|it| downgrade(it).as_ref() == Some(old))?;
    Some(Request::ChangeMirror {
        name: name.to_owned(),
        change,
    })
}
