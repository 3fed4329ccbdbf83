//! The remote tier of a log: immutable objects, and the manifests that list them (`docs/internals/tiering.md`).
//!
//! ```text
//! reader.rs    fetches and lookups           upload.rs   builds objects from the local log
//! cache.rs     what was read                 editor.rs   writes the next manifest
//! tier.rs      what a shard's logs share     expiry.rs   retention over both tiers
//! store.rs     timeouts, rates and metrics   format.rs   names and stored forms
//! read_ahead.rs  how far to read ahead       snapshot.rs those of claims and metadata snapshots
//!                                            source.rs   reads what is uploaded
//! ```

pub mod cache;
pub mod editor;
pub mod expiry;
pub mod format;
mod read_ahead;
pub mod reader;
pub mod snapshot;
pub mod source;
pub mod store;
pub mod tier;
pub mod upload;
