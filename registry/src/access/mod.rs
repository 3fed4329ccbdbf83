//! Has the brokers check a user's password and ACLs, on a connection with that user's login.

mod user;

use self::user::{Brokers, SESSION_AGE_MAX, User};
use crate::error::{ApiError, Code, Outcome, require};
use crate::store::Cluster;
use axum::http::HeaderValue;
use base64::prelude::{BASE64_STANDARD, Engine};
use control_api::security::acl::Operation;
use kafka_client::clock;
use kafka_client::permissions::{CLUSTER, Check, Permissions, Purpose};
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Each has a thread and a connection.
const USERS_MAX: usize = 1_000;
/// With passwords that are not known to be right. Known ones never wait behind these.
const NEW_LOGINS_MAX: usize = 16;
const LOGIN_WAIT_MAX: Duration = Duration::from_secs(10);

/// By a hash of the name and the password, each with the time of its last use.
type Users = HashMap<[u8; 32], (Instant, Arc<User>)>;

pub(crate) struct Authenticator {
    cluster: Cluster,
    brokers: Brokers,
    users: Mutex<Users>,
    /// By name. A user has one new login at a time, so nobody else waits for that user's queue.
    queues: Mutex<HashMap<String, Weak<Queue>>>,
    new_logins: Arc<Semaphore>,
}

/// By a hash of the name and the password: when the last refused attempt began, and its error.
/// That stands for the requests that were waiting by then.
type Queue = tokio::sync::Mutex<HashMap<[u8; 32], (Instant, ApiError)>>;

/// Without a user, everything is allowed.
pub(crate) struct Caller {
    user: Option<Arc<User>>,
    address: IpAddr,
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
            brokers: Brokers::new(cluster.bootstrap.clone()),
            cluster,
            users: Mutex::default(),
            queues: Mutex::default(),
            new_logins: Arc::new(Semaphore::new(NEW_LOGINS_MAX)),
        }
    }

    pub(crate) async fn authenticate(
        &self,
        address: IpAddr,
        header: Option<&HeaderValue>,
    ) -> Outcome<Caller> {
        let mut user = None;
        if self.cluster.settings.has_login() {
            user = Some(self.log_in(address, header).await?);
        }
        Ok(Caller { user, address })
    }

    async fn log_in(&self, address: IpAddr, header: Option<&HeaderValue>) -> Outcome<Arc<User>> {
        let check = Check {
            address,
            purpose: Purpose::Filter,
        };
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
            let checked = user.permissions(&[CLUSTER], check).await;
            if checked
                .as_ref()
                .is_err_and(|it| it.code == Code::Unauthenticated)
            {
                users().remove(&key);
            }
            return checked.map(|_| user);
        }
        let busy = |_| Code::Busy.error("Too many logins are waiting.");
        let queue = self.queue_of(name);
        let mut refusals = timeout(LOGIN_WAIT_MAX, queue.lock_owned())
            .await
            .map_err(busy)?;
        if let Some((_, user)) = users().get(&key) {
            return Ok(user.clone());
        }
        refusals.retain(|_, (began, _)| *began >= now);
        if let Some((_, refusal)) = refusals.get(&key) {
            return Err(refusal.clone());
        }
        let permit = timeout(LOGIN_WAIT_MAX, self.new_logins.clone().acquire_owned());
        let permit = permit.await.map_err(busy)?;
        let began = clock::now();
        let logins = self.cluster.settings.as_user(name, password).map(Arc::new);
        let user = Arc::new(User::new(name, logins.collect(), self.brokers.clone()));
        // As a task, it keeps its place in both queues if its client hangs up.
        let logging_in = tokio::spawn(async move {
            let _permit = permit;
            if let Err(refusal) = user.permissions(&[CLUSTER], check).await {
                refusals.insert(key, (began, refusal.clone()));
                return Err(refusal);
            }
            Ok((user, refusals))
        });
        let (user, _place) = (logging_in.await).map_err(|error| Code::Internal.error(error))??;
        let mut users = users();
        users.retain(|_, (used_at, _)| now < *used_at + 2 * SESSION_AGE_MAX);
        require!(
            users.len() < USERS_MAX,
            Busy,
            "Too many users are logged in."
        );
        users.insert(key, (now, user.clone()));
        Ok(user)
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
        self.user.as_ref().map_or("ANONYMOUS", |it| &it.name)
    }

    async fn permissions(&self, topics: &[&str], purpose: Purpose) -> Outcome<Vec<Permissions>> {
        let Some(user) = &self.user else {
            return Ok(vec![Permissions::of(|_| true); topics.len()]);
        };
        let address = self.address;
        user.permissions(topics, Check { address, purpose }).await
    }

    /// Without a subject, it needs the operation on the cluster.
    async fn may(&self, operation: Operation, subject: Option<&str>) -> Outcome<bool> {
        let topics = [subject.map_or(CLUSTER, topic_of)];
        let found = self.permissions(&topics, Purpose::Require(operation.code()));
        Ok(found.await?[0].allows(operation))
    }

    pub(crate) async fn require(&self, operation: Operation, subject: Option<&str>) -> Outcome<()> {
        let of_subject = |subject| format!("the topic {}", topic_of(subject));
        require!(
            self.may(operation, subject).await?,
            Denied,
            "User {} needs {operation} on {}.",
            self.name(),
            subject.map_or_else(|| "the cluster".to_owned(), of_subject)
        );
        Ok(())
    }

    pub(crate) async fn record_listing(&self) -> Outcome<()> {
        self.permissions(&[CLUSTER], Purpose::List).await.map(drop)
    }

    /// Keeps the items whose subjects the caller may see.
    pub(crate) async fn visible<T>(
        &self,
        items: Vec<T>,
        subject: fn(&T) -> &str,
    ) -> Outcome<Vec<T>> {
        let found = self.with_permissions(items, subject).await?;
        Ok(Vec::from_iter(found.into_iter().map(|it| it.0)))
    }

    /// As [`Caller::visible`], where one item is enough. Only that one is recorded or audited.
    pub(crate) async fn any_visible<T: Copy>(
        &self,
        items: Vec<T>,
        subject: fn(&T) -> &str,
    ) -> Outcome<Vec<T>> {
        let first = items.first().copied();
        let found = self.with_permissions(items, subject).await?;
        let best = found.iter().min_by_key(|it| it.1.is_only_audited());
        let needed = best.map(|it| it.0).or(first);
        let is_allowed = self
            .may(Operation::Describe, needed.as_ref().map(subject))
            .await?;
        Ok(Vec::from_iter(
            found.iter().filter(|_| is_allowed).map(|it| it.0),
        ))
    }

    async fn with_permissions<T>(
        &self,
        items: Vec<T>,
        subject: fn(&T) -> &str,
    ) -> Outcome<Vec<(T, Permissions)>> {
        let topics = Vec::from_iter(items.iter().map(|it| topic_of(subject(it))));
        let found = self.permissions(&topics, Purpose::Filter).await?;
        let pairs = items.into_iter().zip(found);
        Ok(Vec::from_iter(
            pairs.filter(|it| it.1.allows(Operation::Describe)),
        ))
    }
}
