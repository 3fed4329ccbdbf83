//! Incremental fetch sessions (KIP-227): a client names its partitions once and then only what changes, and a response lists only the
//! partitions that have something new.
//!
//! Sessions belong to the shard that the client's connection is on. A client that comes back on another shard is told that its
//! session is unknown and starts a new one, as after a broker's restart. A request takes its session's slots and returns them with the
//! response, so a session serves one request at a time.
//!
//! A connection without a session keeps the slots of its last fetch, in room that sessions leave.

use super::slots::Slots;
use crate::handlers::connection_key::ConnectionKey;
use crate::limits::{FETCH_SESSIONS_MAX, FETCH_SESSIONS_PARTITIONS_MAX};
use crate::request::context::Peer;
use crate::security::Principal;
use foldhash::fast::RandomState;
use std::collections::HashMap;
use wire::ErrorCode;

/// Fewer partitions are read faster than their slots are kept up to date.
const CACHED_PARTITIONS_MIN: usize = 8;

const EPOCH_FINAL: i32 = -1;
const EPOCH_INITIAL: i32 = 0;

struct FetchSession {
    owner: Option<Principal>,
    epoch: i32,
    by_id: bool,
    /// `None` while a request has them.
    slots: Option<Slots>,
    partitions: usize,
    last_used: u64,
}

/// The sessions of one shard.
pub(crate) struct FetchSessions {
    sessions: HashMap<i32, FetchSession, RandomState>,
    partitions: usize,
    cached: HashMap<ConnectionKey, Slots, RandomState>,
    cached_partitions: usize,
    uses: u64,
    random: u64,
}

/// Which session a request uses, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SessionUse {
    /// The response lists every partition, and nothing is remembered.
    None,
    /// The response lists every partition, and the connection keeps the slots.
    Cached,
    /// The response lists every partition, and the session starts.
    Full(i32),
    /// The response lists only what has changed.
    Incremental(i32),
}

/// The session fields of a request.
pub(super) struct SessionRequest {
    pub(super) id: i32,
    pub(super) epoch: i32,
    /// With an authorizer, a session is unknown to every principal but the one that created it: its responses name its topics.
    pub(super) owner: Option<Principal>,
    pub(super) by_id: bool,
}

impl SessionUse {
    /// The session id in the response.
    pub(super) fn id(self) -> i32 {
        match self {
            SessionUse::None | SessionUse::Cached => 0,
            SessionUse::Full(id) | SessionUse::Incremental(id) => id,
        }
    }
}

impl SessionRequest {
    pub(super) fn is_sessionless(&self) -> bool {
        self.epoch == EPOCH_FINAL
    }

    pub(super) fn is_incremental(&self) -> bool {
        !matches!(self.epoch, EPOCH_FINAL | EPOCH_INITIAL)
    }
}

impl FetchSessions {
    pub(crate) fn new(seed: u64) -> Self {
        FetchSessions {
            sessions: HashMap::default(),
            partitions: 0,
            cached: HashMap::default(),
            cached_partitions: 0,
            uses: 0,
            random: seed | 1,
        }
    }

    /// How many partitions a session has; none if there is no such session.
    pub(crate) fn partitions_of(&self, id: i32) -> usize {
        let session = self.sessions.get(&id);
        session.map_or(0, |session| session.partitions)
    }

    /// Takes the slots of an incremental request's session. Any other request closes the session that it names, and starts with none.
    pub(super) fn take_slots(&mut self, request: &SessionRequest) -> Result<Slots, ErrorCode> {
        let session = self.sessions.get_mut(&request.id);
        let session = session.filter(|session| session.owner == request.owner);
        if !request.is_incremental() {
            if session.is_some() {
                self.remove(request.id);
            }
            return Ok(Slots::default());
        }
        let session = session.ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if session.epoch != request.epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if session.by_id != request.by_id {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        let slots = session.slots.take();
        let slots = slots.ok_or(ErrorCode::InvalidFetchSessionEpoch)?;
        session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        self.uses += 1;
        session.last_used = self.uses;
        Ok(slots)
    }

    /// Creates or resizes the request's session, once its partitions are in `slots`.
    pub(super) fn admit(
        &mut self,
        request: SessionRequest,
        slots: &Slots,
    ) -> Result<SessionUse, ErrorCode> {
        match request.epoch {
            EPOCH_INITIAL if !slots.is_empty() && slots.fits_a_session() => {
                Ok(SessionUse::Full(self.create(request, slots.len())))
            }
            EPOCH_INITIAL | EPOCH_FINAL => Ok(SessionUse::None),
            _ => self.resize(request.id, slots),
        }
    }

    /// The session may have been closed or evicted meanwhile.
    pub(super) fn return_slots(&mut self, used: SessionUse, slots: Slots) {
        if let Some(session) = self.sessions.get_mut(&used.id()) {
            session.slots = Some(slots);
        }
    }

    #[inline]
    pub(super) fn take_cached(&mut self, peer: &Peer) -> Option<Slots> {
        if self.cached.is_empty() {
            return None;
        }
        let slots = self.cached.remove(&ConnectionKey::of(peer))?;
        self.cached_partitions -= slots.len();
        Some(slots)
    }

    pub(super) fn may_cache(&self, slots: &Slots) -> bool {
        slots.len() >= CACHED_PARTITIONS_MIN
            && slots.fits_a_session()
            && self.cached.len() < FETCH_SESSIONS_MAX
            && self.has_room_for(slots.len())
    }

    pub(super) fn cache(&mut self, peer: &Peer, mut slots: Slots) {
        if self.may_cache(&slots) {
            slots.shrink_to_fit();
            self.cached_partitions += slots.len();
            let replaced = self.cached.insert(ConnectionKey::of(peer), slots);
            debug_assert!(replaced.is_none(), "a connection has one fetch at a time");
        }
    }

    pub(crate) fn disconnect(&mut self, peer: &Peer) {
        self.take_cached(peer);
    }

    fn has_room_for(&self, partitions: usize) -> bool {
        self.partitions + self.cached_partitions + partitions <= FETCH_SESSIONS_PARTITIONS_MAX
    }

    fn trim_cache(&mut self) {
        if !self.has_room_for(0) {
            self.cached.clear();
            self.cached_partitions = 0;
        }
    }

    fn create(&mut self, request: SessionRequest, partitions: usize) -> i32 {
        while (self.sessions.len() >= FETCH_SESSIONS_MAX
            || self.partitions + partitions > FETCH_SESSIONS_PARTITIONS_MAX)
            && let Some((oldest, _)) = self.sessions.iter().min_by_key(|(_, it)| it.last_used)
        {
            self.remove(*oldest);
        }
        let id = self.draw_id();
        self.uses += 1;
        self.partitions += partitions;
        let session = FetchSession {
            owner: request.owner,
            epoch: 1,
            by_id: request.by_id,
            slots: None,
            partitions,
            last_used: self.uses,
        };
        self.sessions.insert(id, session);
        self.trim_cache();
        id
    }

    fn resize(&mut self, id: i32, slots: &Slots) -> Result<SessionUse, ErrorCode> {
        let session = self.sessions.get_mut(&id);
        let session = session.ok_or(ErrorCode::FetchSessionIdNotFound)?;
        self.partitions = self.partitions - session.partitions + slots.len();
        session.partitions = slots.len();
        if !slots.fits_a_session() || self.partitions > FETCH_SESSIONS_PARTITIONS_MAX {
            self.remove(id);
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        self.trim_cache();
        Ok(SessionUse::Incremental(id))
    }

    fn remove(&mut self, id: i32) {
        if let Some(session) = self.sessions.remove(&id) {
            self.partitions -= session.partitions;
        }
    }

    /// A random positive id that is not in use.
    fn draw_id(&mut self) -> i32 {
        loop {
            // xorshift64: only has to be hard to hit by chance.
            self.random ^= self.random << 13;
            self.random ^= self.random >> 7;
            self.random ^= self.random << 17;
            let id = (self.random >> 33) as i32 & i32::MAX;
            if id != 0 && !self.sessions.contains_key(&id) {
                return id;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::fetch::slots::{FetchTopicName, Position};
    use crate::limits::FETCH_SESSION_PARTITIONS_MAX;
    use std::ops::Range;

    const NOT_FOUND: Result<SessionUse, ErrorCode> = Err(ErrorCode::FetchSessionIdNotFound);

    fn request(id: i32, epoch: i32) -> SessionRequest {
        SessionRequest {
            id,
            epoch,
            owner: None,
            by_id: false,
        }
    }

    /// Runs a request that names these partitions of one topic.
    fn fetch(
        sessions: &mut FetchSessions,
        request: SessionRequest,
        topic: &str,
        partitions: Range<i32>,
    ) -> Result<SessionUse, ErrorCode> {
        let mut slots = sessions.take_slots(&request)?;
        let topic = slots.add_topic(FetchTopicName::Name(topic.into()));
        partitions.for_each(|partition| _ = slots.add(topic, partition, Position::default()));
        let used = sessions.admit(request, &slots)?;
        sessions.return_slots(used, slots);
        Ok(used)
    }

    fn open(sessions: &mut FetchSessions, partitions: Range<i32>) -> i32 {
        let used = fetch(sessions, request(0, EPOCH_INITIAL), "t", partitions);
        used.unwrap().id()
    }

    #[test]
    fn an_incremental_fetch_keeps_what_it_does_not_name() {
        let sessions = &mut FetchSessions::new(1);
        let id = open(sessions, 0..2);
        let next = fetch(sessions, request(id, 1), "t", 1..3);
        assert_eq!(next, Ok(SessionUse::Incremental(id)));
        assert_eq!(sessions.partitions_of(id), 3);
    }

    #[test]
    fn a_topic_whose_name_cannot_be_is_served_without_a_session() {
        let sessions = &mut FetchSessions::new(1);
        let mut with_name =
            |id, epoch, bytes| fetch(sessions, request(id, epoch), &"x".repeat(bytes), 0..1);
        assert_eq!(with_name(0, 0, 250), Ok(SessionUse::None));
        let id = with_name(0, 0, 249).unwrap().id();
        assert_eq!(with_name(id, 1, 30_000), NOT_FOUND);
        assert_eq!(sessions.partitions, 0);
    }

    #[test]
    fn a_session_does_not_outgrow_its_limit() {
        let sessions = &mut FetchSessions::new(1);
        let most = FETCH_SESSION_PARTITIONS_MAX as i32;
        assert_eq!(open(sessions, 0..most + 1), 0);
        let id = open(sessions, 0..most);
        assert!(fetch(sessions, request(id, 1), "t", 0..most).is_ok());
        let grown = fetch(sessions, request(id, 2), "t", most..most + 1);
        assert_eq!(grown, NOT_FOUND);
        assert_eq!(sessions.partitions, 0);
    }

    #[test]
    fn another_principal_can_neither_use_nor_close_a_session() {
        let sessions = &mut FetchSessions::new(1);
        let mut begin = |user, id, epoch| {
            let request = SessionRequest {
                owner: Some(Principal::user(user)),
                ..request(id, epoch)
            };
            fetch(sessions, request, "t", 0..1)
        };
        let id = begin("alice", 0, EPOCH_INITIAL).unwrap().id();
        for epoch in [1, 2] {
            assert_eq!(begin("bob", id, epoch), NOT_FOUND);
        }
        assert_eq!(begin("bob", id, EPOCH_FINAL), Ok(SessionUse::None));
        assert_ne!(begin("bob", id, EPOCH_INITIAL).unwrap().id(), id);
        assert_eq!(begin("alice", id, 1), Ok(SessionUse::Incremental(id)));
    }

    #[test]
    fn wrong_ids_and_epochs_and_a_second_request_at_a_time_are_refused() {
        let sessions = &mut FetchSessions::new(1);
        assert_eq!(fetch(sessions, request(9, 1), "t", 0..0), NOT_FOUND);
        let id = open(sessions, 0..1);
        let invalid = Err(ErrorCode::InvalidFetchSessionEpoch);
        assert_eq!(fetch(sessions, request(id, 2), "t", 0..0), invalid);
        let _parked = sessions.take_slots(&request(id, 1)).unwrap();
        assert_eq!(fetch(sessions, request(id, 2), "t", 0..0), invalid);
    }

    #[test]
    fn the_oldest_session_makes_room_and_counts_stay_right() {
        let sessions = &mut FetchSessions::new(1);
        let first = open(sessions, 0..1);
        for _ in 0..FETCH_SESSIONS_MAX {
            open(sessions, 0..1);
        }
        assert_eq!(fetch(sessions, request(first, 1), "t", 0..0), NOT_FOUND);
        assert_eq!(sessions.partitions, FETCH_SESSIONS_MAX);
    }
}
