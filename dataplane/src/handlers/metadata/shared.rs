//! Large Metadata responses, encoded once and sent to every client that gets the same answer.
//!
//! A shard builds one at a time, so that is all it holds without a charge. The cache keeps a
//! response, and its charge, until no connection is sending it. If clients that do not read have
//! filled the cache, a response is charged to its own connection, which a shortage can close.

use crate::io::{Buffer, Charge, Gather, GatherPart, Io, MemoryBudget, ResponseErrors};
use crate::limits::FRESH_STEP_BYTES;
use crate::request::errors::RequestError;
use crate::request::memory::RequestMemory;
use crate::request::respond::AnswerTo;
use crate::task::lock::Lock;
use crate::task::pace;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use std::cell::RefCell;
use std::ops::Range;
use std::sync::Weak;
use wire::ErrorCode;

/// A lookup compares with each of them.
const ENTRIES_MAX: usize = 64;

/// Follows the frame's length.
const CORRELATION_ID: Range<usize> = 4..8;

/// Everything that a response depends on, including what the client is authorized to see.
pub(super) struct Key {
    /// Compared by address, which the weak reference keeps from being reused.
    pub(super) image: Weak<MetadataImage>,
    pub(super) listener: String,
    pub(super) version: i16,
    pub(super) cluster_operations: i32,
    pub(super) topics: Vec<TopicKey>,
}

#[derive(PartialEq)]
pub(super) struct TopicKey {
    pub(super) error: ErrorCode,
    pub(super) id: TopicId,
    /// Only of a topic with an error. Otherwise the id determines it.
    pub(super) name: Option<Box<str>>,
    pub(super) operations: i32,
}

pub(crate) struct SharedResponses {
    budget: MemoryBudget,
    /// Oldest first.
    entries: RefCell<Vec<Entry>>,
    building: Lock,
    /// For responses outside the cache. The builder waits for it, so no other listing may hold it.
    unshared: RequestMemory,
}

struct Entry {
    key: Key,
    response: Response,
    _charge: Charge,
}

struct Response {
    /// The bytes up to the last field that differs between clients.
    head: Vec<u8>,
    throttle_at: Option<usize>,
    body: Buffer,
    errors: ResponseErrors,
}

impl SharedResponses {
    pub(crate) fn new(bytes_max: usize) -> Self {
        SharedResponses {
            budget: MemoryBudget::elastic(bytes_max),
            unshared: RequestMemory::new(bytes_max),
            entries: RefCell::default(),
            building: Lock::default(),
        }
    }

    /// `encode` builds the response. Without a key it is not shared.
    pub(super) async fn respond<I: Io>(
        &self,
        io: &I,
        key: Option<Key>,
        to: AnswerTo,
        encode: impl AsyncFnOnce(&mut Gather) -> Result<(), RequestError>,
    ) -> Result<Gather, RequestError> {
        let find = || self.find(key.as_ref()?, to);
        if let Some(found) = find() {
            return Ok(found);
        }
        let _guard = self.building.lock().await;
        if let Some(found) = find() {
            return Ok(found);
        }
        let mut encoded = Gather::default();
        encode(&mut encoded).await?;
        let Some(response) = Response::copy_of(&encoded).await else {
            return Ok(encoded);
        };
        drop(encoded);
        let mut answer = response.for_client(to);
        let bytes = response.body.capacity();
        if !key.is_some_and(|key| self.insert(key, response)) {
            let charge = self.unshared.charge(io, bytes).await;
            answer.charges.extend(charge);
        }
        Ok(answer)
    }

    fn find(&self, key: &Key, to: AnswerTo) -> Option<Gather> {
        let entries = self.entries.borrow();
        let response = &entries.iter().find(|it| it.key.matches(key))?.response;
        Some(response.for_client(to))
    }

    /// False if responses that are being sent leave no room.
    fn insert(&self, key: Key, response: Response) -> bool {
        let bytes = key.bytes() + response.body.capacity();
        let is_unused = |entry: &Entry| entry.response.body.is_alone();
        let mut entries = self.entries.borrow_mut();
        entries.retain(|entry| entry.key.image.ptr_eq(&key.image) || !is_unused(entry));
        loop {
            if entries.len() < ENTRIES_MAX
                && let Some(_charge) = self.budget.try_charge(bytes)
            {
                entries.push(Entry {
                    key,
                    response,
                    _charge,
                });
                return true;
            }
            let Some(oldest) = entries.iter().position(is_unused) else {
                return false;
            };
            entries.remove(oldest);
        }
    }
}

impl Key {
    fn matches(&self, other: &Key) -> bool {
        self.image.ptr_eq(&other.image)
            && self.listener == other.listener
            && self.version == other.version
            && self.cluster_operations == other.cluster_operations
            && self.topics == other.topics
    }

    fn bytes(&self) -> usize {
        let names = self.topics.iter().filter_map(|topic| topic.name.as_deref());
        size_of_val(&self.topics[..]) + names.map(str::len).sum::<usize>()
    }
}

impl Response {
    /// `None` if the system has no memory to map.
    async fn copy_of(encoded: &Gather) -> Option<Response> {
        let throttle_at = encoded.throttle_at;
        let head_bytes = throttle_at.map_or(CORRELATION_ID.end, |at| at + size_of::<i32>());
        let (head, rest) = encoded.inline.split_at(head_bytes);
        let mut body = Buffer::allocate(rest.len())?;
        for step in rest.chunks(FRESH_STEP_BYTES) {
            if !body.is_empty() {
                pace::give_way().await;
            }
            body.extend_from_slice(step);
        }
        Some(Response {
            head: head.to_vec(),
            throttle_at,
            body,
            errors: encoded.errors,
        })
    }

    fn for_client(&self, to: AnswerTo) -> Gather {
        let mut answer = Gather::of(self.head.clone());
        answer.inline[CORRELATION_ID].copy_from_slice(&to.correlation_id.to_be_bytes());
        answer.throttle_at = self.throttle_at;
        answer.errors = self.errors;
        let body = self.body.slice(0..self.body.len());
        answer.parts.push(GatherPart::Shared(body));
        answer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::BLOCK_BYTES;
    use futures::FutureExt;
    use std::sync::Arc;
    use wire::ApiKey;

    const TO: AnswerTo = AnswerTo {
        api: ApiKey::Metadata,
        version: 1,
        correlation_id: 7,
    };

    fn key(image: &Arc<MetadataImage>, version: i16) -> Key {
        Key {
            image: Arc::downgrade(image),
            listener: String::new(),
            version,
            cluster_operations: 0,
            topics: Vec::new(),
        }
    }

    fn response() -> Response {
        let encoded = Gather::of(vec![0; 100]);
        let copy = Response::copy_of(&encoded).now_or_never();
        copy.unwrap().unwrap()
    }

    #[test]
    fn a_response_stays_charged_until_no_connection_sends_it() {
        let shared = SharedResponses::new(BLOCK_BYTES);
        let image = Arc::default();
        assert!(shared.insert(key(&image, 1), response()));
        let sending = shared.find(&key(&image, 1), TO).unwrap();
        assert_eq!(sending.inline[CORRELATION_ID], [0, 0, 0, 7]);
        assert!(!shared.insert(key(&image, 2), response()));
        drop(sending);
        assert!(shared.insert(key(&image, 2), response()));
        assert!(shared.find(&key(&image, 1), TO).is_none());
        assert!(shared.find(&key(&Arc::default(), 2), TO).is_none());
    }
}
