//! Reads the health and metrics endpoints of a process on loopback.

use std::net::TcpStream;

pub(super) fn connect(port: u16) -> Option<TcpStream> {
    crate::http::connect(&format!("127.0.0.1:{port}")).ok()
}

pub(super) fn get(port: u16, path: &str) -> Option<String> {
    crate::http::get(&format!("127.0.0.1:{port}"), path).ok()
}
