//! `--keyed`: requests with batches for many partitions, at a fixed rate and at maximum throughput.

use super::{run, verify};
use crate::bench::fake_broker::{FakeBroker, Fault};
use crate::bench::support::{bench, complaint, succeeded};

const KEYED: [&str; 5] = ["--keyed", "--partitions", "50", "--record-bytes", "100"];

#[test]
fn every_record_is_stored_once_and_a_request_carries_many_partitions() {
    let rate = ["--records-per-second", "20000"];
    for (command, more) in [
        ("produce", &rate[..]),
        ("e2e", &rate),
        ("produce", &["--idempotence", "--buffer-bytes", "20k"]),
        ("produce", &["--compression", "lz4"]),
        ("produce", &["--acks", "0"]),
        ("produce", &["--batch-bytes", "400"]),
    ] {
        let broker = FakeBroker::start(Fault::None);
        let flags = [
            &KEYED[..],
            &["--bytes", "200000", "--linger-ms", "20"],
            more,
        ]
        .concat();
        let (output, report) = run(command, &broker, &flags);
        succeeded(&output);
        assert_eq!(report["records"].as_u64(), Some(2000), "{more:?}");
        assert_eq!(report["settings"]["keys"], "uniform");
        let counts = broker.record_counts("t");
        assert_eq!(counts.iter().sum::<u64>(), 2000, "{more:?}");
        assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
        assert!(broker.partitions_per_request_max() > 10, "{more:?}");
        verify(&broker);
    }
}

#[test]
fn a_rejected_batch_ends_a_run_at_maximum_throughput() {
    let broker = FakeBroker::start(Fault::Refuse(3));
    let flags = [&KEYED[..], &["--seconds", "60", "--buffer-bytes", "10k"]].concat();
    let (output, _) = run("produce", &broker, &flags);
    let complaint = complaint(&output);
    assert!(complaint.contains("NOT_LEADER_OR_FOLLOWER"), "{complaint}");
}

#[test]
fn flags_that_do_not_fit_a_keyed_workload_are_refused() {
    let broker = FakeBroker::start(Fault::None);
    for (flags, expected) in [
        ("--buffer-bytes 1m", "--keyed"),
        (
            "--keyed --buffer-bytes 1m --records-per-second 5",
            "cannot be used with",
        ),
        (
            "--keyed --record-bytes 120 --batch-bytes 200",
            "does not fit",
        ),
        (
            "--keyed --partitions 200 --connections 10000",
            "lower --connections",
        ),
    ] {
        let mut words = vec!["produce", "--bootstrap", &broker.address, "--topic", "t"];
        words.extend(flags.split(' '));
        let complaint = complaint(&bench(&words));
        assert!(complaint.contains(expected), "{complaint}");
    }
}
