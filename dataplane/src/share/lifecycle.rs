//! The task of a share partition: it loads the state, expires locks, passes on changes of the log, and ends when the state is not needed.

use super::dead_letters::DeadLetterWriter;
use super::partition::{Phase, SharePartition};
use super::store::{Store, WAIT_MS_MAX};
use crate::io::Io;
use crate::partition::reading::fetch_watch::ReadyQueue;
use crate::partition::{EpochQuery, Isolation, OffsetQuery};
use crate::task::select;
use config_tables::share_config::OffsetReset;
use control_api::share::{DeliveryState, NO_START};
use dataplane_partition::share::window::Window;
use std::rc::Rc;
use wire::ErrorCode;

const RETRY_MS: u64 = 50;
/// How long an error waits for the fetches that it concerns.
const FAILED_MS: u64 = 1_000;
/// How often a partition without traffic checks that its state was not reset or deleted.
const CHECK_MS: u64 = 30_000;
/// A divergence that spans more epochs than this is found too late, as by a consumer, which knows only one.
const STORED_EPOCHS_MAX: usize = 4;
const IDLE_MS_MAX: u64 = 60_000;

pub(super) async fn run<I: Io>(
    partition: &Rc<SharePartition<I>>,
    store: &Rc<Store<I>>,
    dead_letters: &Rc<DeadLetterWriter<I>>,
) {
    let io = &partition.shard.io;
    match Box::pin(load(partition, store)).await {
        Ok(()) => {
            partition.set_phase(Phase::Ready);
            serve(partition, store, dead_letters).await;
        }
        Err(_) if partition.log().is_err() => {}
        Err(error) => {
            partition.set_phase(Phase::Failed(error, io.now()));
            io.sleep_until(io.now().after_ms(FAILED_MS)).await;
        }
    }
    partition.set_phase(Phase::Closed);
}

async fn load<I: Io>(partition: &Rc<SharePartition<I>>, store: &Store<I>) -> Result<(), ErrorCode> {
    let io = &partition.shard.io;
    let confirm = || {
        store
            .confirm(partition)
            .wait(io, io.now().after_ms(WAIT_MS_MAX))
    };
    retry(partition, confirm).await?;
    let stored = partition
        .claimed
        .take()
        .ok_or(ErrorCode::UnknownServerError)?;
    let state = retry(partition, || fit_to_log(partition, stored.clone())).await?;
    let epochs = partition.log()?.epochs();
    let last_epochs = &epochs[epochs.len().saturating_sub(STORED_EPOCHS_MAX)..];
    partition.log_epochs.replace(
        last_epochs
            .iter()
            .map(|it| (it.epoch.0, it.start.0))
            .collect(),
    );
    partition.change(|window, _| {
        *window = Window::load(&state);
        // An operator's offset is tied to this log from now on.
        if state != stored || stored.log_epochs.is_empty() {
            window.mark_changed();
        }
    });
    if stored.start == NO_START {
        // Another leader would resolve `latest` to a later offset, and skip the records in between.
        retry(partition, confirm).await?;
    }
    store.flush(partition);
    Ok(())
}

/// Repeats a step after errors that pass, for as long as somebody needs the partition.
async fn retry<I: Io, T, F: Future<Output = Result<T, ErrorCode>>>(
    partition: &SharePartition<I>,
    step: impl Fn() -> F,
) -> Result<T, ErrorCode> {
    use ErrorCode::{
        CoordinatorNotAvailable, LeaderNotAvailable, OffsetNotAvailable, RequestTimedOut,
        UnknownLeaderEpoch,
    };
    let io = &partition.shard.io;
    loop {
        partition.log()?;
        match step().await {
            Err(
                CoordinatorNotAvailable
                | LeaderNotAvailable
                | OffsetNotAvailable
                | RequestTimedOut
                | UnknownLeaderEpoch,
            ) => {}
            result => return result,
        }
        if is_idle(partition) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        io.sleep_until(io.now().after_ms(RETRY_MS)).await;
    }
}

/// Applies `share.auto.offset.reset`, or drops the state of offsets that an unclean election has removed.
async fn fit_to_log<I: Io>(
    partition: &SharePartition<I>,
    mut state: DeliveryState,
) -> Result<DeliveryState, ErrorCode> {
    let (partitions, current_leader_epoch) = (&partition.shard.partitions, partition.leader_epoch);
    if state.start == NO_START {
        let list = |timestamp| {
            let query = OffsetQuery {
                timestamp,
                current_leader_epoch,
                isolation: Isolation::ReadUncommitted,
            };
            partitions.list_offset(partition.key, query)
        };
        // Listed first, so that a record which arrives during the search is not skipped.
        let latest = list(OffsetQuery::LATEST).await?.offset;
        let found = match partition.config().offset_reset {
            OffsetReset::Latest => latest,
            OffsetReset::Earliest => list(OffsetQuery::EARLIEST).await?.offset,
            OffsetReset::ByDuration { ms } => {
                list(
                    partition
                        .shard
                        .io
                        .wall_clock_ms()
                        .saturating_sub_unsigned(ms)
                        .max(0),
                )
                .await?
                .offset
            }
        };
        return Ok(DeliveryState::starting_at(if found < 0 {
            latest
        } else {
            found
        }));
    }
    let end = common_end(partition, &state.log_epochs)?;
    if end < state.ranges.last().map_or(state.start, |it| it.end) {
        let log = partition.log()?;
        tracing::warn!(group = ?partition.group, partition = %log.identity(), end, "the log was truncated; the share group resumes at the truncation point");
        state.truncate(end);
    }
    Ok(state)
}

/// The offset up to which this log equals the one that had these epochs.
fn common_end<I: Io>(
    partition: &SharePartition<I>,
    epochs: &[(i32, i64)],
) -> Result<i64, ErrorCode> {
    let (mut end, current_leader_epoch) = (i64::MAX, partition.leader_epoch);
    for (epoch, start) in epochs.iter().copied().rev() {
        if epoch >= current_leader_epoch {
            break;
        }
        let found = partition.shard.partitions.epoch_end(
            partition.key,
            EpochQuery {
                current_leader_epoch,
                epoch,
            },
        )?;
        if found.end_offset < 0 {
            break;
        }
        end = end.min(found.end_offset);
        if found.leader_epoch == epoch {
            break;
        }
        end = end.min(start);
    }
    Ok(end)
}

async fn serve<I: Io>(
    partition: &Rc<SharePartition<I>>,
    store: &Rc<Store<I>>,
    dead_letters: &Rc<DeadLetterWriter<I>>,
) {
    let (io, log_changes) = (&partition.shard.io, ReadyQueue::default());
    let (mut is_watching, mut check_at) = (false, io.now().after_ms(CHECK_MS));
    while let Ok(log) = partition.log() {
        if log_changes.pop().is_some() || !std::mem::replace(&mut is_watching, true) {
            log.add_watch(log_changes.watch(0));
            if partition.watches.has_any() && partition.follow_log_start(&log) {
                store.flush(partition);
            }
            partition.wake_fetches();
        }
        drop(log);
        let now = io.now();
        if partition.window().next_expiry().is_some_and(|it| it <= now) {
            let expired = partition.change(|window, config| window.expire(now, config));
            partition.metrics().expired_locks.inc_by(expired as u64);
            store.flush(partition);
        }
        dead_letters.start(partition);
        if now >= check_at {
            if is_idle(partition) {
                return;
            }
            store.check(partition);
            check_at = now.after_ms(CHECK_MS);
        }
        partition.wakes_at.set(
            partition
                .window()
                .next_expiry()
                .map_or(check_at, |it| it.min(check_at)),
        );
        let changed = select::first(
            log_changes.ready(),
            partition.wake.changed_since(partition.wake.generation()),
        );
        select::until(io, partition.wakes_at.get(), changed).await;
    }
}

fn is_idle<I: Io>(partition: &SharePartition<I>) -> bool {
    let window = partition.window();
    let is_settled = window.next_expiry().is_none()
        && window.unstored_version().is_none()
        && window.dead_letters(1).is_empty();
    is_settled
        && !partition.watches.has_any()
        && partition.shard.io.now() >= partition.used_at.get().after_ms(IDLE_MS_MAX)
}
