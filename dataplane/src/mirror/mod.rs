//! Copies another cluster's topics at their offsets. `docs/internals/mirror.md` has the design.
//!
//! On every shard, a `copier` gives the partitions that the shard leads to one `fetcher` for each source broker. One shard of the cluster
//! also runs the mirror's `coordinator`, which copies the metadata and promotes.

mod batches;
pub mod configs;
mod connection;
mod coordinator;
mod copier;
mod cursor;
mod epoch;
mod fetcher;
mod handover;
mod log_start;
mod permissions;
mod protection;
pub mod selection;
mod session;
mod source;

use self::connection::ResponseMemory;
use self::source::Source;
use crate::io::Io;
use crate::shard::Shard;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Starts the tasks of each mirror, and ends them when it is deleted. Runs for as long as the shard does.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    let memory = Rc::new(ResponseMemory::new(shard.budgets.mirrors));
    let imports = Rc::new(Cell::new(0));
    let gauges = coordinator::LagGauges::register(&shard.metrics.families.registry, shard.id);
    let gauges = Rc::new(gauges.expect("each shard should register its metrics once"));
    let mut sources: BTreeMap<String, Rc<Source<I>>> = BTreeMap::new();
    while !shard.stopping.get() {
        let seen = shard.metadata.changed.generation();
        let mirrors = shard.with_image(|image| image.mirrors.by_name.clone());
        sources.retain(|name, source| {
            let exists = mirrors
                .get(name)
                .is_some_and(|it| it.definition == source.definition);
            source.is_deleted.set(!exists);
            exists
        });
        for (name, mirror) in mirrors.iter() {
            sources.entry(name.clone()).or_insert_with(|| {
                let source = Rc::new(Source::new(
                    shard.clone(),
                    name.clone(),
                    mirror.definition.clone(),
                    memory.clone(),
                ));
                shard.io.spawn(copier::run(source.clone()));
                shard.io.spawn(handover::report_cuts(source.clone()));
                shard.io.spawn(coordinator::run(
                    source.clone(),
                    imports.clone(),
                    gauges.clone(),
                ));
                source
            });
        }
        for key in shard.rewinds.take_wanted() {
            shard.io.spawn(handover::rewind(shard.clone(), key));
        }
        shard.metadata.changed.changed_since(seen).await;
    }
}
