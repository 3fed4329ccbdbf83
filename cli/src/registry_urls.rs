//! The URLs of a schema registry's instances, and an HTTP client for them.

use anyhow::{Context, Result};
use reqwest::{Url, redirect};
use std::net::IpAddr;

/// Its errors do not quote the text, which may have a password.
pub(crate) fn parse_url(text: &str) -> Result<Url> {
    let url = Url::parse(text.trim()).ok();
    let url = url.filter(|it| matches!(it.scheme(), "http" | "https"));
    url.context("a registry's URL begins with http:// or https://")
}

/// A password may have a comma too.
pub(crate) fn parse_urls(text: &str) -> Result<Vec<Url>> {
    let text = text.replace(", http", ",http");
    let mut urls = text.split(",http");
    let first = urls.next().map(parse_url);
    let others = urls.map(|it| parse_url(&format!("http{it}")));
    first.into_iter().chain(others).collect()
}

/// It follows no redirect, and has no proxy for loopback addresses.
pub(crate) fn http_client(urls: &[Url]) -> reqwest::ClientBuilder {
    // It fails only if this process has one already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let http = reqwest::Client::builder().redirect(redirect::Policy::none());
    if urls.iter().all(is_loopback) {
        http.no_proxy()
    } else {
        http
    }
}

pub(crate) fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
}
