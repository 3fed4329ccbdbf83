//! The queue in which tasks wait for a budget.

use dataplane::io::{Io, MemoryBudget};
use dataplane::task::line::Line;
use millrace_tests::sim::{SimOptions, Simulation};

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
