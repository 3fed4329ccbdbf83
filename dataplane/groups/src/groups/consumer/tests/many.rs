//! A large group when one of its members leaves.

use super::*;

const MEMBERS: usize = 1_000;
const PARTITIONS_EACH: usize = 2;

struct Reader {
    id: Name,
    epoch: i32,
    reads: Partitions,
    /// What it has not yet said that it reads.
    has_changed: bool,
}

struct Many {
    group: ConsumerGroup,
    now: Instant,
    image: MetadataImage,
    readers: Vec<Reader>,
}

impl Many {
    /// A group as another coordinator has left it: each member has as much as any other.
    fn stable() -> Self {
        let id_of = |number: usize| format!("m{number:04}");
        let topic = TopicId([1; 16]);
        let share = |number: usize| {
            let first = (number * PARTITIONS_EACH) as u32;
            (first..first + PARTITIONS_EACH as u32).map(|partition| (topic, partition))
        };
        let stored = |number| StoredConsumer {
            id: id_of(number),
            instance_id: None,
            rack: None,
            client_id: "client".into(),
            client_host: "/host".into(),
            rebalance_ms: REBALANCE_MS,
            topics: ["t0".into()].into(),
            regex: None,
            assignor: None,
            epoch: 1,
            previous_epoch: 0,
            assigned: share(number).collect(),
            revoking: Vec::new(),
            assignment_epochs: Vec::new(),
        };
        let members = StoredConsumers {
            epoch: 1,
            members: (0..MEMBERS).map(stored).collect(),
            timestamp_ms: 0,
        };
        let reader = |number| Reader {
            id: id_of(number).into(),
            epoch: 1,
            reads: share(number).collect(),
            has_changed: true,
        };
        Many {
            group: ConsumerGroup::restored(Instant(1), members, &CONFIG),
            now: Instant(1),
            image: image(1, &[MEMBERS * PARTITIONS_EACH]),
            readers: (0..MEMBERS).map(reader).collect(),
        }
    }

    /// The answers to what the group was asked last, once that is stored.
    fn answers(&mut self) -> Vec<BeatAnswer> {
        let mut answers = Vec::new();
        loop {
            let effects = self.group.take_effects();
            if effects.is_empty() {
                return answers;
            }
            for effect in effects {
                match effect {
                    Effect::Answer(_, answer) => answers.push(answer),
                    Effect::Store(_) => self.group.stored(Instant(1), Ok(())),
                    Effect::Classic(other) => panic!("{other:?}"),
                }
            }
        }
    }

    /// A heartbeat of each member, which then does what it is told; returns who was told to read something else.
    fn round(&mut self) -> Vec<Name> {
        self.now = self.now.after_ms(CONFIG.interval_ms);
        let mut told = Vec::new();
        for place in 0..self.readers.len() {
            let reader = &mut self.readers[place];
            let has_changed = std::mem::take(&mut reader.has_changed);
            let beat = Beat {
                member_id: reader.id.clone(),
                instance_id: None,
                epoch: reader.epoch,
                rack: None,
                client_id: "client".into(),
                client_host: "/host".into(),
                rebalance_ms: None,
                topics: None,
                regex: None,
                is_regex_invalid: false,
                viewer: None,
                assignor: None,
                owned: has_changed.then(|| reader.reads.clone()),
            };
            let ticket = Ticket(place as u64);
            self.group
                .beat(self.now, ticket, beat, &CONFIG, &self.image);
            let beaten = self.answers().remove(0).expect("it is a member");
            let reader = &mut self.readers[place];
            reader.epoch = beaten.epoch;
            if let Some(assignment) = beaten.assignment.filter(|all| *all != reader.reads) {
                reader.reads = assignment;
                reader.has_changed = true;
                told.push(reader.id.clone());
            }
        }
        told
    }
}

#[test]
fn of_a_thousand_members_none_is_told_more_than_once_when_one_leaves() {
    let mut many = Many::stable();
    many.round();
    assert_eq!(many.round(), []);
    let gone = many.readers.remove(MEMBERS / 2);
    let departure = Departure {
        member_id: gone.id,
        instance_id: None,
        returns: false,
    };
    many.group.leave(Ticket(0), &departure);
    many.answers();
    // Its partitions go to others at once, and everybody else keeps what it has.
    assert_eq!(many.round().len(), PARTITIONS_EACH);
    assert_eq!(many.round(), []);
    let read: BTreeSet<_> = many.readers.iter().flat_map(|one| &one.reads).collect();
    assert_eq!(read.len(), MEMBERS * PARTITIONS_EACH);
    let epochs = many.readers.iter().map(|reader| reader.epoch);
    assert!(epochs.clone().all(|epoch| epoch == many.group.epoch()));
}
