//! The names that the command line, the file and the variables of a server share.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Server {
    Broker,
    Controller,
}

/// The flag for the settings of single listeners. Each of its values is a setting of its own.
pub(crate) const LISTENER_CONFIG: &str = "listener-config";
