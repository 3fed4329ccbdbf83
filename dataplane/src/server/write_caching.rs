//! `--write-caching`: what a broker is told at its start becomes a dynamic setting of its own, as if an operator had set it.
//!
//! The controllers have to know: after a loss of power a replica may lack what was acknowledged before it was flushed, and leaves the
//! in-sync set.

use crate::io::Io;
use crate::shard::Shard;
use config_tables::topic_config::WRITE_CACHING_DEFAULT;
use control_api::calls::AlterConfigs;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource};
use std::rc::Rc;

/// After a try that did not go well, until the next.
const PAUSE_MS: u64 = 1_000;

/// Ends once the control plane has it.
pub(crate) async fn set<I: Io>(shard: Rc<Shard<I>>, wanted: bool) {
    let value = wanted.to_string();
    loop {
        let seen = shard.metadata.changed.generation();
        if !shard.metadata.is_registered() {
            shard.metadata.changed.changed_since(seen).await;
            continue;
        }
        let image = shard.image();
        let own = image.broker_configs.get(&Some(shard.broker));
        if own.and_then(|own| own.get(WRITE_CACHING_DEFAULT)) == Some(&value) {
            return;
        }
        let change = ConfigChange {
            resource: ConfigResource::Broker(Some(shard.broker)),
            operations: vec![ConfigOperation::Set(
                WRITE_CACHING_DEFAULT.to_owned(),
                value.clone(),
            )],
            replace_all: false,
        };
        let request = AlterConfigs {
            changes: vec![change],
            validate_only: false,
        };
        let Err(error) = shard.peers.call_controller_batch(request).await.remove(0) else {
            return;
        };
        tracing::warn!(%error, "cannot apply --write-caching yet; retrying");
        let pause = shard.io.now().after_ms(PAUSE_MS);
        shard.io.sleep_until(pause).await;
    }
}
