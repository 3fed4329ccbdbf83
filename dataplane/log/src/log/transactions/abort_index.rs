//! The index of aborted transactions. The newest entries are in memory and in the checkpoint. Older ones are in files that never change,
//! and that are rebuilt from the segments if they are lost or corrupt.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use wire::Records;

use crate::io::Io;
use crate::log::checkpointer::Checkpointer;
use crate::log::format::transactions::{
    ABORT_FILE_BYTES_MAX, ABORT_FILE_SUFFIX, abort_file_name, decode_aborts, encode_aborts,
};
use crate::log::limits::{ABORTS_PER_FILE, ABORTS_PER_READ, SCAN_BYTES};
use crate::log::producers::Producers;
use crate::log::read::api::LogReader;
use crate::log::segments::segment::ignore_missing;
use crate::log::state::LogState;
use crate::log::transactions::state::{
    AbortPage, AbortedTransaction, PageCache, Transactions, marker_of,
};
use crate::log::types::{Bound, Offset, ReadError, is_shortage};
use crate::task::pace::give_way;

#[derive(Default)]
pub(crate) struct AbortIndexState {
    /// The page that was read last.
    abort_page: PageCache,
}

/// Finds the aborted transactions in a range of offsets.
pub struct AbortIndex<'a, I: Io> {
    pub(crate) state: &'a LogState<I>,
    pub(crate) producers: &'a RefCell<Producers>,
    pub(crate) checkpointer: &'a Checkpointer<I>,
    pub(crate) reader: LogReader<'a, I>,
    pub(crate) own: &'a AbortIndexState,
}

impl<I: Io> AbortIndex<'_, I> {
    /// Whether [`Self::aborted_transactions`] can find anything from this offset on.
    pub fn may_have_aborts(&self, from: Offset) -> bool {
        self.producers.borrow().transactions.last_abort() >= Some(from)
    }

    /// The aborted transactions that overlap `from..end`, in the order of their markers, and that `end`. It is `to`, or lower if the list
    /// would be too long.
    pub async fn aborted_transactions(
        self,
        from: Offset,
        to: Offset,
    ) -> Result<(Vec<AbortedTransaction>, Offset), ReadError> {
        let mut found = Found {
            from,
            end: to,
            next_marker: from,
            aborts: Vec::new(),
        };
        loop {
            let page = {
                let transactions = &self.producers.borrow().transactions;
                let pages = &transactions.abort_pages;
                let mut later =
                    pages.range(pages.partition_point(|it| it.last_marker < found.next_marker)..);
                let Some(page) = later.find(|it| it.first_offset_min < found.end) else {
                    let aborts = &transactions.aborts;
                    found.add(aborts.range(
                        aborts.partition_point(|it| it.marker_offset < found.next_marker)..,
                    ));
                    return Ok((found.aborts, found.end));
                };
                *page
            };
            found.add(self.load_abort_page(page).await?.iter());
            found.next_marker = Offset(page.last_marker.0 + 1);
        }
    }

    pub(crate) fn clear_cache(&self) {
        self.own.abort_page.take();
    }

    async fn load_abort_page(
        &self,
        page: AbortPage,
    ) -> Result<Rc<[AbortedTransaction]>, ReadError> {
        if let Some((_, aborts)) = self
            .own
            .abort_page
            .borrow()
            .as_ref()
            .filter(|it| it.0 == page)
        {
            return Ok(Rc::clone(aborts));
        }
        let state = self.state;
        let path = state.directory.join(abort_file_name(page));
        let stored = match state.io.read_file(&path, ABORT_FILE_BYTES_MAX).await {
            Err(error) if is_shortage(&error) => return Err(error.into()),
            bytes => bytes.and_then(|bytes| decode_aborts(page, &bytes).map_err(io::Error::other)),
        };
        let aborts = match stored {
            Ok(aborts) => aborts,
            Err(error) => {
                let aborts = self.derive_aborts(page).await?;
                let _guard = state.file_lock.lock().await;
                if !state.is_closed() && self.lists_abort_page(page) {
                    tracing::warn!(file = %path.display(), %error, "cannot read an index of aborted transactions; rebuilt it from the segments");
                    // Without the file, the next read derives the entries again.
                    let _ = state
                        .io
                        .replace_file(&path, encode_aborts(page, &aborts))
                        .await;
                }
                aborts
            }
        };
        let aborts = Rc::<[_]>::from(aborts);
        if self.lists_abort_page(page) {
            self.own
                .abort_page
                .replace(Some((page, Rc::clone(&aborts))));
        }
        Ok(aborts)
    }

    fn lists_abort_page(&self, page: AbortPage) -> bool {
        !self.state.is_truncating()
            && self
                .producers
                .borrow()
                .transactions
                .abort_pages
                .contains(&page)
    }

    async fn derive_aborts(&self, page: AbortPage) -> Result<Vec<AbortedTransaction>, ReadError> {
        let (mut derived, mut next) = (Transactions::default(), page.first_offset_min);
        let is_compacted = self.state.config.get().compaction.is_some();
        while next.max(self.state.progress.log_start()) <= page.last_marker {
            let read = self
                .reader
                .clone()
                .read(
                    next.max(self.state.progress.log_start()),
                    SCAN_BYTES,
                    true,
                    Bound::LogEnd,
                )
                .await?;
            if read.bytes == 0 {
                return Err(ReadError::NotKnownYet);
            }
            let bytes: Vec<u8> = read
                .slices
                .iter()
                .flat_map(|it| it.iter().copied())
                .collect();
            for batch in Records::from_slice(&bytes).batches() {
                let batch = batch.ok().filter(|it| it.check_crc().is_ok());
                let batch = batch.ok_or(ReadError::Damaged(next))?;
                if batch.header.attributes.is_transactional() {
                    let offset = Offset(batch.header.base_offset);
                    derived.append(&batch.header, offset, marker_of(&batch), 0, is_compacted);
                }
            }
            next = read.next_offset;
            derived.settle(next);
            derived.forget_before(page.first_marker);
            give_way().await;
        }
        derived
            .aborts
            .retain(|it| it.marker_offset <= page.last_marker);
        Ok(derived.aborts.into())
    }

    /// Moves full pages of entries into files, and removes the files that are obsolete. It precedes the checkpoint that lists them.
    pub(crate) async fn store_abort_pages(&self) -> io::Result<()> {
        let state = self.state;
        if self.producers.borrow().transactions.last_abort().is_none() {
            return Ok(());
        }
        let _guard = state.file_lock.lock().await;
        if state.is_deleted() {
            return Ok(());
        }
        let mut has_changed = {
            let transactions = &mut self.producers.borrow_mut().transactions;
            transactions.settle(self.state.progress.high_watermark());
            transactions.forget_before(self.checkpointer.stored_start())
        };
        while let Some((page, aborts)) = self.full_abort_page() {
            let path = state.directory.join(abort_file_name(page));
            state
                .io
                .replace_file(&path, encode_aborts(page, &aborts))
                .await?;
            let transactions = &mut self.producers.borrow_mut().transactions;
            transactions.aborts.drain(..aborts.len());
            transactions.abort_pages.push_back(page);
            has_changed = true;
        }
        if has_changed {
            let pages = self.producers.borrow().transactions.abort_pages.clone();
            let mut listed: Vec<String> = pages.into_iter().map(abort_file_name).collect();
            listed.sort();
            for name in state.io.list(&state.directory).await? {
                if name.ends_with(ABORT_FILE_SUFFIX) && listed.binary_search(&name).is_err() {
                    ignore_missing(state.io.remove_file(&state.directory.join(name)).await)?;
                }
            }
        }
        Ok(())
    }

    /// Only entries that no truncation rewinds go into a file.
    fn full_abort_page(&self) -> Option<(AbortPage, Vec<AbortedTransaction>)> {
        let transactions = &self.producers.borrow().transactions;
        let last = transactions.aborts.get(ABORTS_PER_FILE - 1)?;
        let aborts: Vec<_> = transactions
            .aborts
            .range(..ABORTS_PER_FILE)
            .copied()
            .collect();
        let page = AbortPage {
            first_marker: aborts.first()?.marker_offset,
            last_marker: last.marker_offset,
            first_offset_min: aborts.iter().map(|it| it.first_offset).min()?,
        };
        (page.last_marker < transactions.recent_from).then_some((page, aborts))
    }
}

/// A search in progress.
struct Found {
    from: Offset,
    end: Offset,
    next_marker: Offset,
    aborts: Vec<AbortedTransaction>,
}

impl Found {
    fn add<'a>(&mut self, aborts: impl Iterator<Item = &'a AbortedTransaction>) {
        let overlaps = |it: &&AbortedTransaction| {
            it.marker_offset >= self.next_marker && it.first_offset < self.end
        };
        self.aborts.extend(aborts.filter(overlaps));
        if self.aborts.len() > ABORTS_PER_READ {
            let mut firsts: Vec<Offset> = self.aborts.iter().map(|it| it.first_offset).collect();
            // Those that begin at or before `from` are all needed. They were open at once, which bounds them.
            self.end =
                (*firsts.select_nth_unstable(ABORTS_PER_READ).1).max(Offset(self.from.0 + 1));
            self.aborts.retain(|it| it.first_offset < self.end);
        }
    }
}
