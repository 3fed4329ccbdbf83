//! Who leads a partition, how far consumers see, and who waits for its log.
//!
//! ```text
//! high watermark of  the only replica             what is stored here
//!                    a leader with followers      what all in-sync replicas have stored (watermark.rs)
//!                    a follower                   the leader's word, as far as its own log goes
//! ```
//! The log tells how far it has come ([`LogOwner`]); answers to producers and parked fetches wait here. An answer is for a batch of one
//! leader epoch: after another leader's, an offset may belong to another batch.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::task::Waker;

use control_api::ids::{BrokerId, LeaderEpoch, PartitionEpoch};
use smallvec::SmallVec;

use crate::io::{Instant, prefetch};
use crate::log::{Level, LogOffsets, LogOwner, Offset};
use crate::partition::leader::flush_deadline::FlushDeadline;
use crate::partition::leader::stream_updates::Subscription;
use crate::partition::leader::watermark::{FOLLOWERS_INLINE, Stored, Watermark};
use crate::partition::maintenance::worklist::Membership;
use crate::partition::reading::fetch_watch::Watches;
use crate::task::event::Event;

/// An append or a read costs a shard about as much as this many more bytes.
const OPERATION_COST_BYTES: usize = 4096;

/// The background flush that markers start under `write.caching`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum MarkerFlush {
    #[default]
    Idle,
    Running,
    /// Another flush must follow the one that is running.
    Due,
}

/// Whether a leader can expect to remain the leader. If not, `acks=1` waits for the ISR.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tenure {
    #[default]
    Stable,
    Resigning,
    /// A member of the ISR knows a newer leader epoch, in which this broker may lead too.
    Superseded,
    /// No metadata has followed, so clients are sent elsewhere.
    Deposed,
}

/// Where a partition stands among its replicas. The log and those who wait share it.
#[repr(C)]
pub struct Leadership {
    leads: Cell<bool>,
    /// It takes nothing more; what it has taken is still answered.
    is_closing: Cell<bool>,
    /// The only replica is this one.
    is_alone: Cell<bool>,
    /// The log had a corrupt range at the shard's last review. Streams read this instead of the log's cold state.
    pub(super) needs_repair: Cell<bool>,
    pub(super) tenure: Cell<Tenure>,
    epoch: Cell<LeaderEpoch>,
    /// As a follower: the number of the one replication slot that may change the log.
    pub(super) current_slot: Cell<u32>,
    /// The estimated cost of its appends and reads since the shard last took it.
    pub(super) load: Cell<u64>,
    pub(super) worklists: Membership,
    answers: RefCell<Vec<(Offset, Level, Waker)>>,
    pub(super) watches: Watches,
    fetches: RefCell<Vec<FetchEntry>>,
    /// Streams to followers, or the one from the leader.
    streams: RefCell<SmallVec<[Rc<Subscription>; FOLLOWERS_INLINE]>>,
    among: RefCell<Among>,
    /// As a follower: what its log had stored when the stream was last told.
    told_stored: Cell<Option<Stored>>,
    /// The end of the last batch that this leader has acknowledged without the followers.
    pub(super) leader_acked_end: Cell<Offset>,

    // An append and its flush use none of the following.
    /// A follower has deleted records, or there are others, or another leader.
    pub(super) deletions: Event,
    pub(super) hand_over: Cell<HandOver>,
    pub(super) marker_flush: Cell<MarkerFlush>,
    /// Of the shard, which looks after logs that have failed.
    hindered: RefCell<Option<Rc<Event>>>,
    /// Each append that waits for memory holds a clone.
    pub(super) blocked_appends: Rc<()>,
    pub(super) flush_deadline: Cell<FlushDeadline>,
}

/// A leader's hand-over in its current leader epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum HandOver {
    #[default]
    Possible,
    To(BrokerId),
    Refused,
}

/// What a replica is to the others.
#[derive(Clone)]
enum Among {
    /// Nobody has said yet who there is.
    Unknown,
    Leader(Leading),
    Follower {
        /// As the leader says.
        high_watermark: Offset,
    },
}

#[derive(Clone)]
struct Leading {
    watermark: Watermark,
    partition_epoch: PartitionEpoch,
    epoch_start: Offset,
    has_enough_in_sync: bool,
    /// While fewer are in sync than it takes, who has left may be elected, and must have all that consumers have seen.
    may_show_more: bool,
    /// The ISR is large enough for the high watermark to advance without this leader.
    has_spare_replica: bool,
}

/// A replica's role, on its way to another shard.
pub(super) struct SavedRole {
    leads: bool,
    is_alone: bool,
    epoch: LeaderEpoch,
    among: Among,
    hand_over: HandOver,
}

/// The other replicas of a partition that this broker leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Followers {
    pub brokers: Vec<BrokerId>,
    /// The leader may be among them.
    pub in_sync: Vec<BrokerId>,
    pub partition_epoch: PartitionEpoch,
    /// `min.insync.replicas`, for producers.
    pub in_sync_min: usize,
    /// So many must be in sync for consumers to see more, as controllers count it.
    pub in_sync_needed: usize,
}

struct FetchEntry {
    /// Where in the list it stands, which its waiter has to know to leave.
    place: Rc<Cell<usize>>,
    beyond: Offset,
    event: Rc<Event>,
}

/// A parked fetch's interest in a partition; it ends when this is dropped.
pub struct FetchWaiter {
    leadership: Weak<Leadership>,
    place: Rc<Cell<usize>>,
}

impl Default for Leadership {
    /// It leads nothing yet.
    fn default() -> Leadership {
        Leadership {
            leads: Cell::new(false),
            is_closing: Cell::new(false),
            epoch: Cell::new(LeaderEpoch(0)),
            current_slot: Cell::new(0),
            blocked_appends: Rc::default(),
            flush_deadline: Cell::default(),
            load: Cell::new(0),
            answers: RefCell::default(),
            fetches: RefCell::default(),
            watches: Watches::default(),
            worklists: Membership::default(),
            is_alone: Cell::new(true),
            needs_repair: Cell::new(false),
            tenure: Cell::default(),
            leader_acked_end: Cell::default(),
            among: RefCell::new(Among::Unknown),
            streams: RefCell::default(),
            told_stored: Cell::new(None),
            deletions: Event::default(),
            hand_over: Cell::default(),
            marker_flush: Cell::default(),
            hindered: RefCell::default(),
        }
    }
}

impl Leadership {
    pub(super) const HOT_BYTES: usize = std::mem::offset_of!(Self, deletions);

    pub fn leads(&self) -> bool {
        self.leads.get()
    }

    /// Whether this broker leads and takes records from clients.
    pub(super) fn is_serving(&self) -> bool {
        self.leads() && !self.is_closing.get()
    }

    /// Counts one append or read.
    #[inline]
    pub(super) fn add_load(&self, bytes: usize) {
        let cost = (bytes + OPERATION_COST_BYTES) as u64;
        self.load.update(|it| it.wrapping_add(cost));
    }

    pub(super) fn begin_closing(&self) {
        self.is_closing.set(true);
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.epoch.get()
    }

    /// This broker leads in `epoch`, or does not; false for an epoch older than the known one, which changes nothing.
    pub fn set(&self, leads: bool, epoch: LeaderEpoch) -> bool {
        let current = self.epoch.get();
        if epoch < current {
            return false;
        }
        self.epoch.set(epoch);
        if self.leads.replace(leads) != leads || epoch != current {
            self.hand_over.take();
            self.tenure.take();
            if !leads {
                self.leader_acked_end.take();
            }
            self.wake_all();
        }
        true
    }

    pub(super) fn save_role(&self) -> SavedRole {
        SavedRole {
            leads: self.leads(),
            is_alone: self.is_alone(),
            epoch: self.epoch(),
            among: self.among.borrow().clone(),
            hand_over: self.hand_over.get(),
        }
    }

    /// What the followers have stored is unknown until they say so on this shard's streams.
    pub(super) fn restore_role(&self, role: SavedRole) {
        self.leads.set(role.leads);
        self.is_alone.set(role.is_alone);
        self.epoch.set(role.epoch);
        self.among.replace(role.among);
        self.hand_over.set(role.hand_over);
        self.with_watermark(|watermark| {
            for follower in watermark.clone().followers() {
                watermark.forget(follower.broker);
            }
        });
    }

    /// The epoch that the log was opened with was corrupt.
    pub(super) fn reset_epoch(&self, epoch: LeaderEpoch) {
        self.epoch.set(epoch);
    }

    /// Consumers see no more than before until somebody says who the replicas are.
    pub(super) fn forget_replicas(&self) {
        self.is_alone.set(false);
        self.among.replace(Among::Unknown);
    }

    pub(super) fn has_no_others(&self) {
        self.is_alone.set(true);
        self.among.replace(Among::Unknown);
        self.tell_streams();
    }

    /// It leads these. `starts`: in a new epoch, which begins at `log_end`; what they have stored is not known then.
    pub(super) fn has_followers(&self, followers: &Followers, starts: bool, log_end: Offset) {
        self.is_alone.set(false);
        let in_sync = followers.in_sync.len();
        let may_show_more = in_sync >= followers.in_sync_needed;
        let has_enough_in_sync = in_sync >= followers.in_sync_min && may_show_more;
        let has_spare_replica = in_sync > followers.in_sync_needed;
        let mut among = self.among.borrow_mut();
        match &mut *among {
            Among::Leader(leading) if !starts => {
                leading.has_spare_replica = has_spare_replica;
                leading.has_enough_in_sync = has_enough_in_sync;
                leading.may_show_more = may_show_more;
                let changes = followers.partition_epoch.0 - leading.partition_epoch.0;
                if changes > 0 {
                    self.tenure.take();
                    leading.partition_epoch = followers.partition_epoch;
                    let brokers = followers.brokers.iter().copied();
                    leading.watermark.assigned(brokers);
                    leading.watermark.committed(&followers.in_sync);
                }
                if changes > 1 {
                    leading.watermark.forget_others();
                }
            }
            Among::Unknown | Among::Leader(_) | Among::Follower { .. } => {
                let brokers = followers.brokers.iter().copied();
                *among = Among::Leader(Leading {
                    watermark: Watermark::new(brokers, &followers.in_sync),
                    partition_epoch: followers.partition_epoch,
                    epoch_start: log_end,
                    has_enough_in_sync,
                    may_show_more,
                    has_spare_replica,
                });
            }
        }
        drop(among);
        self.tell_streams();
        self.deletions.notify();
        if !has_enough_in_sync {
            // Whoever waits for other replicas is told that they are too few.
            self.wake_all();
        }
    }

    /// Followers join the in-sync set once they have come so far.
    pub(super) fn epoch_begins_at(&self, log_end: Offset) {
        if let Among::Leader(leading) = &mut *self.among.borrow_mut() {
            leading.epoch_start = log_end;
        }
    }

    /// Another broker leads, and says how far consumers see.
    pub(super) fn has_leader(&self) {
        self.is_alone.set(false);
        let mut among = self.among.borrow_mut();
        if !matches!(*among, Among::Follower { .. }) {
            *among = Among::Follower {
                high_watermark: Offset(0),
            };
        }
    }

    /// As a follower: consumers see as much.
    pub(super) fn hear(&self, seen: Offset) {
        if let Among::Follower { high_watermark } = &mut *self.among.borrow_mut() {
            *high_watermark = seen.max(*high_watermark);
        }
    }

    /// Works on what the leader knows of its followers; `None` if there are none.
    pub(super) fn with_watermark<R>(&self, work: impl FnOnce(&mut Watermark) -> R) -> Option<R> {
        match &mut *self.among.borrow_mut() {
            Among::Leader(leading) if !self.is_alone.get() => Some(work(&mut leading.watermark)),
            Among::Unknown | Among::Leader(_) | Among::Follower { .. } => None,
        }
    }

    /// Where the epoch of a leader with followers began, and the partition epoch that it knows.
    pub(super) fn led_since(&self) -> Option<(Offset, PartitionEpoch)> {
        match &*self.among.borrow() {
            Among::Leader(leading) if !self.is_alone.get() => {
                Some((leading.epoch_start, leading.partition_epoch))
            }
            Among::Unknown | Among::Leader(_) | Among::Follower { .. } => None,
        }
    }

    /// Whether what all in-sync replicas have is on as many as the topic wants.
    pub(super) fn has_enough_in_sync(&self) -> bool {
        match &*self.among.borrow() {
            Among::Leader(leading) => self.is_alone.get() || leading.has_enough_in_sync,
            Among::Unknown | Among::Follower { .. } => true,
        }
    }

    pub(super) fn is_alone(&self) -> bool {
        self.is_alone.get()
    }

    /// Tells a stream whenever there is something new for it, until it has ended.
    pub(super) fn subscribe(&self, stream: Rc<Subscription>) {
        let mut streams = self.streams.borrow_mut();
        streams.retain(|known| !known.has_ended());
        streams.push(stream);
        self.told_stored.set(None);
    }

    pub(super) fn tell_streams(&self) {
        self.streams.borrow().iter().for_each(|it| it.tell());
    }

    pub(super) fn tell_streams_by(&self, deadline: Instant) {
        (self.streams.borrow().iter()).for_each(|it| it.tell_by(deadline));
    }

    /// Tells the streams if they have something to send after the log's offsets have changed.
    fn tell_progress(&self, offsets: LogOffsets, high_watermark: Offset) {
        let stored = Some(Stored {
            written: offsets.kept,
            flushed: offsets.flushed,
        });
        if !self.leads() {
            if self.told_stored.replace(stored) != stored {
                self.tell_streams();
            }
        } else if high_watermark > offsets.high_watermark {
            match &*self.among.borrow() {
                Among::Leader(leading) if leading.has_spare_replica => {
                    self.streams.borrow().iter().for_each(|it| it.tell_later());
                }
                // A successor could show consumers no more than it has been told.
                Among::Unknown | Among::Leader(_) | Among::Follower { .. } => self.tell_streams(),
            }
        }
    }

    #[inline]
    pub(super) fn prefetch_listeners(&self) {
        self.watches.prefetch();
        for stream in &*self.streams.borrow() {
            prefetch::shared(stream, size_of::<Subscription>());
        }
    }

    /// How far consumers may see, apart from what they have seen already.
    fn visible(&self, offsets: LogOffsets) -> Option<Offset> {
        let own = Stored {
            written: offsets.kept,
            flushed: offsets.flushed,
        };
        if self.is_alone.get() {
            return Some(own.end(offsets.write_caching));
        }
        match &*self.among.borrow() {
            Among::Unknown => None,
            Among::Leader(leading) if !leading.may_show_more => None,
            Among::Leader(leading) => leading.watermark.end(own, offsets.write_caching),
            Among::Follower { high_watermark } => Some(own.written.min(*high_watermark)),
        }
    }

    /// Wakes the task once everything before `end` has reached `level`, and whenever it has to look again.
    pub(super) fn wake_at(&self, end: Offset, level: Level, waker: &Waker) {
        let mut answers = self.answers.borrow_mut();
        let mut newest = answers.iter().rev().take(4);
        if !newest.any(|(of, _, known)| *of == end && known.will_wake(waker)) {
            answers.push((end, level, waker.clone()));
        }
    }

    /// Notifies `event` each time the high watermark moves past `beyond`, and when the log stops or changes hands.
    pub fn register_fetch(self: &Rc<Self>, beyond: Offset, event: &Rc<Event>) -> FetchWaiter {
        let mut fetches = self.fetches.borrow_mut();
        let place = Rc::new(Cell::new(fetches.len()));
        fetches.push(FetchEntry {
            place: Rc::clone(&place),
            beyond,
            event: Rc::clone(event),
        });
        FetchWaiter {
            leadership: Rc::downgrade(self),
            place,
        }
    }

    /// Fetches that wait for what comes next.
    pub fn parked_fetches(&self) -> usize {
        self.fetches.borrow().len() + self.watches.parked()
    }

    pub(super) fn tell_when_hindered(&self, event: &Rc<Event>) {
        *self.hindered.borrow_mut() = Some(event.clone());
    }

    /// Has the shard review its replicas.
    pub(super) fn tell_shard(&self) {
        self.worklists.join_all();
        if let Some(event) = &*self.hindered.borrow() {
            event.notify();
        }
    }

    /// Who waits looks again.
    pub(super) fn wake_all(&self) {
        let answers = std::mem::take(&mut *self.answers.borrow_mut());
        answers.into_iter().for_each(|(_, _, waker)| waker.wake());
        self.worklists.join_all();
        self.wake_fetches(|_| true);
        self.tell_streams();
        self.deletions.notify();
    }

    fn wake_fetches(&self, of: impl Fn(&FetchEntry) -> bool) {
        self.watches.notify();
        let fetches = self.fetches.borrow();
        let woken = fetches.iter().filter(|entry| of(entry));
        woken.for_each(|entry| entry.event.notify());
    }
}

impl LogOwner for Leadership {
    fn advanced(&self, offsets: LogOffsets) -> Offset {
        self.worklists.join_for_offsets();
        let before = offsets.high_watermark;
        let high_watermark = self.visible(offsets).map_or(before, |end| end.max(before));
        debug_assert!(
            high_watermark <= before.max(offsets.kept),
            "the high watermark must not rise above what this replica has stored"
        );
        let mut answers = self.answers.borrow_mut();
        for (_, _, waker) in answers.extract_if(.., |(end, level, _)| match level {
            Level::Kept => *end <= offsets.kept,
            Level::Flushed => *end <= offsets.flushed,
            Level::Visible => *end <= high_watermark,
            Level::FlushedAndVisible => *end <= high_watermark.min(offsets.flushed),
        }) {
            waker.wake();
        }
        drop(answers);
        if high_watermark > before {
            self.wake_fetches(|entry| entry.beyond < high_watermark);
        }
        if !self.is_alone.get() {
            self.tell_progress(offsets, high_watermark);
        }
        high_watermark
    }

    fn hindered(&self) {
        self.wake_all();
        self.tell_shard();
    }

    fn prefetch(&self) {
        prefetch::range(std::ptr::from_ref(self).cast(), Self::HOT_BYTES);
    }

    fn appended(&self) {
        self.worklists.join_for_offsets();
    }

    fn work_began(&self) {
        self.worklists.join_all();
    }

    fn range_changed(&self) {
        self.worklists.join_all();
        self.watches.notify();
        self.told_stored.set(None);
        self.tell_streams();
    }
}

impl Drop for FetchWaiter {
    fn drop(&mut self) {
        let Some(leadership) = self.leadership.upgrade() else {
            return;
        };
        // The last of the list takes the place, however many there are.
        let mut fetches = leadership.fetches.borrow_mut();
        let place = self.place.get();
        fetches.swap_remove(place);
        if let Some(moved) = fetches.get(place) {
            moved.place.set(place);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advance(leadership: &Leadership, from: i64, to: i64) -> Offset {
        leadership.advanced(LogOffsets {
            kept: Offset(to),
            flushed: Offset(from),
            write_caching: true,
            high_watermark: Offset(from),
        })
    }

    #[test]
    fn consumers_see_what_is_flushed_or_what_is_written_where_writes_are_cached() {
        let leadership = Leadership::default();
        for (write_caching, high_watermark, seen) in [(false, 2, 3), (true, 2, 5), (false, 5, 5)] {
            let offsets = LogOffsets {
                kept: Offset(5),
                flushed: Offset(3),
                write_caching,
                high_watermark: Offset(high_watermark),
            };
            assert_eq!(leadership.advanced(offsets), Offset(seen));
        }
    }

    #[test]
    fn an_older_epoch_changes_nothing() {
        let leadership = Leadership::default();
        assert!(leadership.set(true, LeaderEpoch(4)));
        assert!(!leadership.set(false, LeaderEpoch(3)));
        assert!(leadership.leads());
        assert!(leadership.set(false, LeaderEpoch(4)));
        assert!(!leadership.leads());
    }

    #[test]
    fn parked_fetches_leave_in_any_order_and_the_others_are_still_told() {
        let leadership = Rc::new(Leadership::default());
        let event = || Rc::new(Event::default());
        let events: Vec<_> = (0..7).map(|_| event()).collect();
        let mut waiters: Vec<_> = events
            .iter()
            .map(|event| leadership.register_fetch(Offset(0), event))
            .collect();
        for gone in [0, 5, 2] {
            waiters.remove(gone);
        }
        advance(&leadership, 0, 1);
        let told: Vec<u64> = events.iter().map(|event| event.generation()).collect();
        assert_eq!(told, [0, 1, 1, 0, 1, 1, 0]);
        drop(waiters);
        assert_eq!(leadership.parked_fetches(), 0);
    }

    /// Each looked through the list for its own place, which took a shard 14 s for a fetch that named a partition 200,000 times.
    #[test]
    fn very_many_parked_fetches_leave_without_looking_for_their_places() {
        let leadership = Rc::new(Leadership::default());
        let event = Rc::new(Event::default());
        let waiters: Vec<_> = (0..1_000_000)
            .map(|_| leadership.register_fetch(Offset(0), &event))
            .collect();
        drop(waiters);
        assert_eq!(leadership.parked_fetches(), 0);
    }
}
