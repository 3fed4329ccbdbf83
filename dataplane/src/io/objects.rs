//! The interface to an object store. `client.rs` implements it for S3 and for a directory, and the simulator has a faulty one.

pub mod client;

use std::ops::Range;

use futures::future::LocalBoxFuture;

use super::Slice;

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
}

impl Cause {
    pub const ALL: [Cause; 5] = [
        Cause::NotConfigured,
        Cause::Denied,
        Cause::NotFound,
        Cause::Corrupt,
        Cause::Unavailable,
    ];

    /// The label in metrics and logs.
    pub fn name(self) -> &'static str {
        match self {
            Cause::NotConfigured => "not_configured",
            Cause::Denied => "denied",
            Cause::NotFound => "not_found",
            Cause::Corrupt => "corrupt",
            Cause::Unavailable => "unavailable",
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

/// Names have `/` between their parts. No method blocks.
pub trait ObjectStore {
    /// After a success the object is durable. It appears whole or not at all.
    fn put(&self, name: String, bytes: Vec<u8>) -> StoreFuture<()>;
    /// The whole object, or a range of it.
    fn get(&self, name: String, range: Option<Range<u64>>) -> StoreFuture<Slice>;
    /// The last parts of the objects and directories directly in `directory`.
    fn list(&self, directory: String) -> StoreFuture<Vec<String>>;
    /// A missing object is no error.
    fn delete(&self, names: Vec<String>) -> StoreFuture<()>;
}
