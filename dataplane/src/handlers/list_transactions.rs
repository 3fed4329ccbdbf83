//! ListTransactions: the transactional ids that this broker coordinates (KIP-664).
//!
//! Each shard's ids are read and filtered one page at a time, so only those that are in the response stay in memory.

use super::transactions::{self, UNEXPECTED_RESPONSE};
use crate::io::{Gather, Io};
use crate::messages::transaction::{
    CoordinatorRequest, CoordinatorResponse, TransactionDescription,
};
use crate::partition::placement::routes::ShardId;
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::security::acl::{Operation, ResourceType};
use std::collections::BTreeSet;
use topic_pattern::TopicPattern;
use wire::messages::list_transactions::{
    ListTransactionsRequest, ListTransactionsResponse, TransactionState,
};
use wire::{Array, ErrorCode};

/// A listing that takes more memory than this is refused with POLICY_VIOLATION. Filters make it smaller.
pub(crate) const LISTING_BYTES_MAX: usize = 32 << 20;

/// The memory of a listed id, without its text.
const ENTRY_BYTES: usize = size_of::<Entry>() + size_of::<TransactionState<'_>>();

/// Steps of a pattern's automaton that count as one step of a loop.
const PATTERN_STEPS_PER_STEP: usize = 256;

/// The states that Kafka knows. Not all of them occur here.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

struct Entry {
    id: String,
    producer_id: i64,
    state: &'static str,
}

/// An empty set matches everything.
#[derive(Default)]
struct Filter<'a> {
    states: BTreeSet<&'a str>,
    producer_ids: BTreeSet<i64>,
    started_before_ms: Option<i64>,
    pattern: Option<TopicPattern>,
}

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=2;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &ListTransactionsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let mut pace = Pace::default();
    let listing = async {
        let filter = Filter::new(request, services.io.wall_clock_ms(), &mut pace).await?;
        let entries = list(services, &context.access, &filter, &mut pace).await?;
        let states = filter.states.into_iter();
        Ok((entries, states.filter(|it| !STATES.contains(it)).collect()))
    };
    let listing: Result<(Vec<Entry>, Vec<&str>), ErrorCode> = listing.await;
    let error = listing.as_ref().err().copied().unwrap_or(ErrorCode::None);
    let (entries, unknown_states) = listing.unwrap_or_default();
    let mut states = Vec::with_capacity(entries.len());
    for entry in &entries {
        pace.step().await;
        states.push(TransactionState {
            transactional_id: &entry.id,
            producer_id: entry.producer_id,
            transaction_state: entry.state,
        });
    }
    let response = ListTransactionsResponse {
        error_code: error as i16,
        unknown_state_filters: Array::from(&unknown_states),
        transaction_states: Array::from(&states),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

async fn list<I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    filter: &Filter<'_>,
    pace: &mut Pace,
) -> Result<Vec<Entry>, ErrorCode> {
    let (mut entries, mut bytes) = (Vec::new(), 0);
    transactions::check_current(services)?;
    let kind = ResourceType::TransactionalId;
    for home in (0..services.peers.count()).map(ShardId) {
        let mut after = None;
        loop {
            let request = match filter.may_match_idle_ids() {
                true => CoordinatorRequest::List { after },
                false => CoordinatorRequest::ListActive { after },
            };
            let CoordinatorResponse::Listed(page) = services
                .transaction_router
                .ask_coordinator(home, request)
                .await?
            else {
                return Err(UNEXPECTED_RESPONSE);
            };
            let Some(last) = page.last() else {
                break;
            };
            after = Some(last.id.clone());
            for one in page {
                pace.steps(filter.steps(&one.id)).await;
                if filter.matches(&one) && access.may_silently(Operation::Describe, kind, &one.id) {
                    bytes += ENTRY_BYTES + one.id.len();
                    entries.push(Entry {
                        id: one.id,
                        producer_id: one.producer.id,
                        state: one.state,
                    });
                }
            }
            if bytes > LISTING_BYTES_MAX {
                return Err(ErrorCode::PolicyViolation);
            }
        }
    }
    Ok(entries)
}

impl<'a> Filter<'a> {
    async fn new(
        request: &ListTransactionsRequest<'a>,
        now_ms: i64,
        pace: &mut Pace,
    ) -> Result<Self, ErrorCode> {
        let pattern = request.transactional_id_pattern.filter(|it| !it.is_empty());
        let pattern = pattern.map(TopicPattern::new).transpose();
        let duration_ms = Some(request.duration_filter).filter(|ms| *ms >= 0);
        let mut filter = Filter {
            pattern: pattern.map_err(|_| ErrorCode::InvalidRegularExpression)?,
            started_before_ms: duration_ms.map(|ms| now_ms.saturating_sub(ms)),
            ..Filter::default()
        };
        for state in &request.state_filters {
            pace.step().await;
            filter.states.insert(state);
        }
        for id in &request.producer_id_filters {
            pace.step().await;
            filter.producer_ids.insert(id);
        }
        Ok(filter)
    }

    fn may_match_idle_ids(&self) -> bool {
        let idle = ["Empty", "CompleteCommit", "CompleteAbort"];
        self.states.is_empty() || idle.iter().any(|state| self.states.contains(state))
    }

    fn steps(&self, id: &str) -> usize {
        1 + self.pattern.as_ref().map_or(0, |it| it.steps(id)) / PATTERN_STEPS_PER_STEP
    }

    /// As in Kafka, an id that never started a transaction has start time -1, so it passes the duration filter.
    fn matches(&self, one: &TransactionDescription) -> bool {
        (self.states.is_empty() || self.states.contains(one.state))
            && (self.producer_ids.is_empty() || self.producer_ids.contains(&one.producer.id))
            && self.started_before_ms.is_none_or(|ms| one.started_ms < ms)
            && (self.pattern.as_ref()).is_none_or(|pattern| pattern.matches(&to_ascii(&one.id)))
    }
}

/// Patterns match ASCII only. DEL replaces every other character, so that `.` and negated classes match it.
fn to_ascii(id: &str) -> String {
    id.replace(|letter: char| !letter.is_ascii(), "\x7f")
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::transactions::Producer;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    /// The producer ids that pass at time 1000.
    fn listed(request: ListTransactionsRequest<'_>) -> Result<Vec<i64>, ErrorCode> {
        let mut pace = Pace::default();
        let filter = pin!(Filter::new(&request, 1000, &mut pace));
        let Poll::Ready(filter) = filter.poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("a short filter is built in one turn");
        };
        let filter = filter?;
        let all = [
            ("app:1", "Ongoing", 1, 900),
            ("app:é", "Ongoing", 2, 899),
            ("other app:1", "Empty", 3, -1),
        ];
        let all = all.map(|(name, state, id, started_ms)| TransactionDescription {
            id: name.to_owned(),
            state,
            producer: Producer { id, epoch: 0 },
            timeout_ms: 1,
            started_ms,
            partitions: Vec::new(),
        });
        let passed = all.iter().filter(|one| filter.matches(one));
        Ok(passed.map(|one| one.producer.id).collect())
    }

    #[test]
    fn an_id_must_pass_every_filter() {
        let with = |states: &Vec<&str>, ids: &Vec<i64>, duration_filter| {
            listed(ListTransactionsRequest {
                state_filters: Array::from(states),
                producer_id_filters: Array::from(ids),
                duration_filter,
                transactional_id_pattern: None,
            })
        };
        assert_eq!(with(&vec![], &vec![], -1), Ok(vec![1, 2, 3]));
        assert_eq!(with(&vec!["Ongoing"], &vec![2, 3], -1), Ok(vec![2]));
        assert_eq!(with(&vec!["ongoing"], &vec![], -1), Ok(vec![]));
        assert_eq!(with(&vec![], &vec![], 100), Ok(vec![2, 3]));
        assert_eq!(with(&vec![], &vec![], i64::MAX), Ok(vec![]));
    }

    #[test]
    fn a_pattern_matches_the_whole_id() {
        let with = |pattern| {
            listed(ListTransactionsRequest {
                transactional_id_pattern: Some(pattern),
                ..Default::default()
            })
        };
        assert_eq!(with(""), Ok(vec![1, 2, 3]));
        assert_eq!(with("app:."), Ok(vec![1, 2]));
        assert_eq!(with("app"), Ok(vec![]));
        assert_eq!(with("("), Err(ErrorCode::InvalidRegularExpression));
    }
}
