//! A producer continues on a new leader before it retries what it had sent to the old one.

use millrace_tests::sim::SimOptions;
use wire::{BatchBuilder, ErrorCode};

use super::rig::Rig;

fn batch(sequence: i32, created_ms: i64) -> Vec<u8> {
    let timestamp = SimOptions::seeded(0).wall_clock_ms + created_ms;
    let mut builder = BatchBuilder::new(timestamp);
    builder.record(timestamp, None, Some(b"value"), &[]);
    builder.producer(5, 0, sequence).build()
}

fn error_of(rig: &mut Rig, batch: &[u8]) -> ErrorCode {
    rig.retry("a response", async |customer, place| {
        let response = customer.ask_leader(place, async |client, _| {
            client.produce_to(place, batch).await
        });
        response.await.map(|(error, _)| error)
    })
}

#[test]
fn a_late_retry_gets_its_offset_and_new_records_with_its_sequences_are_refused() {
    for timestamps in ["CreateTime", "LogAppendTime"] {
        let mut rig = Rig::with_configs(1, &[("message.timestamp.type", timestamps)]);
        for sequence in 0..20 {
            if sequence == 6 {
                rig.kill(1);
                rig.wait_for_isr(&[2, 3]);
            }
            assert_eq!(rig.produce(&batch(sequence, 0)), i64::from(sequence));
        }
        rig.cluster.pass(40_000);
        let refused = ErrorCode::OutOfOrderSequenceNumber;
        for sequence in 1..6 {
            assert_eq!(rig.produce(&batch(sequence, 0)), i64::from(sequence));
            assert_eq!(error_of(&mut rig, &batch(sequence, 1)), refused);
        }
        // These cannot have been in flight at the election.
        assert_eq!(error_of(&mut rig, &batch(0, 0)), refused);
        assert_eq!(error_of(&mut rig, &batch(6, 0)), refused);
        assert_eq!(rig.produce(&batch(20, 0)), 20);
    }
}
