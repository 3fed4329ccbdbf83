//! The memory of one shard in which requests are looked at and their answers wait for their clients; that of records is counted elsewhere.
//!
//! What a request names becomes several structures on the way to its answer, so each element is counted as what it may come to. A
//! request for which there is no room waits in line, and its socket is not read. Its response takes over the reservation.
//!
//! A shard has two such budgets, so that listings of the whole cluster do not delay fetches. A task that holds request memory may wait
//! for listing memory, but never the reverse, and none waits for a budget of which it holds a part.

use crate::io::{Charge, Io, MemoryBudget};
use crate::limits::*;
use crate::task::line::Line;
use wire::ApiKey;

pub struct RequestMemory {
    budget: MemoryBudget,
    line: Line,
}

impl RequestMemory {
    pub fn new(bytes_max: usize) -> RequestMemory {
        let budget = MemoryBudget::elastic(bytes_max);
        RequestMemory {
            line: Line::new([budget.released()]),
            budget,
        }
    }

    pub fn bytes(&self) -> usize {
        self.budget.charged()
    }

    /// How often a request found no room.
    pub fn shortages(&self) -> usize {
        self.budget.shortages()
    }

    /// Whether somebody waits for room.
    pub fn is_wanted(&self) -> bool {
        !self.line.is_empty()
    }

    /// Waits for room for so many bytes; little is not counted. No request takes more than half of all there is.
    pub(crate) async fn charge<I: Io>(&self, io: &I, bytes: usize) -> Option<Charge> {
        if bytes <= REQUEST_BYTES_NOT_COUNTED {
            return None;
        }
        Some(self.charge_any(io, bytes).await)
    }

    /// As [`RequestMemory::charge`], however few the bytes are.
    pub(crate) async fn charge_any<I: Io>(&self, io: &I, bytes: usize) -> Charge {
        self.line.until(io, || self.try_charge(bytes)).await
    }

    fn try_charge(&self, bytes: usize) -> Option<Charge> {
        let most = self.budget.bytes_max() / 2;
        let charge = self.budget.try_charge(bytes.min(most));
        if charge.is_none() {
            self.budget.note_shortage();
        }
        charge
    }
}

/// What an element of a request of this API may come to.
pub(crate) fn element_bytes(api: ApiKey) -> usize {
    match api {
        // Each resource is answered with all of its keys.
        ApiKey::DescribeConfigs | ApiKey::CreateTopics => 16 * 1024,
        _ => REQUEST_ELEMENT_BYTES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_request_takes_more_than_half_and_all_of_it_comes_back() {
        let memory = RequestMemory::new(1 << 20);
        let first = memory.try_charge(usize::MAX);
        assert_eq!(memory.bytes(), 1 << 19);
        let second = memory.try_charge(usize::MAX);
        assert_eq!(memory.bytes(), 1 << 20);
        assert!(memory.try_charge(1).is_none());
        // Whose clients take nothing of their answers may be let go for it.
        assert!(first.as_ref().is_some_and(|kept| kept.shortages() == 1));
        drop((first, second));
        assert_eq!(memory.bytes(), 0);
    }
}
