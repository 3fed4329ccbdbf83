//! What a shard hands on, and what ends with it: sockets and tasks.

use dataplane_base::task::owner::TaskOwner;

use super::*;

#[test]
fn a_socket_is_handed_to_another_shard_or_closed() {
    let simulation = Simulation::seeded(8);
    let io = simulation.boot("broker");
    let listener = io.listen(address()).unwrap();
    let client = simulation.boot("client");
    client
        .run(async {
            let socket = client.connect(address()).await.unwrap();
            let (accepted, _) = io.accept(&listener).await.unwrap();
            let shard = io.another_shard();
            let taken = shard.take_over(io.hand_off(accepted));
            shard.send(&taken, message(b"hello")).await.0.unwrap();
            let target = Buffer::allocate(8).unwrap();
            let (received, _) = client.receive_into(&socket, target, 5).await;
            assert_eq!(received.unwrap(), 5);
            drop(shard.hand_off(taken));
            assert!(client.receive(&socket).await.unwrap().is_empty());
        })
        .unwrap();
}

#[test]
fn a_socket_in_use_is_handed_on_with_what_was_not_read() {
    for seed in SEEDS {
        let simulation = Simulation::seeded(seed);
        let io = simulation.boot("broker");
        let listener = io.listen(address()).unwrap();
        let client = simulation.boot("client");
        let sent = pattern(3000);
        client
            .run(async {
                let socket = client.connect(address()).await.unwrap();
                let (accepted, _) = io.accept(&listener).await.unwrap();
                client.send(&socket, message(&sent)).await.0.unwrap();
                let mut came = io.receive(&accepted).await.unwrap();
                let read = came.split_to(1);
                io.give_back(&accepted, std::iter::once(came));
                let shard = io.another_shard();
                let taken = shard.take_over(io.hand_off_used(accepted).await.unwrap());
                let target = Buffer::allocate(3000).unwrap();
                let (received, target) = shard.receive_into(&taken, target, 2999).await;
                assert_eq!(received.unwrap(), 2999);
                assert!([&read[..], target.as_slice()].concat() == sent);
            })
            .unwrap();
    }
}

#[test]
fn tasks_end_with_their_owner_and_leave_nothing_behind() {
    let simulation = Simulation::seeded(13);
    let io = simulation.boot("broker");
    let owner = TaskOwner::default();
    let ticks = Rc::new(Cell::new(0));
    let (ticking, counter) = (io.clone(), Rc::clone(&ticks));
    owner.spawn(&io, async move {
        loop {
            ticking.sleep_until(ticking.now().after_ms(1)).await;
            counter.set(counter.get() + 1);
        }
    });
    let ended = Rc::clone(&ticks);
    owner.spawn(&io, async move { drop(ended) });
    io.run(io.sleep_until(io.now().after_ms(20))).unwrap();
    assert_eq!(owner.tasks(), 1, "one has ended by itself");
    assert!(ticks.get() > 0);
    drop(owner);
    let before = ticks.get();
    io.run(io.sleep_until(io.now().after_ms(20))).unwrap();
    assert_eq!(ticks.get(), before);
    assert_eq!(Rc::strong_count(&ticks), 1, "what the task held is free");
    assert_eq!(simulation.tasks(), 0);
}
