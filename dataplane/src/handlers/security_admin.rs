//! What the handlers for ACLs, SCRAM users and quotas share: sending a batch of changes to the controllers, and waiting for it to take effect.

use super::admin::{self, Refusal};
use super::audit;
use super::staleness::Staleness;
use crate::io::Io;
use crate::limits::ADMIN_ITEMS_MAX;
use crate::request::access::Access;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::calls::{self, Call};
use control_api::frame::REQUEST_BYTES_MAX;
use control_api::image::MetadataImage;
use control_api::security::SecurityImage;

/// How long a response waits for the committed change to reach this broker.
const VISIBLE_WAIT_MS: u64 = 2_000;

/// An upper bound on what one item adds to a controller request, apart from its names and its salt.
const ITEM_OVERHEAD_BYTES: usize = 256;

/// One result for each item of a request, or the error of the whole request.
pub(super) type Results<T> = Result<Vec<Result<T, Refusal>>, Refusal>;

/// One item of a controller request.
pub(super) trait Item: Clone {
    /// The length of its variable parts.
    fn bytes(&self) -> usize;
}

/// An item that changes the metadata.
pub(super) trait Change: Item {
    fn is_visible(&self, image: &SecurityImage) -> bool;
}

pub(super) fn check_item_count(items: usize) -> Result<(), Refusal> {
    match items <= ADMIN_ITEMS_MAX {
        true => Ok(()),
        false => Err(Refusal::too_many_items()),
    }
}

/// The error code and message of the item at `index`.
pub(super) fn outcome_at<T>(results: &Results<T>, index: usize) -> (i16, Option<&str>) {
    match results {
        Ok(items) => admin::outcome(&items[index]),
        Err(_) => admin::outcome(results),
    }
}

/// Copies the valid items for a controller request, unless the controllers could not decode it.
pub(super) async fn valid_items<I: Io, T: Item>(
    services: &Services<I>,
    planned: &[Result<T, Refusal>],
) -> Result<Vec<T>, Refusal> {
    Staleness::of(services).check_admin()?;
    let (mut items, mut bytes, mut pace) = (Vec::new(), ITEM_OVERHEAD_BYTES, Pace::default());
    for item in planned.iter().flatten() {
        bytes += item.bytes() + ITEM_OVERHEAD_BYTES;
        if bytes > REQUEST_BYTES_MAX {
            return Err(Refusal::too_many_items());
        }
        items.push(item.clone());
        pace.step().await;
    }
    Ok(items)
}

/// Sends the valid changes to the controllers, and waits until every shard of this broker enforces those that were made.
pub(super) async fn commit<I: Io, T: Change, C: Call<Reply = calls::Results>>(
    services: &Services<I>,
    access: &Access<'_>,
    planned: Vec<Result<T, Refusal>>,
    request: impl FnOnce(Vec<T>) -> C,
) -> Results<()> {
    let results = submit(services, access, &planned, request).await?;
    wait_for_changes(services, planned, &results).await;
    Ok(results)
}

/// Waits until every shard has the planned changes whose result is a success.
pub(super) async fn wait_for_changes<I: Io, T: Change>(
    services: &Services<I>,
    planned: Vec<Result<T, Refusal>>,
    results: &[Result<(), Refusal>],
) {
    let changes = planned.iter().zip(results);
    let made =
        changes.filter_map(|(change, result)| change.as_ref().ok().filter(|_| result.is_ok()));
    wait_until_visible(services, made, T::is_visible).await;
    Pace::default().let_go(planned, 1).await;
}

/// Sends the valid items to the controllers, and returns a result for every planned item.
pub(super) async fn submit<I: Io, T: Item, C: Call<Reply = calls::Results>>(
    services: &Services<I>,
    access: &Access<'_>,
    planned: &[Result<T, Refusal>],
    request: impl FnOnce(Vec<T>) -> C,
) -> Results<()> {
    let items = valid_items(services, planned).await?;
    let responses = audit::call_batch(services, access, request(items)).await;
    Ok(admin::merge(verdicts(planned), responses))
}

/// Which items are valid, in the form that [`admin::merge`] takes.
pub(super) fn verdicts<T>(planned: &[Result<T, Refusal>]) -> Vec<Result<(), Refusal>> {
    let verdict = |item: &Result<T, Refusal>| item.as_ref().map(|_| ()).map_err(Refusal::clone);
    planned.iter().map(verdict).collect()
}

/// Waits until every shard has the changes of one controller request. They arrive in order, so it watches only the last missing one.
pub(super) async fn wait_until_visible<'a, I: Io, T: 'a>(
    services: &Services<I>,
    changes: impl DoubleEndedIterator<Item = &'a T>,
    is_visible: impl Fn(&T, &SecurityImage) -> bool,
) {
    let mut changes = changes.rev().peekable();
    if changes.peek().is_none() {
        return;
    }
    let mut pace = Pace::default();
    for change in changes {
        let has_arrived = |image: &MetadataImage| is_visible(change, &image.security);
        if !has_arrived(&services.image()) {
            admin::catch_up(services, VISIBLE_WAIT_MS, has_arrived).await;
            break;
        }
        pace.step().await;
    }
    admin::wait_until_ready(services, std::iter::empty()).await;
}
