//! What shards ask each other, and the answers: one hop there, one back, each answer in the type that its question wants.

use crate::io::Instant;
use crate::io::budget::ReleaseSignal;
use crate::log::Offset;
use crate::messages::consumer_group::{BeatAnswer, ConsumerDescriptions};
use crate::messages::group::{
    ChangeAnswer, Descriptions, GroupAnswer, JoinAnswer, LeaveAnswer, ListedGroups, SyncAnswer,
};
use crate::messages::roster::{RosterAnswer, RosterDescriptions};
use crate::messages::share::ShareReply;
use crate::messages::transaction::{AbortAnswer, CoordinatorAnswer, FirstOffsets, MarkerResult};
use crate::partition::leader::append::ProduceOutcome;
use crate::partition::leader::cross_shard_appends::ForeignRequest;
use crate::partition::placement::routes::{PartitionKey, Readable};
use crate::partition::reading::fetch::{PartitionRead, ReadLimit, ReadOutcome};
use crate::partition::reading::fetch_watch::Watch;
use crate::partition::{ActiveProducer, EpochEnd, EpochQuery, ListedOffset, OffsetQuery};
use crate::task::abandon::Asked;
use crate::task::calls::{Call, CallId, Calls, OpenCount};
use control_api::ids::TopicId;
use control_api::message::{ControlError, Response};
use control_api::transactions::calls::MarkerSafety;
use control_api::transactions::{Marker, Producer};
use std::rc::Rc;
use std::sync::Arc;
use wire::ErrorCode;

/// What a shard is asked by another one, with the call that the answer is for.
pub enum Question {
    /// The reply has one outcome for each batch, in order. With `acks=0` there is no call.
    Append(Option<CallId<Vec<ProduceOutcome>>>, ForeignRequest),
    /// Reads several partitions of one shard, within a common limit of bytes.
    Read {
        call: CallId<Vec<ReadOutcome>>,
        reads: Vec<PartitionRead>,
        limit: ReadLimit,
    },
    /// As `Read`, and leaves the watches on the partitions.
    ReadAndWatch {
        call: CallId<Vec<ReadOutcome>>,
        reads: Vec<PartitionRead>,
        watches: Vec<Option<Watch>>,
        limit: ReadLimit,
    },
    /// Answers once any of the partitions has something new, after `wait_ms_max`, or when nobody waits any more.
    WaitForData {
        call: CallId<DataArrived>,
        positions: Vec<(PartitionKey, Offset)>,
        readable: Readable,
        wait_ms_max: u64,
        asked: Asked,
    },
    ListOffset(CallId<ListOffsetAnswer>, PartitionKey, OffsetQuery),
    EpochEnd(CallId<EpochEndAnswer>, PartitionKey, EpochQuery),
    /// To delete the records before an offset, and to wait for the followers until a deadline.
    DeleteRecords(CallId<LogStartAnswer>, PartitionKey, i64, Instant),
    Producers(CallId<ProducersAnswer>, PartitionKey),
    LogSizes(CallId<LogSizes>),
    /// The reply has one result for each marker, in order.
    WriteMarkers {
        call: CallId<Vec<MarkerResult>>,
        markers: Vec<(PartitionKey, Marker)>,
        safety: MarkerSafety,
        deadline: Instant,
    },
    /// An operator aborts the producer's open transaction.
    AbortTransaction(CallId<AbortAnswer>, Box<(PartitionKey, Producer)>, Instant),
    OpenTransactions(CallId<FirstOffsets>, Producer, Vec<PartitionKey>),
    /// Answers once the shard's metadata has come to `index` and it serves what it is to lead of the topics, or at the deadline.
    Ready {
        call: CallId<NotReady>,
        topics: Arc<[TopicId]>,
        index: u64,
        wait_ms_max: u64,
    },
}

/// A partition may have something new.
pub struct DataArrived;

/// Those of the topics that the shard does not serve yet.
pub struct NotReady(pub Vec<TopicId>);

/// Of the logs that are open on the shard.
pub struct LogSizes(pub Vec<LogSize>);

pub struct LogSize {
    pub key: PartitionKey,
    pub bytes: u64,
    /// Records that its leader shows to consumers, and that it does not have yet.
    pub lag: i64,
}

pub type ListOffsetAnswer = Result<ListedOffset, ErrorCode>;
pub type EpochEndAnswer = Result<EpochEnd, ErrorCode>;
pub type LogStartAnswer = Result<i64, ErrorCode>;
pub type ProducersAnswer = Result<Vec<ActiveProducer>, ErrorCode>;
/// The control link answers calls too.
pub type ControlAnswer = Result<Response, ControlError>;

/// What a call may be answered with.
pub trait Answer: Sized {
    fn calls(open: &OpenCalls) -> &Rc<Calls<Self>>;
    fn reply_to(self, call: CallId<Self>) -> Reply;
}

macro_rules! answers {
    (@count $shared:ident) => { &$shared };
    (@count $shared:ident apart) => { &OpenCount::default() };
    ($($kind:ident: $answer:ty, $calls:ident $($apart:ident)?;)*) => {
        /// The answer to a call, with the call.
        pub enum Reply {
            $($kind(CallId<$answer>, $answer),)*
        }

        /// All calls that a shard has open.
        pub struct OpenCalls {
            count: OpenCount,
            $($calls: Rc<Calls<$answer>>,)*
        }

        impl Default for OpenCalls {
            fn default() -> Self {
                let count = OpenCount::default();
                OpenCalls {
                    $($calls: Calls::new(answers!(@count count $($apart)?)),)*
                    count,
                }
            }
        }

        impl OpenCalls {
            pub fn complete(&self, reply: Reply) {
                match reply {
                    $(Reply::$kind(call, answer) => self.$calls.complete(call, answer),)*
                }
            }
        }

        $(impl Answer for $answer {
            fn calls(open: &OpenCalls) -> &Rc<Calls<Self>> {
                &open.$calls
            }

            fn reply_to(self, call: CallId<Self>) -> Reply {
                Reply::$kind(call, self)
            }
        })*
    };
}

// What waits for other clients, for minutes perhaps, is counted apart: it is not to keep anybody else from asking.
answers! {
    Append: Vec<ProduceOutcome>, appends;
    Read: Vec<ReadOutcome>, reads;
    DataArrived: DataArrived, waits;
    ListOffset: ListOffsetAnswer, offsets;
    EpochEnd: EpochEndAnswer, epochs;
    LogStart: LogStartAnswer, log_starts;
    Producers: ProducersAnswer, producers;
    LogSizes: LogSizes, log_sizes;
    NotReady: NotReady, readiness;
    Control: ControlAnswer, control;
    JoinGroup: JoinAnswer, joins apart;
    SyncGroup: SyncAnswer, syncs apart;
    Group: GroupAnswer, groups;
    LeaveGroup: LeaveAnswer, leaves;
    Change: ChangeAnswer, changes;
    Descriptions: Descriptions, descriptions;
    ListedGroups: ListedGroups, lists;
    Beat: BeatAnswer, beats;
    ConsumerDescriptions: ConsumerDescriptions, consumer_descriptions;
    RosterHeartbeat: RosterAnswer, roster_heartbeats;
    RosterDescriptions: RosterDescriptions, roster_descriptions;
    Share: ShareReply, shares;
    Transaction: Box<CoordinatorAnswer>, transactions apart;
    Markers: Vec<MarkerResult>, markers apart;
    Abort: AbortAnswer, aborts;
    FirstOffsets: FirstOffsets, first_offsets;
}

impl OpenCalls {
    /// `None` when as many are open as may be.
    pub fn open<A: Answer>(&self) -> Option<Call<A>> {
        A::calls(self).open()
    }

    pub fn count(&self) -> usize {
        self.count.get()
    }

    /// Fires whenever [`OpenCalls::count`] falls.
    pub fn closed(&self) -> ReleaseSignal {
        self.count.closed()
    }
}
