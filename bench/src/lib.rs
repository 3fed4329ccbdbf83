//! Load generator and host ceilings. `millrace-bench` is its command line. It connects through `kafka_client`. The `millrace` command reuses its codecs.
//!
//! A command that loads a server runs on one thread and one monoio runtime. In a closed loop every connection keeps a window of requests in
//! flight, which finds the peak; in an open loop records are sent at a fixed rate, which finds the latency.
//!
//! ```text
//! smoke | produce | consume | e2e | ramp     one file per command
//!    workload  topic  bounds  shares         what is sent; what is asked of the cluster; which connection serves what
//!    lanes  produce::closed                  the closed loop and its prebuilt requests
//!    open  timer                             the open loop, and keyed producers
//!    fetch  follow  verify                   reading: requests, the end of a topic, the check of what came back
//!    stamp  filler  codec  keys  idempotence what records and batches are made of
//!    meter  run  report  process             what is counted, shown and written
//!    window                                  which requests are in flight
//! offsets  groups                            commits of many groups, and what is asked of their coordinators
//! instructions                               the client of `scripts/bench --instructions`
//! limits                                     the host's limits: loopback, disk, memory and wakeups
//! ```

pub mod answers;
pub mod bounds;
pub mod codec;
pub mod consume;
pub mod e2e;
pub mod fetch;
pub mod filler;
pub mod follow;
pub mod groups;
pub mod idempotence;
pub mod instructions;
pub mod keys;
pub mod lanes;
pub mod limits;
pub mod meter;
pub mod offsets;
pub mod open;
pub mod process;
pub mod produce;
pub mod ramp;
pub mod report;
pub mod run;
pub mod shares;
pub mod smoke;
pub mod stamp;
pub mod timer;
pub mod topic;
pub mod units;
pub mod verify;
pub mod window;
pub mod workload;

use std::future::Future;

use anyhow::Context;
use kafka_client::{client_id, clock, versions};

pub const CLIENT_ID: &str = "millrace-bench";

/// Runs a command on this thread's runtime.
fn block_on<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    client_id::set(CLIENT_ID);
    monoio::RuntimeBuilder::<monoio::FusionDriver>::new()
        .enable_timer()
        .build()
        .context("cannot start the runtime")?
        .block_on(command)
}
