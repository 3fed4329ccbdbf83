//! The calls that brokers and operators make to the controllers.
//!
//! `table.rs` declares each call once. A caller passes a call's struct and gets its reply type, and a controller must have a [`Handler`]
//! for each. On the wire they are a [`Request`] and a [`Response`].

mod expand;
mod replies;
mod table;

pub use self::replies::{
    DiskCheck, ProducerIdBlock, QuorumProgress, Registration, Reply, Results, TopicResults,
};
pub use self::table::*;
pub use crate::heartbeat::HeartbeatResponse;
use crate::message::{ControlError, Response};
use std::marker::PhantomData;

/// A request that names its reply.
pub trait Call: Into<Request> {
    type Reply: Reply;

    /// Returns the request to send, and the decoder for its response.
    fn prepare(self) -> (Request, ReplyDecoder<Self::Reply>) {
        let request: Request = self.into();
        let decoder = ReplyDecoder {
            call: request.name(),
            items: request.items(),
            reply: PhantomData,
        };
        (request, decoder)
    }
}

/// For code that forwards any call.
impl Call for Request {
    type Reply = Response;
}

/// Serves one call.
pub trait Handler<C: Call> {
    fn handle(&self, call: C) -> impl Future<Output = Outcome<C>>;
}

/// The reply to a call, or the error that applies to the whole call.
pub type Outcome<C> = Result<<C as Call>::Reply, ControlError>;

/// Checks that a response fits its request, so that no caller has to.
pub struct ReplyDecoder<R> {
    call: &'static str,
    items: Option<usize>,
    reply: PhantomData<fn() -> R>,
}

impl<R: Reply> ReplyDecoder<R> {
    /// A response of another kind, or with a wrong number of results, is logged and gives [`ControlError::UnsupportedVersion`].
    pub fn decode(&self, response: Response) -> Result<R, ControlError> {
        let reply = R::from_response(response)?;
        match (self.items, reply.items()) {
            (Some(expected), Some(found)) if expected != found => {
                tracing::warn!(
                    call = self.call,
                    expected,
                    found,
                    "a controller sent a wrong number of results; it may run a different version"
                );
                Err(ControlError::UnsupportedVersion)
            }
            _ => Ok(reply),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{META_GROUP, OFFSETS_GROUP};
    use crate::groups::CoordinatorClaim;
    use crate::ids::{BrokerId, TopicId};
    use crate::level::Level;

    fn decode<C: Call>(call: C, response: Response) -> Outcome<C> {
        call.prepare().1.decode(response)
    }

    #[test]
    fn a_response_of_another_kind_is_an_error() {
        assert_eq!(decode(MetadataIndex, Response::MetadataIndex(7)), Ok(7));
        let wrong = decode(MetadataIndex, Response::Done(Vec::new()));
        assert_eq!(wrong, Err(ControlError::UnsupportedVersion));
        let refused = decode(MetadataIndex, Response::Error(ControlError::Unavailable));
        assert_eq!(refused, Err(ControlError::Unavailable));
    }

    #[test]
    fn a_response_needs_one_result_for_each_item() {
        let claim = || ClaimCoordinators(vec![CoordinatorClaim { shard: 0, epoch: 1 }; 2]);
        let results = vec![Ok(()), Err(ControlError::UnknownGroup)];
        assert_eq!(
            decode(claim(), Response::Done(results.clone())),
            Ok(results)
        );
        for count in [0, 1, 3] {
            let wrong = decode(claim(), Response::Done(vec![Ok(()); count]));
            assert_eq!(wrong, Err(ControlError::UnsupportedVersion));
        }
    }

    #[test]
    fn a_call_for_all_items_accepts_any_number_of_results() {
        let elect = |partitions| ElectLeaders {
            partitions,
            unclean: false,
        };
        let none = || Response::LeadersElected(Vec::new());
        assert_eq!(decode(elect(None), none()), Ok(Vec::new()));
        assert!(decode(elect(Some(vec![(TopicId([1; 16]), 0)])), none()).is_err());
    }

    #[test]
    fn a_single_failed_result_fails_the_call() {
        let broker = BrokerId(1);
        let failed = Response::Done(vec![Err(ControlError::UnknownBroker)]);
        let outcome = decode(UnregisterBroker { broker }, failed);
        assert_eq!(outcome, Err(ControlError::UnknownBroker));
    }

    #[test]
    fn a_request_knows_its_raft_group_and_feature_level() {
        let route = |request: Request| (request.group(), request.level());
        assert_eq!(route(Status.into()), (META_GROUP, Level::FIRST));
        let summary = route(SummarizeTransactions.into());
        assert_eq!(summary, (OFFSETS_GROUP, Level::TRANSACTIONS));
        for group in [META_GROUP, OFFSETS_GROUP] {
            assert_eq!(Request::from(Barrier { group }).group(), group);
        }
    }
}
