//! The remote tier of a log: immutable objects, and the manifests that list them (`docs/internals/tiering.md`).
//!
//! ```text
//! reader.rs    fetches and lookups           upload.rs   builds objects from the local log
//! cache.rs     what was read                 editor.rs   writes the next manifest
//! tier.rs      what a shard's logs share     expiry.rs   retention over both tiers
//! store.rs     timeouts, rates and metrics   format.rs   names and stored forms
//!                                            snapshot.rs those of claims and metadata snapshots
//! ```

pub mod cache;
pub mod editor;
pub mod expiry;
pub mod format;
pub mod reader;
pub mod snapshot;
pub mod store;
pub mod tier;
pub mod upload;
