//! The forms in which feature levels up to 11 send today's types. They never change.
//!
//! Only decoders and encoders import this module.

pub(crate) mod probe;
