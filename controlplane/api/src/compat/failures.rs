//! The findings about the backup and the store are failures of the object store, with a prefix in
//! their text.

use crate::failures::FailureKind;
use crate::ids::BrokerId;
use rkyv::{Archive, Deserialize, Serialize};

const PREFIXES: [(FailureKind, &str); 7] = [
    (FailureKind::UnreliableStore, "unreliable: "),
    (FailureKind::BackupLate, "backup late: "),
    (FailureKind::BackupCatchingUp, "backup catching up: "),
    (FailureKind::BackupIncomplete, "backup incomplete: "),
    (FailureKind::BackupFailed, "backup failed: "),
    (FailureKind::BackupLoadFailed, "backup restore: "),
    (FailureKind::BackupLoadLostRecords, "backup lost: "),
];

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct FailureV1 {
    broker: BrokerId,
    kind: FailureKind,
    text: String,
}

impl From<(&BrokerId, &FailureKind, &String)> for FailureV1 {
    fn from((broker, kind, text): (&BrokerId, &FailureKind, &String)) -> Self {
        let (kind, prefix) = match PREFIXES.iter().find(|(known, _)| known == kind) {
            Some((_, prefix)) => (FailureKind::ObjectStore, *prefix),
            None => (*kind, ""),
        };
        FailureV1 {
            broker: *broker,
            kind,
            text: format!("{prefix}{text}"),
        }
    }
}

impl From<FailureV1> for (BrokerId, FailureKind, String) {
    fn from(old: FailureV1) -> Self {
        if old.kind == FailureKind::ObjectStore {
            for (kind, prefix) in PREFIXES {
                if let Some(text) = old.text.strip_prefix(prefix) {
                    return (old.broker, kind, text.to_owned());
                }
            }
        }
        (old.broker, old.kind, old.text)
    }
}
