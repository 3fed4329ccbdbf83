//! A shard's requests to the object store, with timeouts, rate limits, metrics and a log line for failures.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use crate::io::objects::{Cause, Encode, ObjectStore, StoreError, StoreFuture};
use crate::io::{Instant, Io, Slice};
use crate::log::budgets::BrokerBudgets;
use crate::metrics::tiering::TieringMetrics;
use crate::task::log_limit::LogLimit;
use crate::task::rate::Rate;
use crate::task::select;

/// For a request with all the retries of its client.
const TIMEOUT_MS: u64 = 60_000;
/// A listing takes one request for each thousand objects.
const LIST_TIMEOUT_MS: u64 = 600_000;
/// For a store that detects silence. It only ends a transfer that is uselessly slow.
const TRANSFER_MS_MAX: u64 = 3_600_000;

/// A store counts as repaired once no request has failed for this long.
const QUIET_MS: u64 = 5_000;
/// The same for a missing or corrupt object, and for a write that nobody repeats. Other requests
/// say nothing about these.
const LONG_QUIET_MS: u64 = 90_000;

pub struct Store<I: Io> {
    io: I,
    objects: Option<Rc<dyn ObjectStore>>,
    pub metrics: TieringMetrics,
    /// This shard's own, which follows its backlog.
    pub upload_pace: Rate,
    /// The limits of the whole broker.
    pub upload_rate: Rate,
    pub read_rate: Rate,
    /// Of the topics that are loaded from the backup.
    pub load_rate: Rate,
    failure_lines: LogLimit,
    last_failure: Cell<Option<StoreError>>,
    outage: RefCell<Option<Outage>>,
}

/// What has to happen before a store that has failed counts as repaired.
#[derive(Default)]
struct Outage {
    /// Each must succeed. Reads are not among them, because nobody may need another.
    operations: BTreeSet<&'static str>,
    has_success: bool,
    quiet_until: Instant,
}

impl<I: Io> Store<I> {
    pub(crate) fn new(
        io: I,
        objects: Option<Rc<dyn ObjectStore>>,
        budgets: &BrokerBudgets,
        metrics: TieringMetrics,
    ) -> Self {
        Store {
            io,
            objects,
            metrics,
            upload_pace: Rate::default(),
            upload_rate: budgets.upload_rate.clone(),
            read_rate: budgets.read_rate.clone(),
            load_rate: budgets.load_rate.clone(),
            failure_lines: LogLimit::default(),
            last_failure: Cell::default(),
            outage: RefCell::default(),
        }
    }

    pub fn is_configured(&self) -> bool {
        self.objects.is_some()
    }

    pub(crate) fn upload_bytes_per_second(&self) -> usize {
        (self.upload_pace.bytes_per_second()).min(self.upload_rate.bytes_per_second())
    }

    /// Waits until so many bytes may be uploaded.
    pub async fn admit_upload(&self, bytes: usize) {
        self.upload_pace.admit(&self.io, bytes).await;
        self.upload_rate.admit(&self.io, bytes).await;
    }

    /// For bytes beyond those that were admitted.
    pub(crate) fn charge_upload(&self, bytes: usize) {
        self.upload_pace.charge(self.io.now(), bytes);
        self.upload_rate.charge(self.io.now(), bytes);
    }

    /// The last failure since the previous call.
    pub fn take_failure(&self) -> Option<StoreError> {
        self.last_failure.take()
    }

    /// Whether the store has been repaired since the previous call.
    pub fn take_repair(&self) -> bool {
        let is_over = |it: &mut Outage| {
            let extra_ms = if it.operations.is_empty() {
                0
            } else {
                LONG_QUIET_MS
            };
            it.has_success && self.io.now() >= it.quiet_until.after_ms(extra_ms)
        };
        self.outage.borrow_mut().take_if(is_over).is_some()
    }

    /// Whether only a check of the store could show that it is repaired.
    pub fn awaits_check(&self) -> bool {
        self.outage.borrow().as_ref().is_some_and(|it| {
            self.io.now() >= it.quiet_until && (!it.has_success || it.operations.contains("check"))
        })
    }

    pub fn note_success(&self, operation: &'static str) {
        if let Some(outage) = &mut *self.outage.borrow_mut() {
            outage.operations.remove(operation);
            outage.has_success = true;
        }
    }

    pub async fn put(
        &self,
        name: String,
        bytes: impl Into<Arc<Vec<u8>>>,
    ) -> Result<(), StoreError> {
        let bytes = bytes.into();
        let length = bytes.len() as u64;
        let put = self.send("put", TIMEOUT_MS, |store| store.put(name, bytes));
        put.await?;
        self.metrics.uploaded_bytes.inc_by(length);
        Ok(())
    }

    pub async fn put_encoded(&self, name: String, encode: Encode) -> Result<(), StoreError> {
        let put = self.send("put", TIMEOUT_MS, |store| store.put_encoded(name, encode));
        self.metrics.uploaded_bytes.inc_by(put.await? as u64);
        Ok(())
    }

    pub async fn create(&self, name: String, bytes: Vec<u8>) -> Result<(), StoreError> {
        self.send("put", TIMEOUT_MS, |store| store.create(name, bytes))
            .await
    }

    /// As [`Store::get`], where a missing object is no failure.
    pub async fn find<T, E: Display>(
        &self,
        name: String,
        decode: impl FnOnce(&[u8]) -> Result<T, E>,
    ) -> Result<Option<T>, StoreError> {
        let find = self.send("get", TIMEOUT_MS, |store| {
            let get = store.get(name.clone(), None);
            Box::pin(async move {
                match get.await {
                    Err(error) if error.cause == Cause::NotFound => Ok(None),
                    found => found.map(Some),
                }
            })
        });
        let decoded = find.await?.map(|bytes| decode(&bytes)).transpose();
        decoded.map_err(|error| self.report("get", corrupt(&name, error)))
    }

    /// Reads an object or a range of it. `decode` must check what it gets.
    pub async fn get<T, E: Display>(
        &self,
        name: String,
        range: Option<Range<u64>>,
        decode: impl FnOnce(Slice) -> Result<T, E>,
    ) -> Result<T, StoreError> {
        let get = self.send("get", TIMEOUT_MS, |store| store.get(name.clone(), range));
        let bytes = get.await?;
        self.metrics.downloaded_bytes.inc_by(bytes.len() as u64);
        decode(bytes).map_err(|error| self.report("get", corrupt(&name, error)))
    }

    pub async fn list(&self, directory: String) -> Result<Vec<String>, StoreError> {
        self.send("list", LIST_TIMEOUT_MS, |store| store.list(directory))
            .await
    }

    pub async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        let count = names.len() as u64;
        let delete = self.send("delete", TIMEOUT_MS, |store| store.delete(names));
        delete.await?;
        self.metrics.deleted_objects.inc_by(count);
        Ok(())
    }

    /// See [`ObjectStore::remove_directory`].
    pub async fn remove_directory(&self, directory: String) -> Result<(), StoreError> {
        self.send("delete", TIMEOUT_MS, |store| {
            store.remove_directory(directory)
        })
        .await
    }

    /// See [`ObjectStore::remove_unfinished`].
    pub async fn remove_unfinished(
        &self,
        directory: String,
        end: String,
    ) -> Result<(), StoreError> {
        self.send("delete", TIMEOUT_MS, |store| {
            store.remove_unfinished(directory, end)
        })
        .await
    }

    async fn send<T>(
        &self,
        operation: &'static str,
        timeout_ms: u64,
        request: impl FnOnce(&dyn ObjectStore) -> StoreFuture<T>,
    ) -> Result<T, StoreError> {
        let Some(objects) = &self.objects else {
            let text = "this broker was started without --tiered-store";
            return Err(self.report(operation, Cause::NotConfigured.error(text)));
        };
        self.metrics.requests.with_label_values(&[operation]).inc();
        let timeout_ms = match objects.detects_silence() {
            true => TRANSFER_MS_MAX,
            false => timeout_ms,
        };
        let deadline = self.io.now().after_ms(timeout_ms);
        let result = select::until(&self.io, deadline, request(&**objects)).await;
        let late = || Err(Cause::Unavailable.error(format!("no response in {timeout_ms} ms")));
        let result = result.unwrap_or_else(late);
        let result = result.inspect(|_| self.note_success(operation));
        result.map_err(|error| self.report(operation, error))
    }

    fn note_failure(&self, operation: &'static str, cause: Cause) {
        let mut outage = self.outage.borrow_mut();
        let outage = outage.get_or_insert_default();
        let is_read = matches!(operation, "get" | "list");
        let is_lost_object = is_read && matches!(cause, Cause::NotFound | Cause::Corrupt);
        let quiet_ms = if is_lost_object {
            LONG_QUIET_MS
        } else {
            QUIET_MS
        };
        outage.operations.extend((!is_read).then_some(operation));
        outage.has_success = false;
        outage.quiet_until = outage.quiet_until.max(self.io.now().after_ms(quiet_ms));
    }

    pub fn report(&self, operation: &'static str, error: StoreError) -> StoreError {
        self.note_failure(operation, error.cause);
        let cause = error.cause.name();
        self.metrics.errors.with_label_values(&[cause]).inc();
        if let Some(suppressed) = self.failure_lines.allow(self.io.now()) {
            tracing::warn!(operation, cause, %error, suppressed, "a request to the object store failed");
        }
        self.last_failure.set(Some(error.clone()));
        error
    }
}

pub fn corrupt(name: &str, error: impl Display) -> StoreError {
    Cause::Corrupt.error(format!("cannot read {name}: {error}"))
}
