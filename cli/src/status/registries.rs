//! What `millrace status` says about the instances of the schema registry.

use super::report::ClusterStatus;
use crate::registry_urls::{http_client, parse_urls};
use anyhow::{Context, Result};
use reqwest::{StatusCode, Url};
use std::time::Duration;

const PROBE_TIME_MAX: Duration = Duration::from_secs(3);

/// A cluster that has no schemas need not run its registry.
pub(crate) async fn add_to(status: &mut ClusterStatus, urls: Option<&str>) -> Result<()> {
    let Some(urls) = urls.filter(|it| !it.is_empty()) else {
        return Ok(());
    };
    if status.has_topic(kafka_client::schemas::TOPIC) {
        let urls = parse_urls(urls).context("--registry")?;
        // The probe sends no secret, and this command has only the controllers' CA.
        let http = http_client(&urls).tls_danger_accept_invalid_certs(true);
        let http = http.timeout(PROBE_TIME_MAX).build()?;
        let probes = futures::future::join_all(urls.iter().map(|it| probe(&http, it)));
        status.add_warnings(Vec::from_iter(probes.await.into_iter().flatten()));
    }
    Ok(())
}

async fn probe(http: &reqwest::Client, url: &Url) -> Option<String> {
    let origin = url.origin().ascii_serialization();
    let path = url.path().trim_end_matches('/');
    let finding = match http.get(format!("{origin}{path}/readyz")).send().await {
        Ok(response) if response.status() == StatusCode::SERVICE_UNAVAILABLE => {
            "has not read the topic _schemas"
        }
        // Another make of registry has no such page.
        Ok(_) => return None,
        Err(_) => "does not respond",
    };
    Some(format!("registry: {origin} {finding}"))
}
