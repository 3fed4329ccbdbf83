//! What share consumers do in a random history, and the check that the group has finished every record at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};

use control_api::calls::{Call, DescribeShares};
use control_api::ids::TopicId;
use control_api::message::{ConfigResource, NewTopic};
use control_api::share::ShareSummary;
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use dataplane::messages::share::AckKind;
use dataplane::partition::Partition;
use wire::ErrorCode;

use super::session::{self, CLOSING, GROUP, Reply, Session};
use crate::cluster::Cluster;
use crate::cluster::by_id::Place;
use crate::cluster::checks::share::{DELIVERIES_MAX, Hold, LOCK_MS, LOCKS_MAX, Moment};
use crate::cluster::client::Produced;
use crate::cluster::coverage::Effect;
use crate::cluster::customer::Customer;
use crate::cluster::stored;
use crate::cluster::transactional::{RecordId, is_marker};
use crate::cluster::workload::Work;
use crate::sim::SimIo;

const CONSUMERS: usize = 4;
const PAUSE_MS_MAX: u64 = 60;
const HEARTBEAT_MS_MAX: u64 = 600;
/// The group must advance at least once in this time while it is drained.
const STALL_MS_MAX: u64 = 4 * LOCK_MS;

pub fn start(cluster: &Cluster, work: &Rc<Work>) {
    work.shares.is_read_committed.set(cluster.draw(2) == 0);
    let numbers = [
        DELIVERIES_MAX.to_string(),
        LOCKS_MAX.to_string(),
        LOCK_MS.to_string(),
    ];
    let configs = [
        ("share.auto.offset.reset", "earliest"),
        ("share.delivery.count.limit", &numbers[0]),
        ("share.partition.max.record.locks", &numbers[1]),
        ("share.record.lock.duration.ms", &numbers[2]),
        (
            "share.isolation.level",
            ["read_uncommitted", "read_committed"]
                [usize::from(work.shares.is_read_committed.get())],
        ),
        ("errors.deadletterqueue.topic.name", &dead_letters().topic),
        (
            "errors.deadletterqueue.copy.record.enable",
            ["false", "true"][cluster.draw(2) as usize],
        ),
    ];
    cluster.set_configs(ConfigResource::Group(GROUP.to_owned()), &configs);
    work.start(cluster.customer(), subscribe);
    for number in 0..CONSUMERS {
        work.start(cluster.customer(), async move |work, mut customer| {
            while !work.stop.get() {
                work.pause(&customer, PAUSE_MS_MAX).await;
                if let Some(place) = work.any_partition(&customer) {
                    consume(&work, &mut customer, &format!("member-{number}"), &place).await;
                }
            }
        });
    }
}

fn dead_letters() -> Place {
    Place {
        id: TopicId([0x2f; 16]),
        topic: "dlq.queue".into(),
        partition: 0,
    }
}

/// Creates the dead-letter topic, and then keeps the group subscribed to all topics.
async fn subscribe(work: Rc<Work>, mut customer: Customer) {
    let (place, mut epoch) = (dead_letters(), 0);
    let in_sync_min =
        (work.habits.in_sync_min == 2).then(|| ("min.insync.replicas".into(), "2".into()));
    let creation = MetaCommand::CreateTopics(vec![NewTopic {
        name: place.topic.to_string(),
        id: place.id,
        partitions: 1,
        replication_factor: work.habits.factor,
        assignment: Vec::new(),
        configs: in_sync_min
            .into_iter()
            .chain([("errors.deadletterqueue.group.enable".into(), "true".into())])
            .collect(),
    }]);
    while !work.control.borrow().image().topics.contains_key(&place.id) {
        work.pause(&customer, PAUSE_MS_MAX).await;
        work.control.borrow_mut().propose(&creation);
    }
    while !work.stop.get() {
        epoch = heartbeat(&work, &mut customer, epoch).await;
        work.pause(&customer, HEARTBEAT_MS_MAX).await;
    }
}

async fn heartbeat(work: &Work, customer: &mut Customer, epoch: i32) -> i32 {
    let places = work.records.places();
    session::heartbeat(
        customer,
        epoch,
        &Vec::from_iter(places.iter().map(|it| &*it.topic)),
    )
    .await
}

/// What the controllers have stored.
fn summary(work: &Work, customer: &Customer, place: &Place) -> Option<ShareSummary> {
    let (request, decoder) = DescribeShares {
        group: GROUP.to_owned(),
        after: None,
    }
    .prepare();
    let response = work.control.borrow_mut().answer(request, customer.io.now());
    let summaries = response.and_then(|it| decoder.decode(it)).unwrap();
    summaries
        .into_iter()
        .find(|it| it.partition == (place.id, place.partition as u32))
}

/// `serving` is the replica that the request goes to. Its log start only rises while it is open.
fn moment(
    work: &Work,
    customer: &Customer,
    place: &Place,
    serving: &Weak<Partition<SimIo>>,
) -> Moment {
    let summary = summary(work, customer, place);
    let start = summary.map_or(-1, |it| it.start);
    let log_start = serving.upgrade().map(|it| it.earliest_offset().0);
    let deleted_before =
        log_start.or_else(|| work.records.log_start(place, |it| it.highest_possible()));
    Moment {
        at: customer.io.now(),
        claim_epoch: summary.map_or(-1, |it| it.leader_epoch),
        start,
        // The window does not count from the stored start: a deleted record that is still locked
        // holds back that start, but not the window.
        window_start_max: match deleted_before.filter(|it| *it > start) {
            Some(offset) => offset.saturating_add(summary.map_or(0, |it| it.finished)),
            None => start,
        },
        counts_from: work.records.counts_from(place),
    }
}

/// One session, which ends in one of the ways that real ones do. Once the history is over, it accepts everything.
async fn consume(work: &Work, customer: &mut Customer, member: &str, place: &Place) {
    let Some(leader) = customer.find_leader(place).await else {
        return;
    };
    let mut session = Session {
        member: member.to_owned(),
        broker: leader.broker,
        place: place.clone(),
        epoch: 0,
    };
    let (mut held, is_draining) = (BTreeMap::<i64, Hold>::new(), work.stop.get());
    let steps = if is_draining {
        20
    } else {
        2 + customer.draw(8)
    };
    for step in 1..=steps {
        let is_last = step == steps;
        if is_last && !is_draining && customer.draw(3) == 0 {
            // The locks end with the connection, or they expire.
            if customer.draw(8) > 0 {
                customer.ask(leader.broker, async |_| None::<()>).await;
            }
            return;
        }
        let acked: BTreeMap<i64, Hold>;
        (acked, held) = held
            .into_iter()
            .partition(|_| is_draining || customer.draw(8) > 0);
        let kind = |hold: &Hold| match customer.draw(12) {
            _ if hold.record.as_ref().is_none_or(|it| is_marker(&it.value)) => AckKind::Gap,
            0 if !is_draining => AckKind::Reject,
            1..4 if !is_draining => AckKind::Release,
            _ => AckKind::Accept,
        };
        let acks = Vec::from_iter(acked.iter().map(|(offset, hold)| (*offset, kind(hold))));
        let serving = stored::replica_in(&work.processes, leader.broker, place)
            .map_or_else(Weak::new, |it| Rc::downgrade(&it));
        let sent = moment(work, customer, place, &serving);
        let holds = Vec::from_iter(acked.into_values().zip(acks.iter().map(|(_, kind)| *kind)));
        let rival = work.shares.note_sent(place, &holds);
        session.epoch = if is_last { CLOSING } else { session.epoch };
        let (records_max, is_strict) = (
            1 + customer.draw(if is_draining { 200 } else { 12 }) as i32,
            customer.draw(3) == 0,
        );
        let reply = match is_last || (!acks.is_empty() && customer.draw(2) == 0) {
            true => session.acknowledge(customer, &acks).await,
            false => session.fetch(customer, &acks, records_max, is_strict).await,
        };
        let Some(reply) = reply else {
            return customer.forget(place);
        };
        // The session is alive, so its locks were.
        assert_eq!(rival, None, "{member} held the record");
        let received = moment(work, customer, place, &serving);
        if reply.ack_error == 0 && !holds.is_empty() {
            work.shares.note_confirmed(place, &holds, received);
            work.records.coverage.count(Effect::ShareAcknowledged);
        }
        let has_failed = reply.fetch_error != 0 || reply.ack_error != 0;
        held.extend(note_delivered(work, &session, reply, [sent, received]));
        if has_failed {
            customer.forget(place);
        }
        if !is_draining {
            work.pause(customer, PAUSE_MS_MAX).await;
        } else if held.is_empty() && acks.is_empty() {
            return;
        }
    }
}

fn note_delivered(
    work: &Work,
    session: &Session,
    reply: Reply,
    moments: [Moment; 2],
) -> Vec<(i64, Hold)> {
    let (place, shares) = (&session.place, &work.shares);
    let mut records = BTreeMap::from_iter(reply.records.into_iter().map(|it| (it.offset, it)));
    let hold = |(offset, deliveries)| {
        let hold = Hold {
            member: session.member.clone(),
            offset,
            deliveries,
            record: records.remove(&offset),
            moments,
        };
        let has_gaps = work.records.may_be_compacted(place) || !work.records.has(place);
        shares.note_delivered(place, &hold, has_gaps);
        work.records
            .coverage
            .add(Effect::ShareRedelivered, u64::from(deliveries > 1));
        let id = hold
            .record
            .as_ref()
            .and_then(|it| RecordId::parse(&it.value));
        if let Some(id) = id.filter(|_| shares.is_read_committed.get() && work.is_intact(place)) {
            work.transactions.note_delivered(place, offset, id);
        }
        (offset, hold)
    };
    reply.acquired.into_iter().map(hold).collect()
}

/// Drains the group. Every record that is still in a log must then have been accepted, or have a dead letter.
pub fn check(cluster: &Cluster, work: &Work) {
    let (mut customer, mut epoch) = (cluster.customer(), 0);
    let mut logs = Vec::new();
    for place in work.records.places() {
        let (records, end) = read_all(cluster, &mut customer, &place);
        let (mut start, mut deadline) = (i64::MIN, cluster.clients.now());
        // A start that an unclean election has left beyond the end moves only when the partition is loaded.
        loop {
            epoch = cluster.run(heartbeat(work, &mut customer, epoch));
            cluster.run(consume(work, &mut customer, "last", &place));
            let now = moment(work, &customer, &place, &Weak::new());
            if now.start >= end
                && now.claim_epoch == cluster.partition(&place).unwrap().leader_epoch.0
            {
                break;
            }
            if std::mem::replace(&mut start, now.start) != now.start {
                deadline = now.at.after_ms(STALL_MS_MAX);
            }
            assert!(
                now.at < deadline,
                "the share group stays at {start} of {end} in {place}"
            );
            cluster.pass(250);
        }
        logs.push((place, records));
    }
    let letters = read_dead_letters(cluster, &mut customer);
    cluster
        .coverage
        .add(Effect::DeadLetterWritten, letters.len() as u64);
    for (place, records) in logs {
        let has_letter = |offset: i64| {
            letters.contains(&[
                place.topic.to_string(),
                place.partition.to_string(),
                offset.to_string(),
            ])
        };
        // The leader of that time may have cleaned or deleted more of its log than the last one.
        let now_ms = cluster.clients.wall_clock_ms() + work.records.clock_spread_ms();
        let may_be_removed = |offset| {
            work.records
                .table(&place, |it| it.may_be_removed(offset, now_ms))
                == Some(true)
        };
        work.shares.check_finished(&place, &records, |offset| {
            let may_be_deleted = work
                .records
                .log_start(&place, |it| it.may_have_passed(offset))
                == Some(true);
            has_letter(offset) || may_be_removed(offset) || may_be_deleted
        });
    }
}

/// The records of a partition, and its high watermark.
fn read_all(cluster: &Cluster, customer: &mut Customer, place: &Place) -> (Vec<Produced>, i64) {
    let (mut records, mut offset) = (Vec::new(), 0);
    let deadline = cluster.clients.now().after_ms(STALL_MS_MAX);
    loop {
        let fetching = customer.ask_leader(place, async |client, leader| {
            let (start, end) = (
                client.start_of(place, leader.epoch).await?,
                client.end_of(place, leader.epoch).await?,
            );
            Some((
                client
                    .fetch_from(place, leader.epoch, start.max(offset))
                    .await?,
                end,
            ))
        });
        match cluster.run(fetching) {
            Some((fetched, end)) if fetched.error == ErrorCode::None => {
                offset = fetched.next_offset;
                records.extend(fetched.records);
                if offset >= end {
                    return (records, offset);
                }
            }
            _ => {
                customer.forget(place);
                cluster.pass(100);
            }
        }
        assert!(cluster.clients.now() < deadline, "cannot read {place}");
    }
}

/// The topic, the partition and the offset of each letter.
fn read_dead_letters(cluster: &Cluster, customer: &mut Customer) -> BTreeSet<[String; 3]> {
    let (letters, _) = read_all(cluster, customer, &dead_letters());
    let source = |letter: Produced| {
        [0, 1, 2].map(|index| String::from_utf8_lossy(&letter.headers[index]).into_owned())
    };
    letters.into_iter().map(source).collect()
}
