//! Warns about a store that ignores `If-None-Match`. Two clusters could then both own it.

use std::rc::Rc;

use control_api::calls::ReportFailure;
use control_api::failures::FailureKind;

use crate::io::Io;
use crate::io::objects::StoreError;
use crate::shard::task_state::TieringContext;

const REPORT_MS: u64 = 30_000;
/// A store that has failed the test is tested again after this many reports.
const REPORTS_PER_TEST: usize = 120;
const TEXT: &str = "ignores conditional writes (If-None-Match), so a copy of this cluster could \
                    delete its objects";

/// Ends once the store has passed the test. Call it only for a store that this cluster owns.
pub(crate) async fn watch<I: Io>(context: Rc<TieringContext<I>>) {
    let pause = || context.io.sleep_until(context.io.now().after_ms(REPORT_MS));
    while !context.stopping.get() {
        match overwrites(&context).await {
            Ok(false) => return,
            Ok(true) => tracing::warn!("the object store {TEXT}"),
            // The store has logged and counted it.
            Err(_) => {
                pause().await;
                continue;
            }
        }
        for _ in 0..REPORTS_PER_TEST {
            let report = ReportFailure {
                broker: context.broker,
                kind: FailureKind::UnreliableStore,
                text: format!("it {TEXT}"),
            };
            // If the report is lost, the next one is shown.
            let _ = context.peers.call_controller(report).await;
            pause().await;
        }
    }
}

/// The object stays, because a refused write could otherwise arrive late and create it again.
async fn overwrites<I: Io>(context: &TieringContext<I>) -> Result<bool, StoreError> {
    let store = &context.partitions.remote.store;
    let name = context.with_image(|image| format!("{}/claims/test", image.cluster_id));
    let second = context.io.random_u64().to_le_bytes().to_vec();
    store.create(name.clone(), b"first".to_vec()).await?;
    // Only a read shows that the first write took effect.
    if store
        .find(name.clone(), |_| anyhow::Ok(()))
        .await?
        .is_none()
    {
        return Ok(false);
    }
    store.create(name.clone(), second.clone()).await?;
    store
        .get(name, None, |found| anyhow::Ok(*found == *second))
        .await
}
