//! Faults that a test injects from outside: restored disks, flipped bits, missing files, hung disks and silent connections.

use dataplane_base::task::select::until;

use super::*;

const HOST: &str = "broker";

#[test]
fn a_restored_disk_has_what_readers_saw_when_it_was_copied() {
    let simulation = Simulation::seeded(0);
    let io = simulation.boot(HOST);
    let snapshot = io.run(async {
        let file = durable_file(&io, "/old").await;
        write(&io, &file, 0, 1, WriteDurability::Written).await;
        let snapshot = simulation.snapshot_disk(HOST);
        write(&io, &file, 0, 2, WriteDurability::Synced).await;
        write(&io, &file, 1, 2, WriteDurability::Synced).await;
        durable_file(&io, "/new").await;
        snapshot
    });
    let snapshot = snapshot.unwrap();
    io.crash(CrashKind::ProcessKilled);
    for _ in 0..2 {
        simulation.restore_disk(HOST, &snapshot);
        simulation.boot(HOST).crash(CrashKind::PowerLost);
        assert_eq!(simulation.paths(HOST), [Path::new("/old")]);
        let bytes = simulation.file_bytes(HOST, "/old");
        assert_eq!(bytes, Some(vec![1; BLOCK_BYTES]));
        assert!(simulation.flip_bit(HOST, "/old", 0, 0));
    }
}

#[test]
fn a_flipped_bit_is_read_through_an_open_file_and_survives_a_power_loss() {
    let simulation = Simulation::seeded(0);
    let io = simulation.boot(HOST);
    let mut expected = vec![1; BLOCK_BYTES];
    expected[7] = 0b1001;
    let read = io.run(async {
        let file = durable_file(&io, "/file").await;
        write(&io, &file, 0, 1, WriteDurability::Synced).await;
        assert!(simulation.flip_bit(HOST, "/file", 7, 3));
        assert!(!simulation.flip_bit(HOST, "/file", BLOCK_BYTES as u64, 0));
        let buffer = io.wait_buffer().await;
        io.read(&file, FilePosition(0), buffer, BLOCK_BYTES).await.1
    });
    assert_eq!(read.unwrap().as_slice(), expected);
    io.crash(CrashKind::PowerLost);
    assert_eq!(simulation.file_bytes(HOST, "/file"), Some(expected));
}

#[test]
fn a_removed_path_stays_away_after_a_power_loss() {
    for seed in SEEDS {
        let simulation = Simulation::seeded(seed);
        for path in ["/a/b/one", "/a/two", "/three", "/four"] {
            simulation.plant_file(HOST, path, b"x");
        }
        assert!(simulation.remove_path(HOST, "/a"));
        assert!(simulation.remove_path(HOST, "/three"));
        assert!(!simulation.remove_path(HOST, "/three"));
        simulation.boot(HOST).crash(CrashKind::PowerLost);
        assert_eq!(simulation.paths(HOST), [Path::new("/four")]);
    }
}

#[test]
fn a_hung_disk_finishes_nothing_until_it_resumes() {
    let simulation = Simulation::seeded(0);
    simulation.hang_disk(HOST, true);
    let created = Rc::new(Cell::new(0));
    let pass = |io: &SimIo| io.run(io.sleep_until(io.now().after_ms(60_000))).unwrap();
    // The second boot kills the first process while its operation waits.
    let [_, io] = ["/first", "/second"].map(|path| {
        let io = simulation.boot(HOST);
        let (task, created) = (io.clone(), created.clone());
        io.spawn(async move {
            durable_file(&task, path).await;
            created.set(created.get() + 1);
        });
        pass(&io);
        io
    });
    assert_eq!(created.get(), 0);
    simulation.hang_disk(HOST, false);
    pass(&io);
    assert_eq!(created.get(), 1);
}

#[test]
fn a_silenced_connection_reports_nothing_and_a_new_one_works() {
    for seed in SEEDS {
        let simulation = Simulation::seeded(seed);
        let (server, client) = (simulation.boot(HOST), simulation.boot("client"));
        let listener = server.listen(address()).unwrap();
        let connect = async || {
            let near = client.connect(address()).await.unwrap();
            (near, server.accept(&listener).await.unwrap().0)
        };
        let minute = || client.now().after_ms(60_000);
        let ended = simulation.run(async {
            let (near, far) = connect().await;
            assert_eq!(simulation.silence_connections(HOST, "client"), 1);
            client.send(&near, message(b"lost")).await.0.unwrap();
            let received = until(&client, minute(), server.receive(&far)).await;
            assert!(received.is_none());
            drop(far);
            let received = until(&client, minute(), client.receive(&near)).await;
            assert!(received.is_none(), "the close was delivered");
            let flood = client.send(&near, message(&pattern(1 << 20)));
            let sent = until(&client, minute(), flood).await;
            assert!(sent.is_none(), "the send buffer has no limit");

            let (near, far) = connect().await;
            client.send(&near, message(b"x")).await.0.unwrap();
            assert_eq!(*server.receive(&far).await.unwrap(), *b"x");
        });
        ended.unwrap();
        assert_eq!(simulation.connections(), 0);
    }
}
