//! Reads the health and metrics endpoints of a server.

use anyhow::{Result, ensure};
use std::time::Duration;
use ureq::http::StatusCode;

pub(crate) const WAIT_MAX: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: u64 = 256 << 20;

/// The body of a 200 response. The request ignores proxy variables and follows no redirect.
pub(crate) fn get(address: &str, path: &str) -> Result<String> {
    let request = ureq::get(format!("http://{address}{path}"))
        .config()
        .proxy(None)
        .max_redirects(0)
        .timeout_connect(Some(WAIT_MAX))
        .timeout_per_read(Some(WAIT_MAX))
        .build();
    let response = request.call()?;
    let status = response.status();
    ensure!(status == StatusCode::OK, "HTTP status {status}");
    let body = response.into_body().into_with_config();
    Ok(body.limit(RESPONSE_BYTES_MAX).read_to_string()?)
}
