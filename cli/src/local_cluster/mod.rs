//! The files, ports and processes of a cluster of `millrace dev`, as all commands find them.

pub(crate) mod discovery;
pub(crate) mod external;
pub(crate) mod layout;
