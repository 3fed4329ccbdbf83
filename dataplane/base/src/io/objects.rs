//! The interface to an object store. `client.rs` implements it for a bucket and for a directory, and the simulator has a faulty one.

pub mod bucket;
mod buffers;
pub mod client;
pub mod keys;
mod large_file;
mod leftovers;
mod mounted;
mod transport;

use std::ops::Range;
use std::sync::Arc;

use futures::future::LocalBoxFuture;

use super::Slice;

/// The object that names the cluster which the store belongs to.
pub const OWNER: &str = "owner";
/// Where `millrace-broker check` writes. Every other directory is named after its cluster.
pub const CHECK_DIRECTORY: &str = "millrace-check";

/// Why a request failed. The text has no credentials.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct StoreError {
    pub cause: Cause,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The broker was started without a store.
    NotConfigured,
    /// The credentials are wrong, or lack a permission.
    Denied,
    NotFound,
    /// An object failed its checksum, or has an unknown format.
    Corrupt,
    /// The store did not respond in time, or responded with another error.
    Unavailable,
    /// The store belongs to another cluster, or to a copy of this one.
    NotOwner,
}

impl Cause {
    pub const ALL: [Cause; 6] = [
        Cause::NotConfigured,
        Cause::Denied,
        Cause::NotFound,
        Cause::Corrupt,
        Cause::Unavailable,
        Cause::NotOwner,
    ];

    /// The label in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Cause::NotConfigured => "not_configured",
            Cause::Denied => "denied",
            Cause::NotFound => "not_found",
            Cause::Corrupt => "corrupt",
            Cause::Unavailable => "unavailable",
            Cause::NotOwner => "not_owner",
        }
    }

    pub fn error(self, text: impl ToString) -> StoreError {
        StoreError {
            cause: self,
            text: text.to_string(),
        }
    }
}

/// A request that fails, or whose future is dropped, may still take effect at any later time.
pub type StoreFuture<T> = LocalBoxFuture<'static, Result<T, StoreError>>;

/// Makes the bytes of an object.
pub type Encode = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// Names have `/` between their parts. No method blocks.
pub trait ObjectStore {
    /// After a success the object is durable. It appears whole or not at all.
    fn put(&self, name: String, bytes: Arc<Vec<u8>>) -> StoreFuture<()>;
    /// As `put`, for an object that takes too long to encode on a shard. Returns its size.
    fn put_encoded(&self, name: String, encode: Encode) -> StoreFuture<usize>;
    /// As `put`, but it has no effect if the object exists. Only a read tells whose it is, because a request may be sent twice,
    /// and S3 may refuse both of two that arrive together.
    fn create(&self, name: String, bytes: Vec<u8>) -> StoreFuture<()>;
    /// The whole object, or a range of it.
    fn get(&self, name: String, range: Option<Range<u64>>) -> StoreFuture<Slice>;
    /// The last parts of the objects and directories directly in `directory`.
    fn list(&self, directory: String) -> StoreFuture<Vec<String>>;
    /// A missing object is no error.
    fn delete(&self, names: Vec<String>) -> StoreFuture<()>;
    /// Removes a directory without objects, in a store where it would otherwise stay.
    fn remove_directory(&self, _directory: String) -> StoreFuture<()> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Removes what interrupted uploads have left, which no listing shows. Those whose last part
    /// is not below `end` may still run, and stay.
    fn remove_unfinished(&self, _directory: String, _end: String) -> StoreFuture<()> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Whether a request fails by itself when the store is silent. Otherwise the caller limits its
    /// whole time.
    fn detects_silence(&self) -> bool {
        false
    }
}
