//! Reads the health and metrics endpoints of a process on loopback.

use crate::http::WAIT_MAX;
use std::net::{Ipv4Addr, TcpStream};

pub(super) fn connect(port: u16) -> Option<TcpStream> {
    TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), WAIT_MAX).ok()
}

pub(super) fn get(port: u16, path: &str) -> Option<String> {
    crate::http::get(&format!("127.0.0.1:{port}"), path).ok()
}
