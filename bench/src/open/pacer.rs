//! Makes every record when it is due and puts it into its partition's batch, whatever the broker does. Records that should have been made
//! already are made late, and their latency counts from when they were due.

use std::cell::Cell;
use std::fmt;
use std::time::Duration;

use anyhow::Result;

use super::outbox::Outbox;
use super::router::Router;
use super::schedule::Schedule;
use crate::clock;
use crate::process::thread_processor_seconds;
use crate::run::Run;
use crate::timer::Timer;

/// Records that wait stand for no more bytes than this; those that are due beyond it are made once there is room.
const PENDING_BYTES_MAX: usize = 256 << 20;

/// Others get a turn after so many records.
const TURN_RECORDS_MAX: usize = 1024;
/// Waking for every single record would cost more than making it, so those of such a time are made together.
const TURN_NS_MIN: u64 = 100_000;
const NS_PER_SECOND: u64 = 1_000_000_000;
/// A generator that uses this share of a core is itself the limit.
const CPU_SATURATED: f64 = 0.95;

/// Why an open loop ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overload {
    Broker { records_per_second: u64 },
    Generator { records_per_second: u64 },
}

impl Overload {
    /// Whose fault it is that records are still unsent: those that are `pending` wait for the broker, those that are `unmade` although
    /// nothing blocked them wait for this program. Records are encoded when they are sent, so with a saturated core the pending ones
    /// wait for this program too.
    fn blame(records_per_second: u64, pending: u64, unmade: u64, cpu_share: f64) -> Self {
        if unmade > pending || cpu_share >= CPU_SATURATED {
            Overload::Generator { records_per_second }
        } else {
            Overload::Broker { records_per_second }
        }
    }
}

impl fmt::Display for Overload {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Overload::Broker { records_per_second } => write!(
                formatter,
                "the broker cannot keep up with {records_per_second} records/s"
            ),
            Overload::Generator { records_per_second } => write!(
                formatter,
                "the load generator is CPU-bound and cannot generate {records_per_second} records/s of this size"
            ),
        }
    }
}

impl std::error::Error for Overload {}

pub struct Pacer<'a> {
    pub run: &'a Run,
    pub schedule: Schedule,
    pub backlog_seconds_max: u64,
    pub router: &'a Router,
    pub record_bytes: usize,
    /// Whether records are overdue because there was no room for them, which is the broker's doing until they are all made.
    pub blocked: bool,
    /// The longest that a record was made after it was due although nothing blocked it: the part of the latency that is this program's
    /// own.
    pub late_ns_max: &'a Cell<u64>,
}

impl Pacer<'_> {
    /// Ends once all records have been made.
    pub async fn pace(mut self) -> Result<()> {
        let timer = Timer::new()?;
        let cpu_seconds_before = cpu_seconds();
        let mut made = 0;
        while made < self.schedule.records {
            let at_ns = self.run.elapsed_ns();
            let due = self.schedule.due(at_ns);
            made += self.turn(made, due, at_ns);
            self.router.ripen(self.run.elapsed_ns());
            self.check_backlog(made, due, at_ns, cpu_seconds_before)?;
            let next_ns = self.next_turn_ns(made, due, at_ns);
            let next = self.run.started + Duration::from_nanos(next_ns);
            timer.wait(next).await?;
        }
        self.router.close();
        Ok(())
    }

    /// Makes records that are due, as many as there is room and time for. Returns how many.
    fn turn(&mut self, made: u64, due: u64, at_ns: u64) -> u64 {
        let timestamp_ms = clock::wall_clock_ms();
        let mut room = PENDING_BYTES_MAX.saturating_sub(self.pending_bytes());
        if made < due && !self.blocked {
            let late_ns = at_ns.saturating_sub(self.schedule.intended_ns(made));
            self.late_ns_max.set(self.late_ns_max.get().max(late_ns));
        }
        let record_bytes = self.record_bytes;
        let mut record = made;
        for _ in 0..TURN_RECORDS_MAX {
            if record == due {
                self.blocked = false;
                break;
            }
            if room < record_bytes {
                self.blocked = true;
                break;
            }
            self.router
                .append(self.schedule.intended_ns(record), timestamp_ms);
            room -= record_bytes;
            record += 1;
        }
        record - made
    }

    fn pending_bytes(&self) -> usize {
        let bytes = |outbox: &Outbox| outbox.with(|pending| pending.bytes());
        self.router.outboxes.iter().map(bytes).sum()
    }

    /// Ends a run whose oldest unsent record is too old.
    fn check_backlog(
        &self,
        made: u64,
        due: u64,
        at_ns: u64,
        cpu_seconds_before: f64,
    ) -> Result<(), Overload> {
        let records = |outbox: &Outbox| outbox.with(|pending| pending.records());
        let pending: u64 = self.router.outboxes.iter().map(records).sum();
        let age_ns = at_ns.saturating_sub(self.schedule.intended_ns(made - pending));
        if age_ns <= self.backlog_seconds_max * NS_PER_SECOND {
            return Ok(());
        }
        let unmade = if self.blocked { 0 } else { due - made };
        let records_per_second = self.schedule.records_per_second;
        let cpu_share = (cpu_seconds() - cpu_seconds_before) / self.run.seconds();
        Err(Overload::blame(
            records_per_second,
            pending,
            unmade,
            cpu_share,
        ))
    }

    /// When the next record is due or the next batch has lingered long enough; at once if records are overdue and nothing blocks them.
    fn next_turn_ns(&self, made: u64, due: u64, at_ns: u64) -> u64 {
        if made < due {
            return at_ns + if self.blocked { TURN_NS_MIN } else { 0 };
        }
        let ripe_ns = |outbox: &Outbox| outbox.with(|pending| pending.next_ripe_ns());
        let next_ripe_ns = self.router.outboxes.iter().filter_map(ripe_ns).min();
        let next_due_ns = self.schedule.intended_ns(made);
        next_due_ns
            .min(next_ripe_ns.unwrap_or(u64::MAX))
            .max(at_ns + TURN_NS_MIN)
    }
}

fn cpu_seconds() -> f64 {
    thread_processor_seconds().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_that_wait_are_the_brokers_fault_and_those_not_made_this_programs() {
        let blame = |pending, unmade| Overload::blame(1000, pending, unmade, 0.5).to_string();
        let broker = "the broker cannot keep up with 1000 records/s";
        assert_eq!(blame(500, 10), broker);
        let generator = "the load generator is CPU-bound and cannot generate 1000 records/s";
        assert!(blame(500, 900).starts_with(generator));
        let saturated = Overload::blame(1000, 500, 10, 0.99);
        assert!(saturated.to_string().starts_with(generator));
    }
}
