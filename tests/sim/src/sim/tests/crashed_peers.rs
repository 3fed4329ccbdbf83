//! What a process hears of another one that is gone.

use dataplane_base::task::select::until;

use super::*;

#[test]
fn the_peer_of_a_crashed_process_is_told() {
    for seed in SEEDS {
        let simulation = Simulation::seeded(seed);
        let server = simulation.boot("broker");
        let client = simulation.boot("client");
        let listener = server.listen(address()).unwrap();
        let accepting = server.clone();
        server.spawn(async move {
            let _socket = accepting.accept(&listener).await.unwrap();
            std::future::pending::<()>().await;
        });
        let crashing = client.clone();
        let heard = client.run(async {
            let socket = crashing.connect(address()).await.unwrap();
            crashing.sleep_until(crashing.now().after_ms(10)).await;
            server.crash(CrashKind::ProcessKilled);
            let heard = crashing.receive(&socket).await;
            let refused = crashing.connect(address()).await.err();
            assert_eq!(
                refused.map(|error| error.kind()),
                Some(ErrorKind::ConnectionRefused)
            );
            heard
        });
        match heard.unwrap() {
            Ok(end) => assert!(end.is_empty()),
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
        }
        assert_eq!(simulation.connections(), 0);
    }
}

#[test]
fn the_peer_of_a_process_without_power_may_hear_nothing_until_it_sends() {
    let mut silent = 0;
    for seed in SEEDS {
        let simulation = Simulation::seeded(seed);
        let server = simulation.boot("broker");
        let client = simulation.boot("client");
        let listener = server.listen(address()).unwrap();
        let accepting = server.clone();
        server.spawn(async move {
            let _socket = accepting.accept(&listener).await.unwrap();
            std::future::pending::<()>().await;
        });
        let connected = client.clone();
        let heard = client.run(async {
            let socket = connected.connect(address()).await.unwrap();
            connected.sleep_until(connected.now().after_ms(10)).await;
            server.crash(CrashKind::PowerLost);
            let deadline = connected.now().after_ms(60_000);
            let heard = until(&connected, deadline, connected.receive(&socket)).await;
            if heard.is_none() {
                let (sent, _) = connected.send(&socket, message(b"?")).await;
                sent.unwrap();
                assert!(connected.receive(&socket).await.is_err());
            }
            heard.is_some()
        });
        silent += u32::from(!heard.unwrap());
        assert_eq!(simulation.connections(), 0);
    }
    assert!((1..SEEDS.count() as u32).contains(&silent), "{silent}");
}
