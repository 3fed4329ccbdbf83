//! Asks the controllers about groups that are not in memory, with one call in flight at a time.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;

use control_api::calls::SummarizeGroups;
use control_api::groups::GroupSummaries;
use wire::ErrorCode;

use crate::io::Io;
use crate::shard::calls::peers::Peers;

const LOOKUPS_PER_CALL_MAX: usize = 256;
const NAME_BYTES_PER_CALL_MAX: usize = 128 * 1024;

/// What the control plane has under a group's name.
#[derive(Clone, Copy)]
pub(super) enum Stored {
    Nothing,
    Classic,
    Consumer,
}

pub(super) struct Lookup {
    pub(super) group: String,
    pub(super) then: Box<dyn FnOnce(Result<Stored, ErrorCode>)>,
}

#[derive(Default)]
pub(super) struct Lookups {
    /// Each belongs to an open call of a shard, which bounds them.
    queue: RefCell<VecDeque<Lookup>>,
    is_running: Cell<bool>,
}

impl Lookups {
    pub(super) fn add<I: Io>(self: &Rc<Self>, io: &I, peers: &Rc<Peers<I>>, lookup: Lookup) {
        self.queue.borrow_mut().push_back(lookup);
        if !self.is_running.replace(true) {
            io.spawn(self.clone().run(peers.clone()));
        }
    }

    async fn run<I: Io>(self: Rc<Self>, peers: Rc<Peers<I>>) {
        while !self.queue.borrow().is_empty() {
            let batch = self.take_batch();
            let names: BTreeSet<_> = batch.iter().map(|it| &it.group).collect();
            let groups = names.into_iter().cloned().collect();
            let response = peers.call_controller(SummarizeGroups { groups }).await;
            for Lookup { group, then } in batch {
                then(match &response {
                    Ok(GroupSummaries(found)) => {
                        Ok(match found.iter().find(|it| it.name == group) {
                            None => Stored::Nothing,
                            Some(summary) if summary.is_consumer => Stored::Consumer,
                            Some(_) => Stored::Classic,
                        })
                    }
                    Err(_) => Err(ErrorCode::CoordinatorNotAvailable),
                });
            }
        }
        self.is_running.set(false);
    }

    fn take_batch(&self) -> Vec<Lookup> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < LOOKUPS_PER_CALL_MAX
            && bytes < NAME_BYTES_PER_CALL_MAX
            && let Some(lookup) = self.queue.borrow_mut().pop_front()
        {
            bytes += lookup.group.len();
            batch.push(lookup);
        }
        batch
    }
}
