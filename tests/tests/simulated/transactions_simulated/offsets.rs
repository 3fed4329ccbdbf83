//! Offsets that are committed with a transaction.

use millrace_tests::cluster::transactional::consumer;
use millrace_tests::cluster::transactional::workload::input;
use wire::ErrorCode;

use crate::transactions_simulated::rig::{LONG_TIMEOUT_MS, Rig, in_both_protocols};

/// The group's offset with `require_stable`; `None` while it is unstable.
fn position(rig: &Rig) -> Option<i64> {
    let mut customer = rig.cluster.customer();
    rig.run(async {
        loop {
            match consumer::stable_position(&rig.work, &mut customer, &input()).await {
                Ok(offset) => return Some(offset),
                Err(ErrorCode::UnstableOffsetCommit) => return None,
                Err(_) => customer.pause(50).await,
            }
        }
    })
}

#[test]
fn require_stable_waits_for_the_transaction_and_follows_its_outcome() {
    in_both_protocols(&[], |rig, protocol| {
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let committed = rig.open(&mut instance);
        assert_eq!(position(rig), Some(0));
        rig.run(instance.send_offsets(&input(), 0..5)).unwrap();
        assert_eq!(position(rig), None);
        rig.restart_all(|_| {});
        assert_eq!(position(rig), None);
        rig.run(instance.commit()).unwrap();
        assert_eq!(position(rig), Some(5));

        rig.open(&mut instance);
        rig.run(instance.send_offsets(&input(), 5..9)).unwrap();
        assert_eq!(position(rig), None);
        rig.run(instance.abort()).unwrap();
        assert_eq!(position(rig), Some(5));

        rig.open(&mut instance);
        rig.run(instance.send_offsets(&input(), 5..7)).unwrap();
        rig.run(instance.successor(protocol).init()).unwrap();
        assert_eq!(position(rig), Some(5));
        rig.run(instance.send_offsets(&input(), 5..7)).unwrap_err();
        assert_eq!(position(rig), Some(5));
        rig.assert_committed(&[committed]);
    });
}
