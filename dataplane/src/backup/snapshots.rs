//! Stores a snapshot of the metadata and the committed offsets at intervals, and with it the cluster's next claim to the store.
//!
//! Each broker's first shard runs this. The broker with the lowest id goes first, and the others only act if no claim follows. Several
//! at once do no harm: the controllers make each claim once, and the store accepts it once.
//! With a backup, each snapshot is one of its rounds.

use std::rc::Rc;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use control_api::calls::RenewStoreClaim;
use control_api::failures::FailureKind;
use control_api::image::BrokerRecord;
use control_api::secured::SecretSource;
use control_api::tiering::{ClaimRenewal, StoreClaim};
use futures::{TryStreamExt, stream};

use super::coordinator::{Coordinator, Retry, Round};
use super::decisions::Decisions;
use super::monitor;
use super::snapshot_parts::PartWriter;
use crate::io::Io;
use crate::io::objects::StoreError;
use crate::log::remote::format::{Directory, Kind, Manifest};
use crate::log::remote::snapshot::{StoredClaim, claim_name};
use crate::messages::backup::catalog::{Catalog, CutId};
use crate::shard::backup_port::backup_config;
use crate::shard::task_state::TieringContext;
use crate::task::backoff::Backoff;
use crate::task::log_limit::LogLimit;
use crate::tiering::cleanup::{Cleanup, Kept};
use crate::tiering::conditional_writes;
use crate::tiering::garbage::Garbage;
use crate::tiering::ownership::{Ownership, StoreState};

const REVIEW_MS: u64 = 250;
/// The pause after a failure. The interval limits it too.
const BACKOFF: Backoff = Backoff::new(REVIEW_MS, 30_000);
/// With a backup, every second of that pause makes the recovery point older.
const BACKUP_BACKOFF: Backoff = Backoff::new(REVIEW_MS, 4_000);
/// How much longer a broker waits for each live broker with a lower id.
const TURN_MS: u64 = 5_000;
/// A coordinator that is in a round announces itself more often than this.
const COORDINATOR_SILENCE_MS: u64 = 10_000;
/// How long a new claim may take to reach the broker's disk.
const CLAIM_STORED_MS_MAX: u64 = 10_000;
/// While an operator waits for a load, a deletion or a purge, no interval is longer.
const REQUEST_INTERVAL_MS: u64 = 3_000;
/// With a backup, old snapshots are deleted once in this many, which saves their listings.
const SNAPSHOTS_PER_CLEANUP: u64 = 8;
const CHECKS_IN_FLIGHT: usize = 16;
const BEHIND: &str = "this broker's metadata is behind, or is not on its disk";

struct Writer<I: Io> {
    context: Rc<TieringContext<I>>,
    ownership: Rc<Ownership<I>>,
    cleanup: Rc<Cleanup<I>>,
    backup: Coordinator<I>,
    /// Its snapshot is stored, so a retry need not store another.
    prepared: Option<Prepared>,
    /// The claim of the last round, if that was this broker's and nothing has failed since.
    last_round: Option<StoredClaim>,
    has_tested_store: bool,
}

struct Prepared {
    stored: StoredClaim,
    /// The store's newest claim when the snapshot was begun.
    parent: Option<StoredClaim>,
    /// `None` if the backup is paused, or there is none.
    round: Option<Round>,
    catalog: Arc<Catalog>,
}

/// A backup stores a snapshot with each cut.
fn interval_ms<I: Io>(context: &TieringContext<I>) -> u64 {
    let backup_ms = context.with_image(backup_config).interval_ms;
    backup_ms.unwrap_or(context.settings.tiered_snapshot_interval)
}

/// The time from one snapshot to the next.
fn pause_ms<I: Io>(context: &TieringContext<I>) -> u64 {
    let has_requests =
        context.with_image(|image| image.backup.has_requests() || image.has_unstored_purge());
    let limit_ms = if has_requests {
        REQUEST_INTERVAL_MS
    } else {
        u64::MAX
    };
    interval_ms(context).min(limit_ms)
}

/// Of the secret that encrypts a snapshot's users.
fn secret_id<I: Io>(context: &TieringContext<I>) -> Option<String> {
    match &context.secret {
        SecretSource::File(secret) => secret.ids().into_iter().next(),
        SecretSource::None | SecretSource::Tls(_) => None,
    }
}

/// Whether another broker is in a round of the backup. A fenced one cannot finish it.
/// Of two whose attempts have collided, the one with the lower id goes on.
fn has_other_coordinator<I: Io>(context: &TieringContext<I>, is_retrying: bool) -> bool {
    let is_live = |id| context.with_image(|image| image.live_brokers().any(|it| it.id == id));
    context.backup.announcement.get().is_some_and(|it| {
        it.coordinator != context.broker
            && (it.coordinator < context.broker || !is_retrying)
            && it.is_in_round
            && is_live(it.coordinator)
            && context.io.now() < it.at.after_ms(COORDINATOR_SILENCE_MS)
    })
}

/// Runs until the shard stops.
pub(crate) async fn run<I: Io>(
    context: Rc<TieringContext<I>>,
    ownership: Rc<Ownership<I>>,
    garbage: Rc<Garbage<I>>,
) {
    let io = &context.io;
    let mut writer = Writer {
        context: context.clone(),
        cleanup: Cleanup::new(context.clone(), ownership.clone()),
        ownership,
        backup: Coordinator::new(context.clone(), garbage),
        prepared: None,
        last_round: None,
        has_tested_store: false,
    };
    let current = || context.with_image(|image| image.store_claims.current.sequence);
    let mut seen = None;
    let mut stored_secret = secret_id(&context);
    // The next snapshot is due so many intervals after this time.
    let mut since = io.now();
    let mut intervals = 0;
    let mut backoff_ms = 0;
    let failure_lines = LogLimit::default();
    while !context.stopping.get() {
        io.sleep_until(io.now().after_ms(REVIEW_MS)).await;
        if !context.metadata.is_registered() {
            continue;
        }
        let wait = match seen.replace(current()) {
            // If this is a copy of a running cluster, the original makes the next claim meanwhile. A new or restored one has no original.
            None if context.with_image(|it| it.store_claims.previous.sequence) > 0 => Some(2),
            None => Some(0),
            Some(before) => (before != current()).then_some(1),
        };
        if let Some(wait) = wait {
            since = io.now();
            intervals = wait;
            backoff_ms = 0;
        }
        let interval_ms = interval_ms(&context);
        let is_earlier = |it: &&BrokerRecord| it.id < context.broker && !it.fenced;
        let turn = context.with_image(|image| image.brokers.values().filter(is_earlier).count());
        // Until the next snapshot, a restore would take a paused backup for a running one.
        let is_pause_unstored = context.with_image(backup_config).interval_ms.is_none()
            && writer.backup.stored_cut() == current();
        // The operator is about to discard the previous secret.
        let secret = secret_id(&context);
        let wait_ms = match intervals {
            1 if secret != stored_secret => REQUEST_INTERVAL_MS.min(interval_ms),
            1 if is_pause_unstored => REQUEST_INTERVAL_MS.min(interval_ms),
            1 => pause_ms(&context),
            _ => intervals * interval_ms,
        };
        let due = since.after_ms(wait_ms + turn as u64 * TURN_MS);
        if io.now() < due || has_other_coordinator(&context, backoff_ms > 0) {
            continue;
        }
        let has_backup = context.with_image(backup_config).interval_ms.is_some();
        let started = io.now();
        let is_new_snapshot = writer.prepared.is_none();
        let result = Box::pin(writer.store_next()).await;
        seen = Some(current());
        let Err(error) = result else {
            if is_new_snapshot {
                stored_secret = secret;
            }
            since = if has_backup { started } else { io.now() };
            intervals = 1;
            backoff_ms = 0;
            monitor::resolve(&context, FailureKind::BackupFailed).await;
            continue;
        };
        backoff_ms = match has_backup {
            true if error.is::<Retry>() => Retry::PAUSE_MS,
            true => BACKUP_BACKOFF.next_ms(backoff_ms),
            false => BACKOFF.next_ms(backoff_ms),
        };
        since = io.now().after_ms(backoff_ms.min(interval_ms));
        intervals = 0;
        // The backup reports a partition that stays unavailable.
        if error.is::<Retry>() {
            tracing::debug!(%error, "the backup takes another cut");
        } else if let Some(suppressed) = failure_lines.allow(io.now()) {
            let error = format!("{error:#}");
            tracing::warn!(
                error,
                suppressed,
                "cannot store a metadata snapshot in the object store; retrying"
            );
            if has_backup && backoff_ms == BACKUP_BACKOFF.ms_max {
                monitor::report(&context, FailureKind::BackupFailed, &error).await;
            }
        }
    }
}

impl<I: Io> Writer<I> {
    async fn store_next(&mut self) -> Result<()> {
        let cluster = self.context.with_image(|image| image.cluster_id.clone());
        let newest = match self.store_state().await? {
            StoreState::Owned(newest) => Some(newest),
            StoreState::Unclaimed => {
                self.check_manifests().await?;
                self.ownership.ensure_owner(&cluster).await?;
                None
            }
            StoreState::Unknown => bail!(BEHIND),
        };
        let claim = (self.claim_after(newest.map_or(0, |it| it.claim.sequence))).await?;
        let parent = newest.map(|it| it.snapshot);
        self.backup.continue_from(parent).await?;
        let stored = self.store_claim(&cluster, claim, newest).await?;
        // Another broker may have been first with its own snapshot.
        let is_own = self.ownership.confirm(stored).await?;
        let overtaken = self.prepared.take_if(|_| !is_own);
        if overtaken.is_some_and(|it| it.round.is_some()) {
            self.backup.end_round().await;
        }
        let prepared = self.prepared.take();
        let is_round = prepared.as_ref().is_some_and(|it| it.round.is_some());
        if let Some(Prepared { round, catalog, .. }) = prepared {
            self.backup
                .note_stored(stored.snapshot, round, catalog)
                .await;
        }
        self.last_round = is_round.then_some(stored);
        let kept = Kept {
            newest: claim.sequence,
            cut: self.backup.stored_cut(),
            history_start: self.backup.history_start(),
        };
        if is_round && claim.sequence % SNAPSHOTS_PER_CLEANUP == 0 {
            self.cleanup.start(kept, interval_ms(&self.context));
        } else if is_own && !is_round {
            self.cleanup.run(kept, interval_ms(&self.context)).await?;
        }
        if is_own && !std::mem::replace(&mut self.has_tested_store, true) {
            self.context
                .io
                .spawn(conditional_writes::watch(self.context.clone()));
        }
        Ok(())
    }

    /// A round checks the store before its claim, so consecutive rounds need no second listing.
    async fn store_state(&mut self) -> Result<StoreState, StoreError> {
        let image = self.context.image();
        let has_backup = backup_config(&image).interval_ms.is_some();
        match self.last_round.take() {
            Some(last) if has_backup && last.claim == image.store_claims.current => {
                Ok(StoreState::Owned(last))
            }
            _ => self.ownership.check().await,
        }
    }

    /// A store without claims is not taken if it lacks this cluster's records. Outdated metadata would replace its snapshots.
    async fn check_manifests(&self) -> Result<(), StoreError> {
        let (image, store) = (self.context.image(), &self.context.partitions.remote.store);
        let names = image
            .replica_states
            .iter()
            .filter_map(|((_, partition), state)| {
                let remote = state.remote.filter(|it| !it.is_empty())?;
                let directory = Directory::of(&image.cluster_id, &remote, *partition);
                Some(Ok(directory.object(remote.manifest.id, Kind::Manifest)))
            });
        let check = |name| store.get(name, None, |it| Manifest::decode(&it).map(drop));
        stream::iter(names)
            .try_for_each_concurrent(CHECKS_IN_FLIGHT, check)
            .await
    }

    /// If the store is full, the older snapshots make room for a second attempt: nothing else is deleted without a new claim.
    async fn store_claim(
        &mut self,
        cluster: &str,
        claim: StoreClaim,
        newest: Option<StoredClaim>,
    ) -> Result<StoredClaim> {
        let first_attempt = self.try_store_claim(cluster, claim, newest).await;
        let is_refused = first_attempt
            .as_ref()
            .is_err_and(|it| it.is::<StoreError>());
        let Some(newest) = newest.filter(|_| is_refused) else {
            return first_attempt;
        };
        let kept = Kept {
            newest: newest.snapshot.id.sequence,
            cut: self.backup.stored_cut(),
            history_start: self.backup.history_start(),
        };
        self.cleanup.keep_only(kept, 1).await?;
        self.try_store_claim(cluster, claim, Some(newest)).await
    }

    async fn try_store_claim(
        &mut self,
        cluster: &str,
        claim: StoreClaim,
        parent: Option<StoredClaim>,
    ) -> Result<StoredClaim> {
        let is_current = |it: &Prepared| it.stored.claim == claim && it.parent == parent;
        let prepared = match self.prepared.take().filter(is_current) {
            Some(prepared) => prepared,
            None => self.prepare(claim, parent).await?,
        };
        let is_round = prepared.round.is_some();
        let stored = self.prepared.insert(prepared).stored;
        // A round takes long, and a claim in another store would make that one this cluster's.
        if is_round && parent.is_some() {
            let state = self.ownership.check().await?;
            ensure!(matches!(state, StoreState::Owned(_)), BEHIND);
        } else if is_round {
            ensure!(self.ownership.allows_backup().await?, BEHIND);
        }
        let store = &self.context.partitions.remote.store;
        store
            .create(claim_name(cluster, claim.sequence), stored.encode())
            .await?;
        Ok(stored)
    }

    /// Stores a snapshot, and with a backup the records up to its cut. A paused backup adds its
    /// last catalog.
    async fn prepare(
        &mut self,
        claim: StoreClaim,
        parent: Option<StoredClaim>,
    ) -> Result<Prepared> {
        let context = &*self.context;
        let mut round = None;
        if let Some(interval_ms) = context.with_image(backup_config).interval_ms {
            round = Some(self.backup.run_round(claim.sequence, interval_ms).await?);
        }
        let image = round.as_ref().map_or_else(|| context.image(), Round::image);
        let taken_ms = round
            .as_ref()
            .map_or(context.io.wall_clock_ms(), Round::taken_ms);
        let mut parts = PartWriter::new(context, claim, image.clone(), taken_ms);
        let storing = async {
            let Some(round) = &round else {
                let catalog = self.backup.paused_catalog(&image, claim.sequence).await?;
                let paused = Some(catalog.clone()).filter(|it| it.cut != CutId::default());
                return anyhow::Ok((parts.store_without_cut(paused).await?, catalog));
            };
            let mut decisions = Decisions::default();
            let inspect = |page: &_| round.note_decisions(page, &mut decisions);
            let last_page = parts.store_pages_but_last(round.token(), inspect).await?;
            let catalog = Arc::new(self.backup.catalog(round, &decisions));
            let snapshot = parts
                .store_image(Some((catalog.clone(), last_page)))
                .await?;
            Ok((snapshot, catalog))
        };
        let result = storing.await;
        if result.is_err() {
            parts.discard().await;
        }
        let (snapshot, catalog) = result?;
        let stored = StoredClaim {
            claim,
            snapshot,
            interval_ms: interval_ms(context),
            restored_ms: None,
        };
        Ok(Prepared {
            stored,
            parent,
            round,
            catalog,
        })
    }

    /// The current claim, which is renewed if the store has it. It is on this broker's disk, so restored controllers will know it.
    async fn claim_after(&self, stored_sequence: u64) -> Result<StoreClaim> {
        let (context, io) = (&self.context, &self.context.io);
        let current = || context.with_image(|image| image.store_claims.current);
        if current().sequence == stored_sequence {
            let renewal = ClaimRenewal {
                after: stored_sequence,
                token: io.random_u64(),
                interval_ms: pause_ms(context),
                restore_window_ms: context.settings.tiered_restore_window,
            };
            context
                .peers
                .call_controller(RenewStoreClaim(renewal))
                .await?;
        }
        let deadline = io.now().after_ms(CLAIM_STORED_MS_MAX);
        while current().sequence <= stored_sequence
            || context.metadata.stored_index() < current().index
        {
            ensure!(io.now() < deadline, BEHIND);
            io.sleep_until(io.now().after_ms(REVIEW_MS / 5)).await;
        }
        Ok(current())
    }
}
