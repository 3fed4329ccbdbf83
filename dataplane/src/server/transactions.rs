//! Hands the requests in a shard's inbox to its transaction coordinator.

use crate::io::Io;
use crate::messages::transaction::{CoordinatorAnswer, CoordinatorRequest};
use crate::partition::placement::routes::ShardId;
use crate::shard::services::Services;
use crate::task::calls::CallId;
use crate::transactions::Coordinator;
use std::rc::Rc;

/// Each request runs in a task of its own, because the coordinator may hold it.
pub(super) fn serve<I: Io>(
    services: &Services<I>,
    coordinator: &Rc<Coordinator<I>>,
    from: ShardId,
    call: CallId<Box<CoordinatorAnswer>>,
    request: CoordinatorRequest,
) {
    let (peers, coordinator) = (services.peers.clone(), coordinator.clone());
    services.io.spawn(async move {
        let answer = coordinator.handle(request).await;
        peers.reply(from, call, Box::new(answer));
    });
}

#[cfg(test)]
mod tests {
    use crate::coordination::ownership;
    use crate::shard::calls::transaction_router;

    #[test]
    fn an_admit_goes_to_the_shard_that_handlers_ask() {
        for (number, shards) in (0..200).zip((1..9).cycle()) {
            let id = format!("payments-{number}");
            let home = transaction_router::home_of(&id, shards);
            assert_eq!(home, ownership::home_of(&id, shards));
        }
    }
}
