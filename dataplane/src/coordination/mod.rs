//! What the group coordinator and the transaction coordinator share: which broker and shard owns a name, and the runtime that claims,
//! loads and unloads coordinator shards.

pub(crate) mod ownership;
pub(crate) mod runtime;
