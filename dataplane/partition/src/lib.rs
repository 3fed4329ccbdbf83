//! One replica of a partition: [`partition::Partition`] adds roles, admission and
//! acknowledgements to a log.

pub mod partition;
pub mod share;
#[cfg(test)]
#[path = "../../log/src/test_codecs.rs"]
mod test_codecs;

use dataplane_base::{io, limits, metrics, task};
use dataplane_log::log;
use dataplane_net::connection;
