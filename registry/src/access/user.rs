//! One user's connection to a broker, and the permissions that it was told.

use crate::error::{Code, Outcome};
use anyhow::{Result, anyhow};
use control_api::security::acl::Operation;
use kafka_client::error::Unreachable;
use kafka_client::permissions::{Check, NAMES_MAX, Permissions, Purpose};
use kafka_client::settings::Settings;
use kafka_client::{Client, clock};
use std::collections::HashMap;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::timeout;

/// A changed ACL or a deleted user takes effect after this long.
const PERMISSION_AGE_MAX: Duration = Duration::from_secs(5);
/// A changed password leaves connections open, so it takes effect after this long. While no broker
/// responds, reads also go by permissions of this age.
pub(super) const SESSION_AGE_MAX: Duration = Duration::from_secs(60);
/// A read that has older permissions waits this long for new ones.
const READ_WAIT_MAX: Duration = Duration::from_millis(500);
/// Then an open connection is given up for one to another broker.
const SILENCE_MAX: Duration = Duration::from_secs(2);
const REMEMBERED_TOPICS_MAX: usize = 10_000;

/// The bootstrap addresses, in the order in which all users try them.
#[derive(Clone)]
pub(super) struct Brokers(Arc<Mutex<Vec<String>>>);

pub(super) struct User {
    pub(super) name: String,
    /// One for each mechanism, because the user may have a key for only one.
    logins: Vec<Arc<Settings>>,
    brokers: Brokers,
    known: Mutex<Known>,
    connection: Arc<tokio::sync::Mutex<Option<Connection>>>,
}

#[derive(Default)]
struct Known {
    /// By topic, each with the time at which it was asked for.
    permissions: HashMap<(Check, String), (Instant, Permissions)>,
    /// When the query began that has no response yet.
    waiting_since: Option<Instant>,
}

struct Connection {
    queries: Sender<Query>,
    /// When its thread ends.
    end: Instant,
}

struct Query {
    topics: Vec<String>,
    check: Check,
    reply: oneshot::Sender<Result<Vec<Permissions>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Brokers {
    pub(super) fn new(addresses: Vec<String>) -> Brokers {
        Brokers(Arc::new(Mutex::new(addresses)))
    }

    fn note(&self, address: &str, has_responded: bool) {
        lock(&self.0).sort_by_key(|it| (it == address) != has_responded);
    }
}

impl User {
    pub(super) fn new(name: &str, logins: Vec<Arc<Settings>>, brokers: Brokers) -> User {
        User {
            name: name.to_owned(),
            logins,
            brokers,
            known: Mutex::default(),
            connection: Arc::default(),
        }
    }

    pub(super) async fn permissions(
        self: &Arc<Self>,
        topics: &[&str],
        check: Check,
    ) -> Outcome<Vec<Permissions>> {
        let mut all = Vec::with_capacity(topics.len());
        // A large listing must not displace what lookups need.
        let remembers = topics.len() <= REMEMBERED_TOPICS_MAX / 2;
        for topics in topics.chunks(NAMES_MAX) {
            let topics = Vec::from_iter(topics.iter().map(|it| (*it).to_owned()));
            all.extend(self.look_up(topics, check, remembers).await?);
        }
        Ok(all)
    }

    async fn look_up(
        self: &Arc<Self>,
        topics: Vec<String>,
        check: Check,
        remembers: bool,
    ) -> Outcome<Vec<Permissions>> {
        if let Some(found) = self.remembered(&topics, check, PERMISSION_AGE_MAX) {
            return Ok(found);
        }
        let describe = Purpose::Require(Operation::Describe.code());
        let is_read = [Purpose::Filter, Purpose::List, describe].contains(&check.purpose);
        let older = self.remembered(&topics, check, SESSION_AGE_MAX);
        let refreshing = async {
            let connection = self.connection.clone().lock_owned().await;
            // As a task, the one query of this user goes on if nobody waits for it any more.
            let task = tokio::spawn(self.clone().refresh(connection, topics, check, remembers));
            task.await.map_err(|error| Code::Internal.error(error))?
        };
        let Some(older) = older.filter(|_| is_read) else {
            return refreshing.await;
        };
        let waiting_since = lock(&self.known).waiting_since;
        let waited = waiting_since.map_or(Duration::ZERO, |it| clock::now() - it);
        let Some(wait) = READ_WAIT_MAX.checked_sub(waited) else {
            return Ok(older);
        };
        match timeout(wait, refreshing).await {
            Ok(Ok(found)) => Ok(found),
            Ok(Err(error)) if error.code == Code::Unauthenticated => Err(error),
            _ => Ok(older),
        }
    }

    fn remembered(
        &self,
        topics: &[String],
        check: Check,
        age: Duration,
    ) -> Option<Vec<Permissions>> {
        let now = clock::now();
        let known = lock(&self.known);
        let found = topics.iter().map(|topic| {
            let (asked_at, permissions) = known.permissions.get(&(check, topic.clone()))?;
            (now < *asked_at + age).then_some(*permissions)
        });
        found.collect()
    }

    async fn refresh(
        self: Arc<Self>,
        mut connection: OwnedMutexGuard<Option<Connection>>,
        topics: Vec<String>,
        check: Check,
        remembers: bool,
    ) -> Outcome<Vec<Permissions>> {
        if let Some(found) = self.remembered(&topics, check, PERMISSION_AGE_MAX) {
            return Ok(found);
        }
        let now = clock::now();
        lock(&self.known).waiting_since = Some(now);
        let asked = self.ask(&mut connection, &topics, check).await;
        let mut known = lock(&self.known);
        known.waiting_since = None;
        let is_refused = (asked.as_ref()).is_err_and(|it| it.code == Code::Unauthenticated);
        if is_refused || known.permissions.len() > REMEMBERED_TOPICS_MAX {
            known.permissions.clear();
        }
        let found = asked?;
        if remembers {
            let keys = topics.into_iter().map(|it| (check, it));
            (known.permissions).extend(keys.zip(found.iter().map(|it| (now, *it))));
        }
        Ok(found)
    }

    async fn ask(
        &self,
        open: &mut Option<Connection>,
        topics: &[String],
        check: Check,
    ) -> Outcome<Vec<Permissions>> {
        if let Some(connection) = open.take().filter(|it| clock::now() < it.end)
            && let Ok(found) = connection.query(topics, check).await
        {
            *open = Some(connection);
            return Ok(found);
        }
        let mut refusal = Code::Unauthenticated.error("The user name or the password is wrong.");
        for login in &self.logins {
            let connection = Connection::start(login.clone(), self.brokers.clone());
            let connection = connection.map_err(|error| Code::Busy.error(error))?;
            match connection.query(topics, check).await {
                Ok(found) => {
                    *open = Some(connection);
                    return Ok(found);
                }
                Err(error) if error.is::<Unreachable>() => {
                    refusal = Code::Store.error(format!("Cannot check the login: {error:#}"));
                }
                Err(error) => tracing::debug!(%error, "a login has failed"),
            }
        }
        Err(refusal)
    }
}

impl Connection {
    fn start(login: Arc<Settings>, brokers: Brokers) -> std::io::Result<Connection> {
        let (sender, queries) = channel::<Query>();
        let end = clock::now() + SESSION_AGE_MAX;
        let serve = async move || {
            let mut client = Client::unconnected(lock(&brokers.0).clone(), login);
            // The first query has the client's own timeouts, because no other attempt follows it.
            let mut is_first = true;
            while let Ok(query) = queries.recv_timeout(end.saturating_duration_since(clock::now()))
            {
                let attempt = async {
                    let broker = client.any_broker().await?;
                    let asking = client.own_permissions(&broker, &query.topics, query.check);
                    let found = if is_first {
                        asking.await
                    } else {
                        let asked = monoio::time::timeout(SILENCE_MAX, asking).await;
                        asked.unwrap_or_else(|_| Err(anyhow!("the broker is silent")))
                    };
                    brokers.note(&broker, found.is_ok());
                    found
                };
                let found = attempt.await;
                // Its task may have ended with the runtime.
                let _ = query.reply.send(found);
                is_first = false;
            }
            Ok(())
        };
        let thread = std::thread::Builder::new().name("registry-login".to_owned());
        thread.spawn(move || kafka_client::block_on(serve()))?;
        Ok(Connection {
            queries: sender,
            end,
        })
    }

    async fn query(&self, topics: &[String], check: Check) -> Result<Vec<Permissions>> {
        let (reply, replied) = oneshot::channel();
        let query = Query {
            topics: topics.to_vec(),
            check,
            reply,
        };
        // If the thread has ended, the reply is dropped.
        let _ = self.queries.send(query);
        replied.await?
    }
}
