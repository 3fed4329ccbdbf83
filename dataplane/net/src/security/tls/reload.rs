//! Replaces a TLS configuration when its files change. One thread polls the files, so no shard waits for a disk.
//!
//! Open connections keep their sessions. Files that cannot be used are reported once, and the previous configuration stays in use.

use super::stores::{Expiry, StoreFiles, Stores, now_seconds};
use super::{ClientTls, ServerTls};
use crate::metrics::tls::TlsMetrics;
use control_api::tls::pem::Stamp;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The `listener` label of the client side. Listener names are in upper case.
const REPLICATION: &str = "replication";

/// A rustls configuration and the files that it is built from.
pub(super) struct Reloadable<C> {
    pub(super) files: StoreFiles,
    build: Box<dyn Fn(Stores) -> anyhow::Result<C> + Send + Sync>,
    /// Locked only to clone or replace the pointer.
    current: Mutex<Arc<C>>,
    /// The files as they were first loaded.
    initial: Watch,
}

/// What the polling thread knows about the files of one configuration.
#[derive(Clone, Copy)]
struct Watch {
    stamps: [Stamp; 3],
    expiry: Expiry,
    /// Rejected files are read at each poll, because a new mode or the passing of time can make them valid.
    is_rejected: bool,
    has_reported_expiry: bool,
}

/// Publishes the expiry metrics and starts the polling thread, unless there is nothing to poll.
pub fn reload_in_background(
    listeners: Vec<(String, Arc<ServerTls>)>,
    client: Option<Arc<ClientTls>>,
    metrics: TlsMetrics,
) -> io::Result<()> {
    if listeners.is_empty() && client.is_none() {
        return Ok(());
    }
    let mut listeners: Vec<_> = (listeners.into_iter())
        .map(|(name, tls)| (tls.config.watch(&name, &metrics), name, tls))
        .collect();
    let mut client = client.map(|tls| (tls.config.watch(REPLICATION, &metrics), tls));
    let polling = move || {
        loop {
            thread::sleep(POLL_INTERVAL);
            for (watch, name, tls) in &mut listeners {
                tls.config.poll(watch, name, &metrics);
            }
            if let Some((watch, tls)) = &mut client {
                tls.config.poll(watch, REPLICATION, &metrics);
            }
        }
    };
    let thread = thread::Builder::new().name("ssl-reload".to_owned());
    thread.spawn(polling).map(drop)
}

impl<C> Reloadable<C> {
    pub(super) fn load(
        files: StoreFiles,
        build: impl Fn(Stores) -> anyhow::Result<C> + Send + Sync + 'static,
    ) -> anyhow::Result<Self> {
        // The stamps come first, so a change during the read is seen at the next poll.
        let stamps = files.stamps();
        let stores = files.read()?;
        let initial = Watch {
            stamps,
            expiry: stores.expiry,
            is_rejected: false,
            has_reported_expiry: false,
        };
        Ok(Reloadable {
            current: Mutex::new(Arc::new(build(stores)?)),
            build: Box::new(build),
            files,
            initial,
        })
    }

    pub(super) fn current(&self) -> Arc<C> {
        let current = self.current.lock();
        current.unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn watch(&self, listener: &str, metrics: &TlsMetrics) -> Watch {
        // A series that starts at 0 lets an alert see the first failure.
        for result in ["reloaded", "failed"] {
            metrics.reloads.with_label_values(&[listener, result]);
        }
        publish(self.initial.expiry, listener, metrics);
        self.initial
    }

    fn poll(&self, watch: &mut Watch, listener: &str, metrics: &TlsMetrics) {
        let keystore = self.files.keystore.display();
        let count = |result: &str| metrics.reloads.with_label_values(&[listener, result]).inc();
        let stamps = self.files.stamps();
        let has_changed = std::mem::replace(&mut watch.stamps, stamps) != stamps;
        if has_changed || watch.is_rejected {
            let reloaded = self.reload();
            watch.is_rejected = reloaded.is_err();
            match reloaded {
                Ok(expiry) => {
                    (watch.expiry, watch.has_reported_expiry) = (expiry, false);
                    publish(expiry, listener, metrics);
                    tracing::info!(listener, %keystore, "reloaded the TLS keystore and truststore");
                    count("reloaded");
                }
                Err(error) if has_changed => {
                    tracing::warn!(listener, %error, "cannot reload the changed TLS files; still using the previous ones");
                    count("failed");
                }
                Err(_) => {}
            }
        }
        let has_expired = watch.expiry.keystore.is_some_and(|at| at < now_seconds());
        if has_expired && !std::mem::replace(&mut watch.has_reported_expiry, true) {
            tracing::error!(listener, %keystore, "a TLS certificate in use has expired; peers may refuse new connections until it is renewed");
        }
    }

    fn reload(&self) -> anyhow::Result<Expiry> {
        let stores = self.files.read()?;
        let expiry = stores.expiry;
        let config = Arc::new((self.build)(stores)?);
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = config;
        Ok(expiry)
    }
}

fn publish(expiry: Expiry, listener: &str, metrics: &TlsMetrics) {
    for (store, seconds) in [
        ("keystore", expiry.keystore),
        ("truststore", expiry.truststore),
    ] {
        if let Some(seconds) = seconds {
            let gauge = metrics.expiry.with_label_values(&[listener, store]);
            gauge.set(seconds);
        }
    }
}
