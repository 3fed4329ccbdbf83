//! The transaction state at the end of a log. Appends and recovery advance it, a truncation rewinds it, and the checkpoint stores it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use control_api::transactions::is_after;
use wire::BatchHeader;
use wire::marker::TransactionMarker;

use crate::log::limits::{PRODUCERS_MAX, RECENT_MARKERS_MAX};
use crate::log::types::Offset;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTransaction {
    pub producer_id: i64,
    pub first_offset: Offset,
    pub marker_offset: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTransaction {
    pub producer_id: i64,
    pub epoch: i16,
    pub first_offset: Offset,
    /// When this replica got the first batch, by its own wall clock.
    pub started_ms: i64,
}

/// What a log knows about a producer's transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerTransaction {
    /// The highest of its batches and markers.
    pub epoch: i16,
    pub first_offset: Option<Offset>,
    /// The transaction number and the offset. A negative number means that no coordinator has written a marker yet.
    pub last_marker: Option<(i32, Offset)>,
}

/// A producer's last marker, with the highest epoch and number of all its markers.
#[derive(Clone, Copy, Debug, Eq)]
pub(crate) struct LastMarker {
    pub(crate) epoch: i16,
    pub(crate) number: i32,
    pub(crate) offset: Offset,
    pub(crate) written_ms: i64,
    /// It is not stored, so it is true for a marker from a checkpoint.
    pub(crate) may_be_abort: bool,
}

/// Compares what a checkpoint stores.
impl PartialEq for LastMarker {
    fn eq(&self, other: &LastMarker) -> bool {
        self.epoch == other.epoch
            && self.number == other.number
            && self.offset == other.offset
            && self.written_ms == other.written_ms
    }
}

/// A marker that may lie above the high watermark, and what it changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecentMarker {
    pub(crate) producer_id: i64,
    pub(crate) offset: Offset,
    pub(crate) ended: Option<OpenTransaction>,
    pub(crate) previous: Option<LastMarker>,
}

/// Describes a file of consecutive aborted transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AbortPage {
    pub(crate) first_marker: Offset,
    pub(crate) last_marker: Offset,
    pub(crate) first_offset_min: Offset,
}

/// The file that was read last.
pub(crate) type PageCache = RefCell<Option<(AbortPage, Rc<[AbortedTransaction]>)>>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Transactions {
    open: BTreeMap<i64, OpenTransaction>,
    /// The same, by first offset.
    first_offsets: BTreeSet<(Offset, i64)>,
    pub(crate) last_markers: BTreeMap<i64, LastMarker>,
    /// Every marker from `recent_from` on, in order.
    pub(crate) recent: VecDeque<RecentMarker>,
    pub(crate) recent_from: Offset,
    /// Aborted transactions in the order of their markers: the older ones in files, and the others here.
    pub(crate) abort_pages: VecDeque<AbortPage>,
    pub(crate) aborts: VecDeque<AbortedTransaction>,
}

impl Transactions {
    pub(crate) fn open(&self) -> &BTreeMap<i64, OpenTransaction> {
        &self.open
    }

    /// The producers whose open transactions begin before `offset`.
    pub(crate) fn open_before(&self, offset: Offset) -> impl Iterator<Item = i64> {
        self.first_offsets
            .range(..(offset, i64::MIN))
            .map(|(_, id)| *id)
    }

    /// Whether a checkpoint can leave this state out.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Transactions::default()
    }

    /// Notes a batch with the transactional bit. Only a `marker` makes a control batch count.
    ///
    /// In a compacted log an abort marker may arrive without its batches, which a repair can still bring from another replica. Its entry
    /// then covers everything since the producer's previous marker.
    pub(crate) fn append(
        &mut self,
        header: &BatchHeader,
        offset: Offset,
        marker: Option<TransactionMarker>,
        now_ms: i64,
        is_compacted: bool,
    ) {
        let (producer_id, epoch) = (header.producer_id, header.producer_epoch);
        if producer_id < 0 {
            return;
        }
        let Some(marker) = marker else {
            if !header.attributes.is_control() && !self.open.contains_key(&producer_id) {
                self.begin(OpenTransaction {
                    producer_id,
                    epoch,
                    first_offset: offset,
                    started_ms: now_ms,
                });
            }
            return;
        };
        let ended = self.end(producer_id);
        let previous = self.last_markers.get(&producer_id).copied();
        let first_offset = ended.map(|it| it.first_offset).or_else(|| {
            let after_previous = previous.map(|it| Offset(it.offset.0 + 1));
            after_previous.filter(|first| is_compacted && *first < offset)
        });
        if let Some(first_offset) = first_offset.filter(|_| !marker.commit) {
            self.aborts.push_back(AbortedTransaction {
                producer_id,
                first_offset,
                marker_offset: offset,
            });
        }
        let number = match (previous, marker.coordinator_epoch) {
            (Some(last), new) if last.number >= 0 && (new < 0 || !is_after(new, last.number)) => {
                last.number
            }
            (_, new) => new,
        };
        if previous.is_none() {
            self.make_room();
        }
        let epoch = previous.map_or(epoch, |it| it.epoch.max(epoch));
        (self.last_markers).insert(
            producer_id,
            LastMarker {
                epoch,
                number,
                offset,
                written_ms: now_ms,
                may_be_abort: !marker.commit,
            },
        );
        self.recent.push_back(RecentMarker {
            producer_id,
            offset,
            ended,
            previous,
        });
        if self.recent.len() > RECENT_MARKERS_MAX {
            self.settle_oldest();
        }
    }

    pub(crate) fn begin(&mut self, transaction: OpenTransaction) {
        self.end(transaction.producer_id);
        (self.first_offsets).insert((transaction.first_offset, transaction.producer_id));
        self.open.insert(transaction.producer_id, transaction);
    }

    pub(crate) fn end(&mut self, producer_id: i64) -> Option<OpenTransaction> {
        let ended = self.open.remove(&producer_id)?;
        self.first_offsets
            .remove(&(ended.first_offset, producer_id));
        Some(ended)
    }

    /// The markers below the high watermark need not be rewound any more.
    pub(crate) fn settle(&mut self, high_watermark: Offset) {
        while self
            .recent
            .front()
            .is_some_and(|it| it.offset < high_watermark)
        {
            self.settle_oldest();
        }
    }

    fn settle_oldest(&mut self) {
        if let Some(oldest) = self.recent.pop_front() {
            self.recent_from = Offset(oldest.offset.0 + 1);
        }
    }

    /// The high watermark, or the first offset of the oldest transaction whose marker is not below it.
    #[inline]
    pub(crate) fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let unsettled = self
            .recent
            .iter()
            .rev()
            .take_while(|it| it.offset >= high_watermark);
        let ended = unsettled.filter_map(|it| Some(it.ended?.first_offset));
        let open = self.first_offsets.first().map(|(offset, _)| *offset);
        ended.chain(open).fold(high_watermark, Offset::min)
    }

    /// Whether [`Self::rewind`] can restore the state at this offset. Otherwise it must be derived from the batches again.
    pub(crate) fn can_rewind(&self, offset: Offset) -> bool {
        offset >= self.recent_from
    }

    /// Undoes the batches from `offset` on.
    pub(crate) fn rewind(&mut self, offset: Offset) {
        while let Some(marker) = self.recent.back().copied().filter(|it| it.offset >= offset) {
            self.recent.pop_back();
            match marker.previous {
                Some(previous) => self.last_markers.insert(marker.producer_id, previous),
                None => self.last_markers.remove(&marker.producer_id),
            };
            if let Some(ended) = marker.ended {
                self.begin(ended);
            }
        }
        for (_, producer_id) in self.first_offsets.split_off(&(offset, i64::MIN)) {
            self.open.remove(&producer_id);
        }
        self.aborts.retain(|it| it.marker_offset < offset);
        while self.last_markers.len() > PRODUCERS_MAX {
            self.make_room();
        }
    }

    /// What a log that starts at `offset` cannot derive from its batches.
    pub(crate) fn before(&self, offset: Offset) -> Transactions {
        let mut all = Transactions {
            abort_pages: VecDeque::new(),
            aborts: VecDeque::new(),
            ..self.clone()
        };
        all.rewind(offset);
        all.last_markers.retain(|_, last| last.offset < offset);
        (all.recent, all.recent_from) = Default::default();
        all
    }

    /// Forgets the aborted transactions that ended before the log start. Returns whether a file has become obsolete.
    pub(crate) fn forget_before(&mut self, log_start: Offset) -> bool {
        let deleted = self
            .aborts
            .partition_point(|it| it.marker_offset < log_start);
        self.aborts.drain(..deleted);
        let pages = self
            .abort_pages
            .partition_point(|it| it.last_marker < log_start);
        self.abort_pages.drain(..pages);
        pages > 0
    }

    pub(crate) fn last_abort(&self) -> Option<Offset> {
        let in_files = || self.abort_pages.back().map(|page| page.last_marker);
        self.aborts
            .back()
            .map(|it| it.marker_offset)
            .or_else(in_files)
    }

    /// For scans and rewinds, which have no eviction order. Dropping many markers at once amortizes the search.
    fn make_room(&mut self) {
        if self.last_markers.len() >= PRODUCERS_MAX {
            let age =
                |(id, last): (&i64, &LastMarker)| (self.open.contains_key(id), last.offset, *id);
            let mut ages: Vec<_> = self.last_markers.iter().map(age).collect();
            for (.., id) in ages.select_nth_unstable(PRODUCERS_MAX / 16).0 {
                self.last_markers.remove(id);
            }
        }
    }
}

/// The content of a control batch whose CRC was verified.
pub(crate) fn marker_of(batch: &wire::Batch<'_>) -> Option<TransactionMarker> {
    let is_marker =
        batch.header.attributes.is_control() && batch.bytes.len() == wire::marker::BATCH_BYTES;
    is_marker.then(|| wire::marker::decode(&batch.records.to_vec()))?
}
