//! The forms in which feature levels up to 11 store and send today's types. They never change.
//!
//! Only decoders, encoders and `apply` import this module. The old forms also arrive at level 12,
//! from a command-line tool or from a broker whose metadata is behind, so a conversion loses nothing.

pub(crate) mod failures;
pub(crate) mod log_ends;
