//! The options of one request for `/metrics`, and its response.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

static PARTITION_METRICS: AtomicBool = AtomicBool::new(true);

/// Switches this process's per-partition series on or off.
pub fn set_partition_metrics(enabled: bool) {
    PARTITION_METRICS.store(enabled, Ordering::Relaxed);
}

pub fn partition_metrics() -> bool {
    PARTITION_METRICS.load(Ordering::Relaxed)
}

/// Which process exports a partition's current and oldest offset: the query parameter `offsets`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSource {
    /// The partition's leader.
    Broker,
    /// The controller that exports the other kafka_exporter series.
    Controller,
}

#[derive(Clone, Copy, Debug)]
pub struct Scrape {
    pub offsets: OffsetSource,
    gzip: bool,
}

impl<S: Sync> FromRequestParts<S> for Scrape {
    type Rejection = (StatusCode, &'static str);

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Scrape, Self::Rejection> {
        let query = parts.uri.query().unwrap_or_default();
        let offsets = match query.split('&').find_map(|it| it.strip_prefix("offsets=")) {
            None | Some("broker") => OffsetSource::Broker,
            Some("controller") => OffsetSource::Controller,
            Some(_) => {
                let text = "invalid value for the parameter offsets: use broker or controller\n";
                return Err((StatusCode::BAD_REQUEST, text));
            }
        };
        let accepted = parts.headers.get_all(header::ACCEPT_ENCODING);
        let mut values = accepted.iter().filter_map(|value| value.to_str().ok());
        let gzip = values.any(accepts_gzip);
        Ok(Scrape { offsets, gzip })
    }
}

impl Scrape {
    /// Compresses the page if the scraper accepts gzip.
    pub fn respond(self, page: prometheus::Result<String>) -> Response {
        let response = page.and_then(|page| match self.gzip {
            true => Ok(([(header::CONTENT_ENCODING, "gzip")], gzip(&page)?).into_response()),
            false => Ok(page.into_response()),
        });
        let headers = [
            (header::CONTENT_TYPE, CONTENT_TYPE),
            (header::VARY, "Accept-Encoding"),
        ];
        match response {
            Ok(response) => (headers, response).into_response(),
            Err(error) => {
                let text = format!("cannot render the metrics: {error}\n");
                (StatusCode::INTERNAL_SERVER_ERROR, text).into_response()
            }
        }
    }
}

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Whether an `Accept-Encoding` value lists gzip with a weight above 0 (RFC 9110, section 12.5.3).
fn accepts_gzip(value: &str) -> bool {
    value.to_ascii_lowercase().split(',').any(|entry| {
        let (coding, weight) = entry.split_once(';').unwrap_or((entry, ""));
        let weight = weight.trim().strip_prefix("q=");
        let is_refused = weight.is_some_and(|weight| weight.parse::<f32>() == Ok(0.0));
        coding.trim() == "gzip" && !is_refused
    })
}

fn gzip(page: &str) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(page.as_bytes())?;
    encoder.finish()
}
