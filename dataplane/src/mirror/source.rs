//! What the tasks of one mirror share on a shard: the way to the source, and the calls to the controllers.

use super::connection::{Connection, ResponseMemory};
use crate::io::Io;
use crate::metrics::mirror::MirrorMetrics;
use crate::shard::Shard;
use anyhow::{Context, Result, ensure};
use control_api::calls::ChangeMirror;
use control_api::message::ControlError;
use control_api::mirror::{Mirror, MirrorChange, MirrorDefinition};
use kafka_client::Client;
use kafka_client::metadata::Metadata;
use kafka_client::settings::Settings;
use kafka_client::transport::{Network, Pending, Transport};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

/// How many of the source's brokers serve as further bootstrap addresses.
const KNOWN_BROKERS_MAX: usize = 16;

pub(super) struct Source<I: Io> {
    pub(super) shard: Rc<Shard<I>>,
    pub(super) name: String,
    pub(super) definition: MirrorDefinition,
    pub(super) is_deleted: Cell<bool>,
    memory: Rc<ResponseMemory>,
    known_brokers: RefCell<Vec<String>>,
}

impl<I: Io> Source<I> {
    pub(super) fn new(
        shard: Rc<Shard<I>>,
        name: String,
        definition: MirrorDefinition,
        memory: Rc<ResponseMemory>,
    ) -> Self {
        Source {
            shard,
            name,
            definition,
            is_deleted: Cell::new(false),
            memory,
            known_brokers: RefCell::default(),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.is_deleted.get() || self.shard.stopping.get()
    }

    pub(super) fn metrics(&self) -> &MirrorMetrics {
        &self.shard.metrics.families.mirror
    }

    /// `None` once the mirror is deleted.
    pub(super) fn with_record<T>(&self, read: impl FnOnce(&Mirror) -> T) -> Option<T> {
        self.shard
            .with_image(|image| image.mirrors.by_name.get(&self.name).map(read))
    }

    pub(super) async fn sleep(&self, ms: u64) {
        self.shard
            .io
            .sleep_until(self.shard.io.now().after_ms(ms))
            .await;
    }

    pub(super) async fn change(&self, change: MirrorChange) -> Result<(), ControlError> {
        self.shard
            .peers
            .call_controller(ChangeMirror {
                name: self.name.clone(),
                change,
            })
            .await
    }

    pub(super) async fn connect(&self, address: &str) -> Result<Connection<I>> {
        Connection::open(
            &self.shard.io,
            &self.shard.frame_memory,
            &self.memory,
            address,
            &self.load_settings().await?,
        )
        .await
    }

    /// `turn` counts the caller's clients. Each starts with the next broker, and so gets past one with stale metadata.
    pub(super) async fn new_client(&self, turn: &mut usize) -> Result<Client> {
        let settings = self.load_settings().await?;
        let mut addresses = settings.bootstrap_addresses(self.definition.bootstrap.clone())?;
        addresses.extend(self.known_brokers.borrow().iter().cloned());
        addresses.sort();
        addresses.dedup();
        *turn = turn.wrapping_add(1);
        let first = *turn % addresses.len().max(1);
        addresses.rotate_left(first);
        let network = ShardNetwork {
            shard: self.shard.clone(),
            memory: self.memory.clone(),
        };
        Ok(Client::over(Box::new(network), addresses, settings))
    }

    /// Fails if another cluster responds.
    pub(super) async fn metadata(
        &self,
        client: &mut Client,
        topics: Option<&[&str]>,
    ) -> Result<Metadata> {
        let metadata = client.metadata_with_errors(topics).await?;
        let found = metadata
            .cluster_id
            .as_deref()
            .filter(|it| !it.is_empty())
            .context("the source has no cluster id")?;
        let expected = self
            .with_record(|it| it.source_cluster_id.clone())
            .unwrap_or_default();
        ensure!(
            expected.is_empty() || expected == found,
            "the source is cluster {expected}, but cluster {found} responds"
        );
        ensure!(
            self.shard.with_image(|it| it.cluster_id != found),
            "the source is this cluster itself"
        );
        self.known_brokers.replace(
            metadata
                .brokers
                .values()
                .take(KNOWN_BROKERS_MAX)
                .cloned()
                .collect(),
        );
        Ok(metadata)
    }

    /// The file is read for each new client and each fetch connection, so its credentials can be replaced.
    pub(super) async fn load_settings(&self) -> Result<Arc<Settings>> {
        let Some(path) = self.definition.client_config.clone() else {
            return Ok(Arc::default());
        };
        Ok(Arc::new(
            self.shard
                .io
                .run_blocking(move || Settings::load(path.as_ref()))
                .await??,
        ))
    }
}

struct ShardNetwork<I: Io> {
    shard: Rc<Shard<I>>,
    memory: Rc<ResponseMemory>,
}

impl<I: Io> Network for ShardNetwork<I> {
    fn open<'a>(
        &'a self,
        address: &'a str,
        settings: &'a Arc<Settings>,
    ) -> Pending<'a, Box<dyn Transport>> {
        Box::pin(async move {
            Ok(Box::new(
                Connection::open(
                    &self.shard.io,
                    &self.shard.frame_memory,
                    &self.memory,
                    address,
                    settings,
                )
                .await?,
            ) as _)
        })
    }
}
