//! The follower's end of a stream: takes what the leader pushes into the logs of this shard, and tells what they have stored.
//!
//! Two loops share a [`Receiver`]: one takes frames in order, the other sends answers and, whenever logs have moved, one frame for all of
//! them. Both end with the connection; the leader opens another.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use control_api::level::Level;
use smallvec::SmallVec;
use wire::{Reader, Records, Scratch};

use super::follower::{Following, Standing};
use super::link::Link;
use super::protocol::{ProtocolError, Refusal, STORED_MAX, Slot, ToFollower, ToLeader};
use crate::connection::frame::FrameError;
use crate::io::{Gather, GatherPart, Io};
use crate::log::{AppendError, LogError, Offset};
use crate::metrics::replicas::ReplicaFamilies;
use crate::partition::Partition;
use crate::partition::news::{News, Subscription};
use crate::partition::routes::PartitionKey;
use crate::partition::watermark::Stored;
use crate::shard::Shard;
use crate::task::select;

#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the peer closed the connection")]
    Closed,
    #[error("nothing arrived from the peer for {0} s")]
    Silent(u64),
    #[error("a newer connection or process has replaced this one")]
    Replaced,
}

struct Receiver<I: Io> {
    shard: Rc<Shard<I>>,
    slots: RefCell<BTreeMap<Slot, Rc<Followed<I>>>>,
    news: Rc<News>,
    /// Encoded answers that wait to be sent.
    answers: RefCell<Vec<u8>>,
    /// Of which partitions it was said that they keep what their leader lacks.
    kept: RefCell<BTreeSet<PartitionKey>>,
}

/// A partition that the leader has opened a slot for.
struct Followed<I: Io> {
    key: PartitionKey,
    partition: Rc<Partition<I>>,
    following: Cell<Following>,
    subscription: Rc<Subscription>,
}

/// Serves an authenticated stream until it fails. `observe` sees each frame before it is handled.
pub(super) async fn run<I: Io>(
    shard: &Rc<Shard<I>>,
    link: &Link<I>,
    observe: &dyn Fn(&ToFollower<'_>),
) -> StreamError {
    let receiver = Receiver {
        shard: shard.clone(),
        slots: RefCell::default(),
        news: Rc::default(),
        answers: RefCell::default(),
        kept: RefCell::default(),
    };
    let telling = async { Ok(receiver.tell(link).await?) };
    let ended = select::either(receiver.take_frames(link, observe), telling).await;
    ended.err().unwrap_or(StreamError::Closed)
}

impl<I: Io> Drop for Receiver<I> {
    fn drop(&mut self) {
        self.slots.take().values().for_each(|it| it.end());
    }
}

impl<I: Io> Receiver<I> {
    async fn take_frames(
        &self,
        link: &Link<I>,
        observe: &dyn Fn(&ToFollower<'_>),
    ) -> Result<(), StreamError> {
        let frames = &mut link.reader();
        while let Some(frame) = link.receive(frames).await? {
            let parts: SmallVec<[&[u8]; 8]> = frame.parts().collect();
            let scratch = Scratch::new();
            let frame = ToFollower::read(&mut Reader::fragments(&parts, &scratch))?;
            observe(&frame);
            let slot = frame.slot();
            if let Err(refusal) = self.take(frame).await {
                self.close(slot);
                self.answer(&ToLeader::Refused { slot, refusal });
            }
        }
        Ok(())
    }

    async fn take(&self, frame: ToFollower<'_>) -> Result<(), Refusal> {
        let slot = frame.slot();
        if let ToFollower::Open {
            topic,
            partition,
            leader_epoch,
            ..
        } = frame
        {
            let partition = i32::try_from(partition).map_err(|_| Refusal::Failed)?;
            return self.open(slot, PartitionKey { topic, partition }, leader_epoch);
        }
        let followed = self.slots.borrow().get(&slot).cloned();
        let Some(followed) = followed else {
            // The leader has not heard yet that it was refused.
            return Ok(());
        };
        match frame {
            ToFollower::Cut { to, .. } if self.keeps(&followed, to) => Err(Refusal::Failed),
            ToFollower::Cut { to, .. } => {
                let end = followed
                    .cut(to, &self.shard.metrics.families.replicas)
                    .await?;
                self.agree(slot, &followed, end)
            }
            ToFollower::Begin { at, .. } => {
                let end = followed.begin(at).await?;
                self.agree(slot, &followed, end)
            }
            ToFollower::Append {
                high_watermark,
                records,
                ..
            } => {
                followed.append(&records).await?;
                followed.partition.hear_high_watermark(high_watermark);
                Ok(())
            }
            ToFollower::Progress { high_watermark, .. } => {
                followed.check_append()?;
                followed.partition.hear_high_watermark(high_watermark);
                Ok(())
            }
            ToFollower::Delete { before, .. } => {
                let log_start = followed.delete(before).await?;
                self.answer(&ToLeader::Deleted { slot, log_start });
                Ok(())
            }
            ToFollower::Close { .. } => {
                self.close(slot);
                Ok(())
            }
            ToFollower::Open { .. } => unreachable!("opened above"),
        }
    }

    fn open(&self, slot: Slot, key: PartitionKey, epoch: LeaderEpoch) -> Result<(), Refusal> {
        let partition = self.shard.open_partition(key).ok_or(Refusal::NotYet)?;
        if partition.is_being_cut() {
            return Err(Refusal::NotYet);
        }
        let following = Following::open(epoch, Some(standing(&partition)))?;
        let subscription = self.news.subscription(slot.0);
        partition.subscribe(subscription.clone());
        self.answer(&ToLeader::Opened {
            slot,
            log_start: partition.log_start(),
            log_end: partition.log_end(),
            epochs: partition.epochs(),
        });
        let followed = Followed {
            key,
            partition,
            following: Cell::new(following),
            subscription,
        };
        self.slots.borrow_mut().insert(slot, Rc::new(followed));
        Ok(())
    }

    /// Whether the leader lacks what was acknowledged and may not: the last replica in sync has come back without its disk, and this may be
    /// the only copy. Only below feature level 4: from there on the control plane knows of disks, and whoever it has elected counts.
    fn keeps(&self, followed: &Followed<I>, to: Offset) -> bool {
        let partition = &followed.partition;
        let topic = self.shard.partitions.topic_with_id(followed.key.topic);
        let is_unclean = topic.is_some_and(|topic| topic.config.unclean_leader_election_enable);
        let seen = partition.high_watermark().min(partition.log_end());
        let knows_disks = self.shard.image().feature_level >= Level::DISKS;
        if to >= seen || knows_disks || is_unclean || partition.write_caching() {
            return false;
        }
        if self.kept.borrow_mut().insert(followed.key) {
            tracing::error!(partition = %partition.identity(), %to, %seen, "the leader's log lacks records that were acknowledged: they are kept here, and this replica does not follow until `unclean.leader.election.enable=true` on the topic gives them up");
        }
        true
    }

    /// The logs are the same up to `log_end`.
    fn agree(&self, slot: Slot, followed: &Followed<I>, log_end: Offset) -> Result<(), Refusal> {
        let mut following = followed.following.get();
        following.check(Some(standing(&followed.partition)))?;
        let stored = followed.partition.stored();
        following.agree(stored);
        followed.following.set(following);
        self.answer(&ToLeader::Ready {
            slot,
            log_end,
            stored,
        });
        Ok(())
    }

    fn close(&self, slot: Slot) {
        let followed = self.slots.borrow_mut().remove(&slot);
        followed.iter().for_each(|it| it.end());
    }

    fn answer(&self, answer: &ToLeader) {
        answer.write(&mut self.answers.borrow_mut());
        self.news.changed.notify();
    }

    /// Sends answers, and what logs have stored, as soon as there is any: all of it at once.
    async fn tell(&self, link: &Link<I>) -> io::Result<()> {
        let mut message = Gather::default();
        let mut stored = Vec::new();
        loop {
            let seen = self.news.changed.generation();
            message.clear();
            message.inline.append(&mut self.answers.borrow_mut());
            while stored.len() < STORED_MAX
                && let Some(number) = self.news.next()
            {
                let slot = Slot(number);
                let followed = self.slots.borrow().get(&slot).cloned();
                let Some(followed) = followed else { continue };
                if followed.partition.is_poisoned() {
                    // It stores nothing more, and what it has stored does not count.
                    self.close(slot);
                    let refusal = Refusal::Failed;
                    ToLeader::Refused { slot, refusal }.write(&mut message.inline);
                } else {
                    stored.extend(followed.report().map(|news| (slot, news)));
                }
            }
            if !stored.is_empty() {
                let frame = ToLeader::Stored(std::mem::take(&mut stored));
                frame.write(&mut message.inline);
                if let ToLeader::Stored(told) = frame {
                    stored = told;
                    stored.clear();
                }
            }
            if message.inline.is_empty() {
                self.news.changed.changed_since(seen).await;
                continue;
            }
            let all = GatherPart::Inline(0..message.inline.len());
            message.parts.push(all);
            let (sent, returned) = link.send(message).await;
            sent?;
            message = returned;
        }
    }
}

impl<I: Io> Followed<I> {
    fn end(&self) {
        self.subscription.end();
    }

    fn check(&self) -> Result<(), Refusal> {
        self.following.get().check(Some(standing(&self.partition)))
    }

    fn check_append(&self) -> Result<(), Refusal> {
        let following = self.following.get();
        following.check_append(Some(standing(&self.partition)))
    }

    async fn cut(&self, to: Offset, metrics: &ReplicaFamilies) -> Result<Offset, Refusal> {
        self.check()?;
        let (seen, identity) = (self.partition.high_watermark(), self.partition.identity());
        if to < seen.min(self.partition.log_end()) {
            tracing::warn!(partition = %identity, %to, %seen, "the leader's log lacks records that consumers may have read: they are removed here too");
            metrics.cuts_below_watermark.inc();
        }
        self.done(self.partition.truncate(to).await)
    }

    async fn begin(&self, at: Offset) -> Result<Offset, Refusal> {
        self.check()?;
        tracing::info!(partition = %self.partition.identity(), %at, "the leader has deleted what is missing here: the log begins anew");
        self.done(self.partition.begin_at(at).await)
    }

    /// What the leader has deleted, no consumer finds here either, should this replica lead.
    async fn delete(&self, before: Offset) -> Result<Offset, Refusal> {
        self.check_append()?;
        let partition = &self.partition;
        partition.hear_high_watermark(before);
        let deleted = partition.delete_before(before.min(partition.log_end()));
        self.done(deleted.await)
    }

    fn done(&self, end: Result<Offset, LogError>) -> Result<Offset, Refusal> {
        end.map_err(|error| {
            if matches!(error, LogError::Closed) {
                return Refusal::NotYet;
            }
            tracing::error!(partition = %self.partition.identity(), %error, "cannot cut the log to the leader's");
            Refusal::Failed
        })
    }

    /// Appends batches in order as they are, each checked: it has come over a network.
    async fn append(&self, records: &Records<'_>) -> Result<(), Refusal> {
        for batch in records.batches() {
            let batch = batch.map_err(|_| Refusal::Failed)?;
            batch.check_crc().map_err(|_| Refusal::Failed)?;
            loop {
                self.check_append()?;
                // An earlier stream's frames may have been taken after this one was opened.
                if self.partition.has(&batch) {
                    break;
                }
                match self.partition.append_as_follower(&batch) {
                    Ok(_) => break,
                    Err(AppendError::Busy) => self.partition.room(batch.bytes.len()).await,
                    Err(error) => {
                        tracing::warn!(partition = %self.partition.identity(), %error, "a leader's batch was not appended");
                        return Err(Refusal::Failed);
                    }
                }
            }
        }
        Ok(())
    }

    /// What the leader does not know yet of this log.
    fn report(&self) -> Option<Stored> {
        let mut following = self.following.get();
        let news = following.report(Some(standing(&self.partition)), self.partition.stored());
        self.following.set(following);
        news
    }
}

fn standing<I: Io>(partition: &Partition<I>) -> Standing {
    Standing {
        leads: partition.leads(),
        leader_epoch: partition.epoch(),
        has_failed: partition.is_poisoned(),
    }
}
