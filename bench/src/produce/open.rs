//! `produce --records-per-second` and `produce --keyed`: producers that batch records as they come.

use anyhow::Result;

use super::Arguments;
use crate::meter::Meter;
use crate::open::{self, Demand};

pub(super) fn run(arguments: &Arguments, demand: Demand) -> Result<()> {
    let Arguments {
        workload,
        linger,
        limits,
        output,
        ..
    } = arguments;
    open::record_bytes(workload)?;
    crate::block_on(async {
        let topic = workload.prepare_topic().await?;
        let (report, ended) =
            open::run_once(workload, &topic, *linger, demand, *limits, output.clone()).await?;
        Meter::publish(output, &report, ended)
    })
}
