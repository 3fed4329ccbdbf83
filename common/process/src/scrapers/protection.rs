//! Lets `/metrics` require TLS and a bearer token. The probes share its port, and stay open.

use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use std::sync::{Arc, OnceLock};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

const PROBES: [&str; 3] = ["/healthz", "/readyz", "/readyz/in-sync"];

static PROTECTION: OnceLock<Protection> = OnceLock::new();

pub type TlsSource = Box<dyn Fn() -> Arc<ServerConfig> + Send + Sync>;
pub type TokenCheck = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// Both are asked anew each time, so their files can be renewed.
#[derive(Default)]
pub struct Protection {
    pub tls: Option<TlsSource>,
    pub token: Option<TokenCheck>,
}

impl Protection {
    /// For the whole process, before it serves.
    pub fn install(self) {
        assert!(
            PROTECTION.set(self).is_ok(),
            "the metrics are served already"
        );
    }

    pub(super) fn installed() -> &'static Protection {
        PROTECTION.get_or_init(Protection::default)
    }

    pub(super) fn acceptor(&self) -> Option<TlsAcceptor> {
        self.tls.as_ref().map(|config| config().into())
    }

    /// `None` if the request may be served. An API has logins of its own, and needs no token.
    pub(super) fn refusal(
        &self,
        path: &str,
        headers: &HeaderMap,
        has_tls: bool,
        is_api: bool,
    ) -> Option<Response> {
        if PROBES.contains(&path) {
            return None;
        }
        if self.tls.is_some() && !has_tls {
            return Some((StatusCode::FORBIDDEN, "this needs HTTPS\n").into_response());
        }
        let accepts = self.token.as_ref().filter(|_| !is_api)?;
        let value = headers.get(header::AUTHORIZATION);
        let parts = value.and_then(|it| it.to_str().ok()?.split_once(' '));
        let bearer = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        if bearer.is_some_and(|(_, token)| accepts(token.trim().as_bytes())) {
            return None;
        }
        let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
        let text = "the metrics need the bearer token of --metrics-token-file\n";
        Some((StatusCode::UNAUTHORIZED, challenge, text).into_response())
    }
}
