//! The share sessions of one shard. A session belongs to one connection. It ends with epoch -1 or with that connection, and its locks end with it (KAFKA-19015).

use super::caller::Caller;
use super::slots::Slots;
use crate::handlers::groups::{self, NAME_BYTES_MAX};
use crate::io::{Charge, Instant, Io, MemoryBudget};
use crate::messages::roster::Refusal;
use crate::messages::share::{Holder, ReleaseScope};
use crate::request::context::{Peer, RequestContext};
use crate::shard::Shard;
use crate::share::config::ConfigCache;
use crate::task::log_limit::LogLimit;
use config_tables::share_config::ShareConfig;
use prometheus::IntGauge;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use wire::ErrorCode;

pub(crate) const OPENING_EPOCH: i32 = 0;
pub(crate) const CLOSING_EPOCH: i32 = -1;

pub(crate) const MEMBER_ID_BYTES_MAX: usize = 36;
/// Estimates of memory.
const SESSION_BYTES: usize = 2 << 10;
const SLOT_BYTES: usize = 128;

/// A group and a member.
pub(crate) type SessionKey = (Arc<str>, Arc<str>);
type Connection = (u64, SocketAddr);

pub(crate) struct ShareSessions {
    sessions: RefCell<BTreeMap<SessionKey, Rc<Session>>>,
    by_connection: RefCell<BTreeMap<Connection, BTreeSet<SessionKey>>>,
    memory: MemoryBudget,
    last_opened: Cell<Instant>,
    warnings: LogLimit,
}

pub(crate) struct Session {
    pub(crate) caller: Caller,
    connection: Connection,
    next_epoch: Cell<i32>,
    /// `None` while a request has them.
    slots: RefCell<Option<Slots>>,
    config: ConfigCache,
    charge: RefCell<Charge>,
    count: IntGauge,
}

/// A session that one request uses.
pub(crate) struct InUse {
    pub(crate) session: Rc<Session>,
    pub(crate) slots: Slots,
}

/// Validates the ids of a request, and checks the permission on the group.
pub(crate) fn key_of(
    context: &RequestContext<'_>,
    group: Option<&str>,
    member: Option<&str>,
) -> Result<SessionKey, Refusal> {
    let group = group
        .filter(|it| it.len() <= NAME_BYTES_MAX)
        .ok_or(Refusal::invalid("Invalid group id in the request."))?;
    groups::authorize(&context.access, group)?;
    let member = member.filter(|it| (1..=MEMBER_ID_BYTES_MAX).contains(&it.len()));
    Ok((
        group.into(),
        member
            .ok_or(Refusal::invalid("Invalid member id in the request."))?
            .into(),
    ))
}

impl ShareSessions {
    pub(crate) fn new(bytes_max: usize) -> ShareSessions {
        ShareSessions {
            sessions: RefCell::default(),
            by_connection: RefCell::default(),
            memory: MemoryBudget::new(bytes_max),
            last_opened: Cell::default(),
            warnings: LogLimit::default(),
        }
    }

    /// Replaces the member's session, if it has one, and takes over its locks.
    pub(crate) fn open<I: Io>(
        &self,
        shard: &Shard<I>,
        peer: &Peer,
        key: SessionKey,
    ) -> Result<InUse, ErrorCode> {
        let inherited = self.remove(&key).map(|it| it.caller.holder.origin);
        let (config, count) = (
            ConfigCache::default(),
            shard.metrics.families.share.sessions.clone(),
        );
        let has_room = count.get() < config.get(shard, &key.0).sessions_max as i64;
        let charge = self
            .memory
            .try_charge(SESSION_BYTES)
            .filter(|_| has_room)
            .ok_or_else(|| self.refuse(shard))?;
        count.inc();
        self.last_opened
            .set(shard.io.now().max(self.last_opened.get().after_nanos(1)));
        let opened = self.last_opened.get();
        let holder = Holder {
            member: key.1.clone(),
            session: opened,
            origin: inherited.unwrap_or((shard.id, opened)),
        };
        let session = Rc::new(Session {
            caller: Caller {
                group: key.0.clone(),
                holder,
            },
            connection: (peer.number, peer.address),
            next_epoch: Cell::new(1),
            slots: RefCell::new(None),
            config,
            charge: RefCell::new(charge),
            count,
        });
        self.by_connection
            .borrow_mut()
            .entry(session.connection)
            .or_default()
            .insert(key.clone());
        self.sessions.borrow_mut().insert(key, session.clone());
        Ok(InUse {
            session,
            slots: Slots::default(),
        })
    }

    pub(crate) fn resume(
        &self,
        peer: &Peer,
        key: &SessionKey,
        epoch: i32,
    ) -> Result<InUse, ErrorCode> {
        let session = self
            .sessions
            .borrow()
            .get(key)
            .filter(|it| it.connection == (peer.number, peer.address))
            .cloned()
            .ok_or(ErrorCode::ShareSessionNotFound)?;
        let is_expected = epoch == CLOSING_EPOCH || epoch == session.next_epoch.get();
        let slots = session
            .slots
            .borrow_mut()
            .take_if(|_| is_expected)
            .ok_or(ErrorCode::InvalidShareSessionEpoch)?;
        session.next_epoch.set(epoch.checked_add(1).unwrap_or(1));
        Ok(InUse { session, slots })
    }

    /// Charges the session's partitions. If they do not fit, the session is closed.
    pub(crate) async fn admit<I: Io>(
        &self,
        shard: &Shard<I>,
        used: &InUse,
    ) -> Result<(), ErrorCode> {
        if used
            .session
            .charge
            .borrow_mut()
            .resize(SESSION_BYTES + used.slots.capacity() * SLOT_BYTES)
        {
            return Ok(());
        }
        self.end(shard, used, ReleaseScope::Session).await;
        Err(self.refuse(shard))
    }

    /// At the member's request.
    pub(crate) async fn close<I: Io>(&self, shard: &Shard<I>, used: &InUse) {
        self.end(shard, used, ReleaseScope::Member).await;
    }

    async fn end<I: Io>(&self, shard: &Shard<I>, used: &InUse, scope: ReleaseScope) {
        let caller = &used.session.caller;
        let key = (caller.group.clone(), caller.holder.member.clone());
        let current = self.sessions.borrow().get(&key).cloned();
        if current.is_some_and(|it| Rc::ptr_eq(&it, &used.session)) {
            self.remove(&key);
        }
        caller.release(shard, used.slots.keys(), scope).await;
    }

    /// Closes the sessions that the connection has opened.
    pub(crate) fn disconnect<I: Io>(&self, shard: &Rc<Shard<I>>, peer: &Peer) {
        let keys = self
            .by_connection
            .borrow_mut()
            .remove(&(peer.number, peer.address));
        for session in keys.iter().flatten().filter_map(|key| self.remove(key)) {
            let (caller, owner) = (session.caller.clone(), shard.clone());
            let keys = session
                .slots
                .borrow()
                .as_ref()
                .map(Slots::keys)
                .unwrap_or_default();
            shard
                .io
                .spawn(async move { caller.release(&owner, keys, ReleaseScope::Session).await });
        }
    }

    fn remove(&self, key: &SessionKey) -> Option<Rc<Session>> {
        let session = self.sessions.borrow_mut().remove(key)?;
        if let Some(keys) = self.by_connection.borrow_mut().get_mut(&session.connection) {
            keys.remove(key);
        }
        Some(session)
    }

    fn refuse<I: Io>(&self, shard: &Shard<I>) -> ErrorCode {
        shard.metrics.families.share.refusals.inc();
        if let Some(suppressed) = self.warnings.allow(shard.io.now()) {
            tracing::warn!(
                suppressed,
                "refused a share session; raise group.share.max.share.sessions or --memory"
            );
        }
        ErrorCode::ShareSessionLimitReached
    }
}

impl Session {
    pub(crate) fn config<I: Io>(&self, shard: &Shard<I>) -> Rc<ShareConfig> {
        self.config.get(shard, &self.caller.group)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.count.dec();
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        self.session
            .slots
            .replace(Some(std::mem::take(&mut self.slots)));
    }
}
