//! What only so many tasks of a shard do at a time, as opening logs.

use std::cell::Cell;
use std::rc::Rc;

use dataplane::io::{Io, MemoryBudget};
use dataplane::task::line::Line;
use dataplane::task::turns::Turns;
use millrace_tests::sim::{SimOptions, Simulation};

#[test]
fn no_more_than_so_many_have_a_turn_and_everybody_gets_one() {
    let simulation = Simulation::new(SimOptions::seeded(1));
    let io = simulation.boot("host");
    let turns = Rc::new(Turns::new(3));
    let counts = Rc::new([const { Cell::new(0) }; 3]);
    for _ in 0..10 {
        let (io, turns, counts) = (io.clone(), turns.clone(), counts.clone());
        io.clone().spawn(async move {
            let _turn = turns.take(&io).await;
            let [now, most, served] = &*counts;
            now.set(now.get() + 1);
            most.set(most.get().max(now.get()));
            io.sleep_until(io.now().after_ms(5)).await;
            now.set(now.get() - 1);
            served.set(served.get() + 1);
        });
    }
    let end = io.now().after_ms(1_000);
    io.run(io.sleep_until(end)).unwrap();
    let [_, most, served] = &*counts;
    assert_eq!((most.get(), served.get()), (3, 10));
}

#[test]
fn a_waiter_is_woken_by_a_release_and_does_not_poll() {
    let simulation = Simulation::new(SimOptions::seeded(1));
    let io = simulation.boot("host");
    let budget = MemoryBudget::new(1);
    let line = Line::new([budget.released()]);
    let (held, holder) = (budget.try_charge(1).unwrap(), io.clone());
    io.spawn(async move {
        holder.sleep_until(holder.now().after_ms(50)).await;
        drop(held);
    });
    let (start, mut attempts) = (io.now(), 0);
    let waiting = line.until(&io, || {
        attempts += 1;
        budget.try_charge(1)
    });
    drop(io.run(waiting).unwrap());
    assert!(io.now() < start.after_ms(60));
    assert!(attempts <= 3, "{attempts}");
}
