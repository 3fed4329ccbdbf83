//! Has the brokers check a user's password and ACLs, on a connection with that user's login.

use crate::error::{ApiError, Code, Outcome, require};
use crate::store::Cluster;
use anyhow::Result;
use axum::http::HeaderValue;
use base64::prelude::{BASE64_STANDARD, Engine};
use control_api::security::acl::Operation;
use kafka_client::error::Unreachable;
use kafka_client::permissions::{CLUSTER, NAMES_MAX, Permissions};
use kafka_client::{Client, clock};
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

/// A changed ACL or a deleted user takes effect after this long.
const PERMISSION_AGE_MAX: Duration = Duration::from_secs(5);
/// A changed password leaves connections open, so it takes effect after this long.
const SESSION_AGE_MAX: Duration = Duration::from_secs(60);
/// Each has a thread and a connection.
const USERS_MAX: usize = 1_000;
/// With passwords that are not known to be right. Known ones never wait behind these.
const NEW_LOGINS_MAX: usize = 16;
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(10);
const REMEMBERED_TOPICS_MAX: usize = 10_000;

/// By a hash of the name and the password, each with the time of its last use.
type Users = HashMap<[u8; 32], (Instant, Arc<User>)>;

pub(crate) struct Authenticator {
    cluster: Cluster,
    users: Mutex<Users>,
    /// By name. A user has one new login at a time, so nobody else waits for that user's queue.
    queues: Mutex<HashMap<String, Weak<Queue>>>,
    new_logins: Semaphore,
}

/// By a hash of the name and the password: when the last refused attempt began, and its error.
/// That stands for the requests that were waiting by then.
type Queue = tokio::sync::Mutex<HashMap<[u8; 32], (Instant, ApiError)>>;

/// Without a user, everything is allowed.
pub(crate) struct Caller(Option<Arc<User>>);

struct User {
    name: String,
    /// One for each mechanism, because the user may have a key for only one.
    logins: Vec<Cluster>,
    session: tokio::sync::Mutex<Session>,
}

#[derive(Default)]
struct Session {
    /// With the time at which its thread ends.
    connection: Option<(Instant, Sender<Query>)>,
    /// By topic, each with the time until which it holds.
    permissions: HashMap<String, (Instant, Permissions)>,
}

struct Query {
    topics: Vec<String>,
    reply: oneshot::Sender<Result<Vec<Permissions>>>,
}

/// A subject has the permissions of the topic of its name.
fn topic_of(subject: &str) -> &str {
    let topic = subject
        .strip_suffix("-key")
        .or(subject.strip_suffix("-value"));
    topic.filter(|it| *it != CLUSTER).unwrap_or(subject)
}

impl Authenticator {
    pub(crate) fn new(cluster: Cluster) -> Authenticator {
        Authenticator {
            cluster,
            users: Mutex::default(),
            queues: Mutex::default(),
            new_logins: Semaphore::new(NEW_LOGINS_MAX),
        }
    }

    pub(crate) async fn authenticate(&self, header: Option<&HeaderValue>) -> Outcome<Caller> {
        if !self.cluster.settings.has_login() {
            return Ok(Caller(None));
        }
        let missing = || {
            Code::Unauthenticated
                .error("Log in with a user of the cluster, by HTTP basic authentication.")
        };
        let credentials = header.and_then(basic_credentials).ok_or_else(missing)?;
        let (name, password) = credentials.split_once(':').ok_or_else(missing)?;
        let key = Sha256::digest(&credentials).into();
        let users = || self.users.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock::now();
        let known = users().get_mut(&key).map(|(used_at, user)| {
            *used_at = now;
            user.clone()
        });
        if let Some(user) = known {
            let checked = user.permissions(&[CLUSTER]).await;
            if checked
                .as_ref()
                .is_err_and(|it| it.code == Code::Unauthenticated)
            {
                users().remove(&key);
            }
            return checked.map(|_| Caller(Some(user)));
        }
        let busy = |_| Code::Busy.error("Too many logins are waiting.");
        let queue = self.queue_of(name);
        let mut refusals = timeout(LOGIN_WAIT_MAX, queue.lock()).await.map_err(busy)?;
        if let Some((_, user)) = users().get(&key) {
            return Ok(Caller(Some(user.clone())));
        }
        refusals.retain(|_, (began, _)| *began >= now);
        if let Some((_, refusal)) = refusals.get(&key) {
            return Err(refusal.clone());
        }
        let _permit = (timeout(LOGIN_WAIT_MAX, self.new_logins.acquire()).await).map_err(busy)?;
        let began = clock::now();
        let logins = self
            .cluster
            .settings
            .as_user(name, password)
            .map(|settings| Cluster {
                bootstrap: self.cluster.bootstrap.clone(),
                settings: Arc::new(settings),
                login_file: None,
            });
        let user = Arc::new(User {
            name: name.to_owned(),
            logins: logins.collect(),
            session: tokio::sync::Mutex::default(),
        });
        if let Err(refusal) = user.permissions(&[CLUSTER]).await {
            refusals.insert(key, (began, refusal.clone()));
            return Err(refusal);
        }
        let mut users = users();
        users.retain(|_, (used_at, _)| now < *used_at + 2 * SESSION_AGE_MAX);
        require!(
            users.len() < USERS_MAX,
            Busy,
            "Too many users are logged in."
        );
        users.insert(key, (now, user.clone()));
        Ok(Caller(Some(user)))
    }

    fn queue_of(&self, name: &str) -> Arc<Queue> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        queues.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let queue = Arc::<Queue>::default();
            queues.retain(|_, it| it.strong_count() > 0);
            queues.insert(name.to_owned(), Arc::downgrade(&queue));
            queue
        })
    }
}

fn basic_credentials(header: &HeaderValue) -> Option<String> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let text = String::from_utf8(decoded).ok()?;
    // PLAIN separates its fields with NUL.
    (scheme.eq_ignore_ascii_case("basic") && !text.contains('\0')).then_some(text)
}

impl Caller {
    pub(crate) fn name(&self) -> &str {
        self.0.as_ref().map_or("ANONYMOUS", |it| &it.name)
    }

    /// Without a subject, it needs the operation on the cluster.
    pub(crate) async fn require(&self, operation: Operation, subject: Option<&str>) -> Outcome<()> {
        let Some(user) = &self.0 else {
            return Ok(());
        };
        let topic = subject.map_or(CLUSTER, topic_of);
        let is_allowed = user.permissions(&[topic]).await?[0].allows(operation);
        let resource = subject.map_or_else(
            || "the cluster".to_owned(),
            |_| format!("the topic {topic}"),
        );
        require!(
            is_allowed,
            Denied,
            "User {} needs {operation} on {resource}.",
            user.name
        );
        Ok(())
    }

    /// Keeps the items whose subjects the caller may see.
    pub(crate) async fn visible<T>(
        &self,
        mut items: Vec<T>,
        subject: fn(&T) -> &str,
    ) -> Outcome<Vec<T>> {
        if let Some(user) = &self.0 {
            let topics = Vec::from_iter(items.iter().map(|it| topic_of(subject(it))));
            let mut permissions = user.permissions(&topics).await?.into_iter();
            items.retain(|_| {
                permissions
                    .next()
                    .is_some_and(|it| it.allows(Operation::Describe))
            });
        }
        Ok(items)
    }
}

impl User {
    async fn permissions(&self, topics: &[&str]) -> Outcome<Vec<Permissions>> {
        let mut session = self.session.lock().await;
        let now = clock::now();
        if session.permissions.len() > REMEMBERED_TOPICS_MAX {
            session.permissions.clear();
        }
        let is_unknown = |topic: &&&str| {
            session
                .permissions
                .get(**topic)
                .is_none_or(|it| it.0 <= now)
        };
        let mut unknown =
            Vec::from_iter(topics.iter().filter(is_unknown).map(|it| (*it).to_owned()));
        unknown.dedup();
        for topics in unknown.chunks(NAMES_MAX) {
            let found = self.ask(&mut session, topics).await?;
            let found = found.into_iter().map(|it| (now + PERMISSION_AGE_MAX, it));
            session
                .permissions
                .extend(topics.iter().cloned().zip(found));
        }
        Ok(Vec::from_iter(
            topics.iter().map(|it| session.permissions[*it].1),
        ))
    }

    async fn ask(&self, session: &mut Session, topics: &[String]) -> Outcome<Vec<Permissions>> {
        let query = async |connection: &Sender<Query>| {
            let (reply, replied) = oneshot::channel();
            let topics = topics.to_vec();
            // If the thread has ended, the reply is dropped.
            let _ = connection.send(Query { topics, reply });
            replied.await?
        };
        if let Some((end, connection)) = &session.connection
            && clock::now() < *end
            && let Ok(found) = query(connection).await
        {
            return Ok(found);
        }
        let mut refusal = Code::Unauthenticated.error("The user name or the password is wrong.");
        for login in &self.logins {
            let end = clock::now() + SESSION_AGE_MAX;
            let connection =
                connect(login.clone(), end).map_err(|error| Code::Busy.error(error))?;
            match query(&connection).await {
                Ok(found) => {
                    session.connection = Some((end, connection));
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

fn connect(login: Cluster, end: Instant) -> std::io::Result<Sender<Query>> {
    let (sender, queries) = channel::<Query>();
    let serve = async move || {
        let mut client = Client::unconnected(login.bootstrap, login.settings);
        while let Ok(query) = queries.recv_timeout(end.saturating_duration_since(clock::now())) {
            let _ = query
                .reply
                .send(client.own_permissions(&query.topics).await);
        }
        Ok(())
    };
    let thread = std::thread::Builder::new().name("registry-login".to_owned());
    thread.spawn(move || kafka_client::block_on(serve()))?;
    Ok(sender)
}
