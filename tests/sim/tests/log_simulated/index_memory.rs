//! Indexes that exceed their memory budget.

use dataplane_log::log::index_memory::trim;

use super::*;

#[test]
fn an_active_segment_is_rolled_when_its_index_exceeds_the_budget() {
    let simulation = simulation(1);
    let io = simulation.boot(HOST);
    let trimming = async {
        let log = open(&io, LogConfig::default()).await;
        let written = Vec::from_iter((0..301).map(|number| value(number, 5_000)));
        for value in &written[..300] {
            append(&log, &one(value)).await;
        }
        let rolls = [1 << 20, 1 << 10, 0].map(|budget| trim(&mut [&log], budget));
        assert_eq!(rolls, [0, 1, 0]);
        append(&log, &one(&written[300])).await;
        log.flush().await.unwrap();
        assert_eq!(bases(&simulation, DIRECTORY), [0, 300]);
        for _ in 0..2 {
            assert!(values(&log).await == written);
            trim(&mut [&log], 0);
        }
    };
    io.run(trimming).unwrap();
}
