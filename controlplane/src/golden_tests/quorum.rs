//! Samples of changes to the quorum.

use control_api::message::QuorumChange;

/// Each with its file.
pub(super) fn quorum_changes() -> Vec<(String, QuorumChange)> {
    let changes = [
        (
            "Add",
            QuorumChange::Add {
                node: 4,
                disk: None,
                address: "four:9093".to_owned(),
            },
        ),
        (
            "Remove",
            QuorumChange::Remove {
                node: 4,
                disk: Some(0xabc),
            },
        ),
        (
            "Move",
            QuorumChange::Move {
                node: 4,
                disk: 0xabc,
                address: "four:9094".to_owned(),
            },
        ),
        ("Transfer", QuorumChange::Transfer { node: 4 }),
    ];
    let file = |name: &str| format!("request-ChangeQuorum-{name}.1");
    changes.map(|(name, change)| (file(name), change)).into()
}
