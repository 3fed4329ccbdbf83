//! A corrupt batch stops the cleaning of its log, until a replica that was cleaned differently has repaired it.

use super::*;

/// Flips a bit in any batch of a closed segment, and returns the batch's offset.
fn corrupt_any_batch(world: &Simulation, io: &SimIo) -> Offset {
    let draw = |end: usize| io.random_u64() as usize % end;
    let segments = files(world, FOLLOWER, "log");
    let path = &segments[draw(segments.len() - 1)];
    let bytes = world.file_bytes(HOST, path).unwrap();
    let batches = Records::from_slice(&bytes).batches();
    let batches: Vec<Batch<'_>> = batches.map(Result::unwrap).collect();
    let (before, rest) = batches.split_at(draw(batches.len()));
    let position: usize = before.iter().map(|it| it.bytes.len()).sum();
    let at = position + draw([21, rest[0].bytes.len()][draw(2)]);
    assert!(world.flip_bit(HOST, path, at as u64, draw(8) as u8));
    Offset(rest[0].header.base_offset)
}

/// Does what the replication stream does. The leader's responses are short, so a repair takes several.
async fn repair(io: &SimIo, log: &Log<SimIo>, leader: &Log<SimIo>) {
    for _ in 0..200 {
        let Some(range) = log.corruption().corrupt_ranges().into_iter().next() else {
            return sleep(io, 500).await;
        };
        let from = log
            .corruption()
            .take_repair_request()
            .unwrap_or(range.start);
        let read = leader
            .reader()
            .read(from, 300, true, Bound::LogEnd)
            .await
            .unwrap();
        let bytes: Vec<u8> = read.slices.iter().flat_map(|it| it.to_vec()).collect();
        log.corruption()
            .repair(&Records::from_slice(&bytes))
            .await
            .unwrap();
        sleep(io, 50).await;
    }
    panic!("{:?} is not repaired", log.corruption().corrupt_ranges());
}

#[test]
fn a_corrupt_batch_is_repaired_whichever_replica_has_cleaned() {
    for_each_seed(24, |seed| {
        let (world, mut history) = (simulation(seed), History::default());
        let open_both = async |io: &SimIo| {
            let shared = LogShared::new(Vec::new(), SpareSegments::none(), None);
            let leader = open_beside(io, &shared, DIRECTORY, compacted()).await;
            (
                leader,
                open_beside(io, &shared, FOLLOWER, compacted()).await,
            )
        };
        let io = world.boot(HOST);
        io.run(async {
            let (leader, log) = open_both(&io).await;
            history.write(&io, &leader, 40, Compression::None).await;
            follow(&log, &stored(&leader).await).await.unwrap();
            settle(&io, &log).await;
            for (bit, replica) in [&leader, &log].into_iter().enumerate() {
                if seed >> bit & 1 == 1 {
                    clean(replica).await;
                }
            }
            let offset = corrupt_any_batch(&world, &io);
            for _ in 0..2 {
                let result = log.cleaner().clean(LIMITS).await;
                let is_reported =
                    matches!(&result, Err(CleanError::Corrupt(it)) if it.start == offset);
                assert!(is_reported, "{result:?} for {offset}");
            }
            repair(&io, &log, &leader).await;
            history.assert_replays(&records(&log).await);
        })
        .unwrap();
        world.crash(HOST, CrashKind::PowerLost);
        let io = world.boot(HOST);
        io.run(async {
            let (_, log) = open_both(&io).await;
            assert_eq!(log.loss(), None);
            history.assert_replays(&records(&log).await);
            clean(&log).await;
            let expected = history.cleaned(active_base(&world), Offset(0));
            assert_holds(&log, &expected).await;
        })
        .unwrap();
    });
}
