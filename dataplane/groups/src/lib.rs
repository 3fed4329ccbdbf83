//! The state machines and assignors of classic, consumer, share and streams groups. They do no
//! I/O: the broker's coordinator passes them requests and the time.

pub mod groups;
pub mod messages;

use dataplane_base::{io, limits, task};
use dataplane_net::security;
