//! Which brokers are alive, as far as the leader of `meta` can tell, and what it makes of their heartbeats.
//!
//! Pure: moments come in, as the time since any one that is always the same. And soft: only that a session ended is proposed to
//! the log. A new leader knows nothing of the heartbeats that the last one got, so it grants every broker a fresh session. A
//! leader that was itself held up has heard from nobody meanwhile, and that time does not count against the brokers.

use crate::command::{MetaCommand, RegisteredBroker};
use control_api::ids::{BrokerEpoch, BrokerId, Incarnation};
use control_api::image::MetadataImage;
use control_api::latency::LATENCY_MAX;
use control_api::message::{BROKER_HEARTBEAT, BrokerHeartbeat, BrokerRegistration, ControlError};
use std::collections::BTreeMap;
use std::time::Duration;

/// Looks for silent brokers that lie further apart than this mean that the leader was held up.
const LOOKS_APART_MAX: Duration = Duration::from_millis(250);
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// While all brokers are silent, none is fenced for this many session timeouts.
const SILENT_CLUSTER_SESSIONS_MAX: u32 = 30;
/// Heartbeats are relayed for a moment after each controller failure, which is not reported.
const RELAYED_TIME_MIN: Duration = Duration::from_secs(3);
/// A session is longer by this many of the broker's round trips, which covers a heartbeat whose
/// packet is lost twice.
const SESSION_ROUND_TRIPS: u32 = 4;
/// A process that runs sends heartbeats much more often than this, however long its session is.
const RUNNING_SILENCE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct Sessions {
    limit: Duration,
    /// When silent brokers were last looked for.
    looked: Option<Duration>,
    /// The term in which the sessions below were granted.
    term: u64,
    sessions: BTreeMap<BrokerId, BrokerSession>,
    /// No broker is fenced for its silence before this.
    grace_end: Duration,
    /// When a process last tried to register.
    last_registration: Option<Duration>,
    /// Since when another controller relays each broker's heartbeats.
    relayed_since: BTreeMap<BrokerId, Duration>,
    /// What each broker last reported.
    round_trips: BTreeMap<BrokerId, Duration>,
}

#[derive(Clone, Copy)]
struct BrokerSession {
    epoch: BrokerEpoch,
    incarnation: Incarnation,
    last: Duration,
    /// What its last heartbeat reported.
    metadata_index: u64,
    refuses_acls: bool,
    /// Nobody listens where it did, which is known sooner than that it is silent.
    is_deaf: bool,
}

impl Sessions {
    pub fn new(limit: Duration) -> Self {
        Sessions {
            limit,
            looked: None,
            term: 0,
            sessions: BTreeMap::new(),
            grace_end: Duration::ZERO,
            last_registration: None,
            relayed_since: BTreeMap::new(),
            round_trips: BTreeMap::new(),
        }
    }

    /// This node leads `term`. When that is news, all brokers get a fresh session.
    pub fn lead(&mut self, term: u64, image: &MetadataImage, now: Duration) {
        if self.term == term {
            return;
        }
        self.term = term;
        self.sessions.clear();
        self.relayed_since.clear();
        for broker in image.brokers.values().filter(|broker| !broker.fenced) {
            self.renew(broker.id, broker.epoch, broker.incarnation, now);
        }
    }

    /// Takes a registration, unless another process holds the id. What is to be proposed.
    pub fn register(
        &self,
        new: &BrokerRegistration,
        now: Duration,
    ) -> Result<MetaCommand, ControlError> {
        match self.held_by_other(new.id, new.incarnation, now) {
            true => Err(ControlError::DuplicateBroker),
            false => Ok(MetaCommand::RegisterBroker(new.clone())),
        }
    }

    /// The error for a process whose id is taken. A broker exits if it gets `DuplicateBroker` for
    /// long, so it gets another error while it only has to wait for a session to expire.
    pub(crate) fn refusal_of_successor(&self, id: BrokerId, now: Duration) -> ControlError {
        let session = self.sessions.get(&id);
        if session.is_some_and(|it| now < it.last + RUNNING_SILENCE_MAX) {
            return ControlError::DuplicateBroker;
        }
        ControlError::InvalidRequest(format!(
            "an earlier process of broker {id} is silent, and keeps the id until its session of {} ms expires",
            self.limit.as_millis()
        ))
    }

    /// Takes a heartbeat, if it is that of the process that is registered. What it asks to be proposed: that the broker is
    /// unfenced, that it shuts down, that it is gone.
    pub fn beat(
        &mut self,
        beat: &BrokerHeartbeat,
        image: &MetadataImage,
        now: Duration,
    ) -> Result<Option<MetaCommand>, ControlError> {
        let record = image.brokers.get(&beat.id);
        let record = record.ok_or(ControlError::UnknownBroker)?;
        if record.epoch != beat.epoch {
            return Err(ControlError::StaleBrokerEpoch);
        }
        self.renew(beat.id, beat.epoch, record.incarnation, now);
        if beat.round_trip_micros > 0 {
            let round_trip = Duration::from_micros(beat.round_trip_micros.into());
            (self.round_trips).insert(beat.id, round_trip.min(LATENCY_MAX));
        }
        if let Some(session) = self.sessions.get_mut(&beat.id) {
            session.metadata_index = beat.metadata_index;
            session.refuses_acls = beat.refuses_acls;
        }
        let broker = RegisteredBroker {
            id: beat.id,
            epoch: beat.epoch,
        };
        let wanted = if beat.goodbye {
            (!record.fenced).then_some(MetaCommand::FenceBroker(broker))
        } else if beat.wants_shutdown && !record.shutting_down {
            Some(MetaCommand::ShutDownBroker(broker))
        } else if record.fenced && !record.shutting_down && beat.metadata_index >= beat.epoch.0 {
            Some(MetaCommand::UnfenceBroker(broker))
        } else {
            None
        };
        Ok(wanted)
    }

    /// Has a broker forgotten that is gone: it is fenced, and no process under its id was heard of late. What is to be proposed.
    pub fn unregister(
        &self,
        id: BrokerId,
        image: &MetadataImage,
        now: Duration,
    ) -> Result<MetaCommand, ControlError> {
        if image.restore.absent_brokers.contains(&id) {
            let epoch = BrokerEpoch::default();
            return Ok(MetaCommand::UnregisterBroker(RegisteredBroker {
                id,
                epoch,
            }));
        }
        let record = image.brokers.get(&id);
        let record = record.ok_or(ControlError::UnknownBroker)?;
        let session = self.sessions.get(&id);
        let lives = session.is_some_and(|one| now.saturating_sub(one.last) < self.limit);
        if lives || !record.fenced {
            return Err(ControlError::InvalidRequest(format!(
                "broker {id} is still live: stop it first"
            )));
        }
        let epoch = record.epoch;
        Ok(MetaCommand::UnregisterBroker(RegisteredBroker {
            id,
            epoch,
        }))
    }

    pub fn renew(
        &mut self,
        id: BrokerId,
        epoch: BrokerEpoch,
        incarnation: Incarnation,
        now: Duration,
    ) {
        let session = BrokerSession {
            epoch,
            incarnation,
            last: now,
            metadata_index: 0,
            refuses_acls: false,
            is_deaf: false,
        };
        self.sessions.insert(id, session);
    }

    /// A broker's process has ended, as far as one can tell from outside: others lead from now on. Its id is held for as long as it would be
    /// otherwise, and if it is heard again, it lives.
    pub fn presume_dead(&mut self, broker: RegisteredBroker) {
        let session = self.sessions.get_mut(&broker.id);
        if let Some(session) = session.filter(|session| session.epoch == broker.epoch) {
            session.is_deaf = true;
        }
    }

    /// When a process was heard last that is the broker still.
    pub fn last_heard(&self, broker: RegisteredBroker) -> Option<Duration> {
        let session = self.sessions.get(&broker.id);
        let session = session.filter(|session| session.epoch == broker.epoch);
        session.map(|session| session.last)
    }

    /// The metadata that a process is known to act on. 0 if it has not said so in this term.
    pub(crate) fn metadata_index(&self, broker: RegisteredBroker) -> u64 {
        let session = self.sessions.get(&broker.id);
        let session = session.filter(|session| session.epoch == broker.epoch);
        session.map_or(0, |session| session.metadata_index)
    }

    pub(crate) fn refuses_acls(&self, id: BrokerId) -> bool {
        self.sessions.get(&id).is_some_and(|it| it.refuses_acls)
    }

    /// Whether the broker has sent a heartbeat within half a session. A session that a new leader has granted does not count.
    pub(crate) fn is_beating(&self, id: BrokerId, now: Duration) -> bool {
        let session = self.sessions.get(&id);
        session.is_some_and(|it| it.metadata_index > 0 && now < it.last + self.limit / 2)
    }

    pub fn end(&mut self, id: BrokerId) {
        self.sessions.remove(&id);
        self.round_trips.remove(&id);
    }

    /// Of the brokers that are heard from.
    pub(crate) fn round_trips(&self, now: Duration) -> Vec<(BrokerId, Duration)> {
        let is_live = |id: BrokerId| {
            let session = self.sessions.get(&id);
            session.is_some_and(|session| now < self.expiry(id, session))
        };
        let reported = self.round_trips.iter().map(|(id, time)| (*id, *time));
        reported.filter(|(id, _)| is_live(*id)).collect()
    }

    /// A broker that has not reported its round trip is assumed to be as far as the farthest.
    fn expiry(&self, id: BrokerId, session: &BrokerSession) -> Duration {
        let reported = self.round_trips.get(&id);
        let round_trip = reported.or_else(|| self.round_trips.values().max());
        session.last + self.limit + round_trip.copied().unwrap_or_default() * SESSION_ROUND_TRIPS
    }

    /// Whether another process than this one holds a live session under the id.
    pub fn held_by_other(&self, id: BrokerId, incarnation: Incarnation, now: Duration) -> bool {
        self.sessions.get(&id).is_some_and(|session| {
            session.incarnation != incarnation && now.saturating_sub(session.last) < self.limit
        })
    }

    /// Brokers that the image takes for alive and that are presumed dead, or have been silent for too long.
    /// To be called often.
    pub fn dead(&mut self, image: &MetadataImage, now: Duration) -> Vec<RegisteredBroker> {
        let looked = self.looked.replace(now).unwrap_or(now);
        let held_up = now.saturating_sub(looked);
        if held_up > LOOKS_APART_MAX {
            for session in self.sessions.values_mut() {
                session.last = now.min(session.last + held_up);
            }
        }
        if self.cluster_silence(image, now).is_some() {
            // Once one broker is heard again, the others get the time to follow.
            self.grace_end = now + self.limit;
        }
        let is_deferred = now < self.grace_end || self.awaits_other_expiries(image, now);
        let dead = image.live_brokers().filter(|broker| {
            let session = self.sessions.get(&broker.id);
            let current = session.filter(|session| session.epoch == broker.epoch);
            current.is_none_or(|session| {
                session.is_deaf || !is_deferred && now >= self.expiry(broker.id, session)
            })
        });
        dead.map(|broker| RegisteredBroker {
            id: broker.id,
            epoch: broker.epoch,
        })
        .collect()
    }

    /// Brokers that fail together sent their last heartbeats at different times. The first waits
    /// for the others, so that they are fenced together and all remain holders.
    fn awaits_other_expiries(&self, image: &MetadataImage, now: Duration) -> bool {
        let expiry = |id| Some(self.expiry(id, self.sessions.get(&id)?));
        let expiries = Vec::from_iter(image.live_brokers().filter_map(|it| expiry(it.id)));
        let spread = (2 * BROKER_HEARTBEAT).min(self.limit / 3);
        let latest = expiries.iter().min().map_or(now, |first| *first + spread);
        expiries
            .iter()
            .any(|expiry| now < *expiry && *expiry <= latest)
    }

    /// For how long all of several brokers have been silent, if fencing is suspended for that.
    /// The fault is then probably on the controllers' side, and nobody could take over.
    pub(crate) fn cluster_silence(&self, image: &MetadataImage, now: Duration) -> Option<Duration> {
        image.live_brokers().nth(1)?;
        let last = self.sessions.values().map(|it| it.last).max()?;
        let silence = now.saturating_sub(last);
        let nearest = self.round_trips.values().min().copied().unwrap_or_default();
        let silence_min = self.limit * 3 / 4 + nearest * SESSION_ROUND_TRIPS;
        let suspended = silence_min..self.limit * SILENT_CLUSTER_SESSIONS_MAX;
        let has_successor = self.last_registration > Some(last);
        (suspended.contains(&silence) && !has_successor).then_some(silence)
    }

    /// A new process can register only once its predecessor is fenced.
    pub(crate) fn note_registration(&mut self, now: Duration) {
        self.last_registration = Some(now);
    }

    pub(crate) fn note_route(&mut self, id: BrokerId, is_relayed: bool, now: Duration) {
        if is_relayed && self.sessions.contains_key(&id) {
            self.relayed_since.entry(id).or_insert(now);
        } else {
            self.relayed_since.remove(&id);
        }
    }

    /// The brokers that have long reached this controller only through another one.
    pub(crate) fn relayed(&self, now: Duration) -> Vec<BrokerId> {
        let lasting = self.relayed_since.iter().filter(|(id, since)| {
            let last = self.sessions.get(id).map(|it| it.last);
            last.is_some_and(|last| last >= **since + RELAYED_TIME_MIN && now < last + self.limit)
        });
        lasting.map(|(id, _)| *id).collect()
    }

    /// When to call [`Self::dead`] next: as the first session expires, and often enough to detect a pause of this process.
    pub fn next_check(&self, now: Duration) -> Duration {
        let expiries = self.sessions.iter().map(|(id, one)| self.expiry(*id, one));
        let ahead = expiries.filter(|expiry| *expiry > now);
        ahead.fold(now + CHECK_INTERVAL_MAX, Duration::min)
    }

    /// When [`Sessions::dead`] last ran.
    pub(crate) fn last_check(&self) -> Option<Duration> {
        self.looked
    }

    /// How long ago each broker was heard from, or granted its session.
    pub fn silences_ms(&self, now: Duration) -> Vec<(BrokerId, u64)> {
        let sessions = self.sessions.iter();
        let silences = sessions.map(|(id, session)| (*id, now.saturating_sub(session.last)));
        silences
            .map(|(id, silence)| (id, u64::try_from(silence.as_millis()).unwrap_or(u64::MAX)))
            .collect()
    }

    pub fn live_count(&self, now: Duration) -> usize {
        let sessions = self.sessions.values();
        sessions
            .filter(|session| now.saturating_sub(session.last) < self.limit)
            .count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::image::BrokerRecord;
    use control_api::level::Levels;

    const LIMIT: Duration = Duration::from_secs(1);
    const ID: BrokerId = BrokerId(4);
    const EPOCH: BrokerEpoch = BrokerEpoch(9);
    const PROCESS: Incarnation = Incarnation([1; 16]);

    fn image() -> MetadataImage {
        let record = BrokerRecord {
            id: ID,
            epoch: EPOCH,
            incarnation: PROCESS,
            host: "localhost".into(),
            port: 9092,
            rack: None,
            version: String::new(),
            fenced: false,
            shutting_down: false,
            levels: Levels::supported(),
        };
        MetadataImage {
            brokers: BTreeMap::from([(ID, record)]),
            ..MetadataImage::default()
        }
    }

    #[test]
    fn a_successor_is_called_a_duplicate_only_while_its_predecessor_is_heard() {
        let mut sessions = Sessions::new(18 * LIMIT);
        sessions.lead(1, &image(), Duration::ZERO);
        let is_duplicate = |sessions: &Sessions, now| {
            assert!(sessions.held_by_other(ID, Incarnation([2; 16]), now));
            sessions.refusal_of_successor(ID, now) == ControlError::DuplicateBroker
        };
        assert!(!is_duplicate(&sessions, 5 * LIMIT));
        sessions.renew(ID, EPOCH, PROCESS, 10 * LIMIT);
        assert!(is_duplicate(&sessions, 11 * LIMIT));
        assert!(!is_duplicate(&sessions, 17 * LIMIT));
    }

    #[test]
    fn a_broker_is_forgotten_only_when_it_is_gone() {
        let gone = |image: &MetadataImage| {
            let mut image = image.clone();
            image.brokers.get_mut(&ID).unwrap().fenced = true;
            image
        };
        let refused = |result| matches!(result, Err(ControlError::InvalidRequest(_)));
        let (live, fenced) = (image(), gone(&image()));
        let mut sessions = Sessions::new(LIMIT);
        let unknown = sessions.unregister(BrokerId(7), &live, LIMIT);
        assert_eq!(unknown, Err(ControlError::UnknownBroker));
        assert!(refused(sessions.unregister(ID, &live, LIMIT)));
        // One that has just registered is fenced, and there.
        sessions.renew(ID, EPOCH, PROCESS, LIMIT);
        assert!(refused(sessions.unregister(ID, &fenced, LIMIT * 3 / 2)));
        let broker = RegisteredBroker {
            id: ID,
            epoch: EPOCH,
        };
        let command = Ok(MetaCommand::UnregisterBroker(broker));
        assert_eq!(sessions.unregister(ID, &fenced, LIMIT * 2), command);
    }

    /// Looks for dead brokers as often as the leader does; answers with the last look's.
    fn look(sessions: &mut Sessions, from: Duration, to: Duration) -> Vec<RegisteredBroker> {
        let mut now = from;
        while now < to {
            sessions.dead(&image(), now);
            now += LOOKS_APART_MAX / 5;
        }
        sessions.dead(&image(), to)
    }

    #[test]
    fn a_distant_broker_has_four_round_trips_more_also_under_the_next_leader() {
        let round_trip = Duration::from_millis(150);
        let heartbeat = BrokerHeartbeat {
            id: ID,
            epoch: EPOCH,
            metadata_index: 0,
            wants_shutdown: false,
            goodbye: false,
            clock_ms: None,
            refuses_acls: false,
            round_trip_micros: 150_000,
        };
        let mut sessions = Sessions::new(LIMIT);
        sessions.beat(&heartbeat, &image(), Duration::ZERO).unwrap();
        sessions.lead(2, &image(), Duration::ZERO);
        let expiry = LIMIT + 4 * round_trip;
        let before = expiry - Duration::from_millis(1);
        assert!(look(&mut sessions, Duration::ZERO, before).is_empty());
        assert_eq!(sessions.round_trips(before), [(ID, round_trip)]);
        assert_eq!(look(&mut sessions, before, expiry).len(), 1);
        assert_eq!(sessions.round_trips(expiry), []);
    }

    #[test]
    fn a_silent_broker_is_dead_after_the_limit_and_not_before() {
        let start = Duration::ZERO;
        let mut sessions = Sessions::new(LIMIT);
        sessions.lead(1, &image(), start);
        assert!(look(&mut sessions, start, start + LIMIT / 2).is_empty());
        sessions.renew(ID, EPOCH, PROCESS, start + LIMIT / 2);
        assert!(look(&mut sessions, start + LIMIT / 2, start + LIMIT).is_empty());
        let dead = look(&mut sessions, start + LIMIT, start + LIMIT * 2);
        assert_eq!(
            dead,
            [RegisteredBroker {
                id: ID,
                epoch: EPOCH
            }]
        );
    }

    #[test]
    fn brokers_that_fall_silent_together_are_found_together() {
        let mut image = image();
        let mut sessions = Sessions::new(LIMIT);
        for (id, heard_ms) in [(4, 0), (5, 140), (6, 900)] {
            let id = BrokerId(id);
            let record = BrokerRecord {
                id,
                ..image.brokers[&ID].clone()
            };
            image.brokers.insert(id, record);
            sessions.renew(id, EPOCH, PROCESS, Duration::from_millis(heard_ms));
        }
        assert_eq!(sessions.dead(&image, LIMIT), []);
        assert_eq!(
            sessions
                .dead(&image, LIMIT + Duration::from_millis(140))
                .len(),
            2
        );
    }

    #[test]
    fn scheduled_checks_find_a_silent_broker_exactly_at_its_expiry() {
        let heard = Duration::from_millis(37);
        let mut sessions = Sessions::new(LIMIT);
        let mut now = Duration::from_millis(50);
        sessions.renew(ID, EPOCH, PROCESS, heard);
        while sessions.dead(&image(), now).is_empty() {
            now = sessions.next_check(now);
        }
        assert_eq!(now, heard + LIMIT);
        assert_eq!(sessions.next_check(now), now + CHECK_INTERVAL_MAX);
    }

    #[test]
    fn whoever_is_presumed_dead_is_so_at_once_and_holds_its_id() {
        let start = Duration::ZERO;
        let broker = RegisteredBroker {
            id: ID,
            epoch: EPOCH,
        };
        let mut sessions = Sessions::new(LIMIT);
        sessions.lead(1, &image(), start);
        let earlier = RegisteredBroker {
            epoch: BrokerEpoch(EPOCH.0 - 1),
            ..broker
        };
        sessions.presume_dead(earlier);
        assert!(sessions.dead(&image(), start).is_empty());
        sessions.presume_dead(broker);
        assert_eq!(sessions.dead(&image(), start), [broker]);
        assert!(sessions.held_by_other(ID, Incarnation([2; 16]), start));
        // It was not.
        sessions.renew(ID, EPOCH, PROCESS, start);
        assert!(sessions.dead(&image(), start).is_empty());
    }

    #[test]
    fn a_new_leader_grants_fresh_sessions_once() {
        let start = Duration::ZERO;
        let mut sessions = Sessions::new(LIMIT);
        sessions.lead(1, &image(), start);
        assert_eq!(look(&mut sessions, start, start + LIMIT * 3).len(), 1);
        sessions.lead(2, &image(), start + LIMIT * 3);
        assert!(sessions.dead(&image(), start + LIMIT * 3).is_empty());
        sessions.lead(2, &image(), start + LIMIT * 5);
        assert_eq!(
            look(&mut sessions, start + LIMIT * 3, start + LIMIT * 5).len(),
            1
        );
    }

    #[test]
    fn a_leader_that_was_held_up_does_not_blame_the_brokers() {
        let start = Duration::ZERO;
        let mut sessions = Sessions::new(LIMIT);
        sessions.lead(1, &image(), start);
        assert!(look(&mut sessions, start, start + LIMIT / 2).is_empty());
        let awake = start + LIMIT * 9;
        assert!(sessions.dead(&image(), awake).is_empty());
        assert_eq!(look(&mut sessions, awake, awake + LIMIT).len(), 1);
    }

    #[test]
    fn an_id_is_held_until_its_session_ends() {
        let start = Duration::ZERO;
        let mut sessions = Sessions::new(LIMIT);
        sessions.renew(ID, EPOCH, PROCESS, start);
        let other = Incarnation([2; 16]);
        assert!(sessions.held_by_other(ID, other, start));
        assert!(!sessions.held_by_other(ID, PROCESS, start));
        assert!(!sessions.held_by_other(ID, other, start + LIMIT));
        sessions.end(ID);
        assert!(!sessions.held_by_other(ID, other, start));
    }
}
