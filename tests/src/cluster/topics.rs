//! The client that creates and deletes the topics of a history.

use std::rc::Rc;

use control_api::image::TopicRecord;

use super::by_id::Place;
use super::customer::Customer;
use super::keyed;
use super::kinds::{Kind, Kinds};
use super::workload::{Habits, RETRY_MS_MAX, UNIQUE_PREFIX, Work, look_through};

/// Topics that come again have one of so many names.
const NAMES: u64 = 6;
/// A topic that cannot be read for so long is deleted without having been looked at.
const LOOK_MS_MAX: u64 = 3_000;

/// Creates topics and deletes some, whose names come back.
pub(super) async fn administer(work: Rc<Work>, mut customer: Customer) {
    for number in 0.. {
        if work.stop.get() {
            return;
        }
        let places = work.records.places();
        let topics = places.chunk_by(|one, other| one.id == other.id);
        let topics: Vec<&[Place]> = topics.collect();
        let Habits {
            topics_max,
            keeps_topics,
            ..
        } = work.habits;
        if keeps_topics && topics.len() >= topics_max {
            return;
        }
        if topics.len() >= topics_max
            || (!keeps_topics && topics.len() > 1 && customer.draw(3) == 0)
        {
            let topic = topics[customer.draw(topics.len() as u64) as usize];
            for place in topic {
                look_through(&work, &mut customer, place, LOOK_MS_MAX).await;
            }
            delete(&work, &mut customer, &topic[0]).await;
        } else {
            // Transactional requests name their topics, so a late one must not find another topic of that name.
            let reuses_names = !keeps_topics && !work.habits.kinds.has(Kind::Transactions);
            let name = match customer.draw(2) {
                0 if reuses_names => format!("again-{}", customer.draw(NAMES)),
                _ => format!("{UNIQUE_PREFIX}{number}"),
            };
            if !places.iter().any(|place| *place.topic == *name) {
                let topic = create(&work, &mut customer, &name).await;
                work.records.add_topic(&topic);
            }
        }
        work.pause(&customer, work.habits.topics_pause_ms_max).await;
    }
}

/// One replica alone must flush.
fn draw_configs(
    habits: &Habits,
    customer: &Customer,
    name: &str,
) -> Vec<(&'static str, &'static str)> {
    let mut configs = Vec::new();
    if habits.in_sync_min == 2 {
        configs.push(("min.insync.replicas", "2"));
        if customer.draw(4) == 0 {
            configs.push(("write.caching", "true"));
        }
    }
    if habits.factor > 1 && customer.draw(6) == 0 {
        configs.push(("unclean.leader.election.enable", "true"));
    }
    let one_of = |values: [&'static str; 3]| values[customer.draw(3) as usize];
    let kinds = habits.kinds;
    let is_keyed = kinds.has(Kind::Compaction) && customer.draw(5) > 0;
    if is_keyed {
        configs.extend(keyed::draw_topic_configs(customer));
    }
    let is_tiered = kinds.has(Kind::Tiering) && !is_keyed && customer.draw(5) > 0;
    if is_tiered {
        let local = [
            ("local.retention.bytes", "1"),
            ("local.retention.ms", "300"),
        ];
        configs.extend([
            ("remote.storage.enable", "true"),
            local[customer.draw(2) as usize],
        ]);
    }
    if kinds.has(Kind::Recycling) {
        configs.extend([("segment.bytes", "1048576"), ("retention.bytes", "1500000")]);
        return configs;
    }
    if is_keyed || is_tiered {
        configs.push(("segment.ms", one_of(["100", "300", "1000"])));
    } else if kinds != Kinds::NONE && customer.draw(4) > 0 {
        configs.push(("segment.ms", one_of(["300", "1000", "3000"])));
    }
    // A consumer asks for the log start by the topic's name.
    if kinds.has(Kind::Retention) && name.starts_with(UNIQUE_PREFIX) {
        configs.push(match customer.draw(2) {
            0 => ("retention.bytes", one_of(["1", "10000", "50000"])),
            // An early deletion shows only if the records are still young when they are checked.
            _ if kinds.has(Kind::WrongClock) => {
                ("retention.ms", one_of(["3000", "300000", "600000"]))
            }
            _ => ("retention.ms", one_of(["500", "3000", "10000"])),
        });
    }
    configs
}

/// A response may be lost and an old request may arrive late, so the metadata decides the result.
async fn create(work: &Work, customer: &mut Customer, name: &str) -> TopicRecord {
    let partitions = 1 + customer.draw(work.habits.partitions_max) as i32;
    let configs = draw_configs(&work.habits, customer, name);
    loop {
        let broker = customer.any_broker();
        let factor = work.habits.factor;
        let asked = customer.ask(broker, async |client| {
            client
                .try_create_topic_with(name, partitions, factor, &configs)
                .await
        });
        asked.await;
        if let Some(topic) = work.topic(name) {
            return topic;
        }
        work.pause(customer, RETRY_MS_MAX).await;
    }
}

async fn delete(work: &Work, customer: &mut Customer, topic: &Place) {
    work.records.remove_topic(topic.id);
    while work.control.borrow().image().topics.contains_key(&topic.id)
        || work.pending_undeletion.get() == Some(topic.id)
    {
        let broker = customer.any_broker();
        let asked = customer.ask(broker, async |client| {
            client.delete_topic_with(topic.id).await
        });
        asked.await;
        work.pause(customer, RETRY_MS_MAX).await;
    }
}
