//! Reads the health and metrics endpoints of a process on loopback.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: u64 = 256 << 20;

pub(super) fn connect(port: u16) -> Option<TcpStream> {
    TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), WAIT_MAX).ok()
}

/// The body of a 200 response. HTTP/1.0 has no chunks, and the server closes the connection after the body.
pub(super) fn get(port: u16, path: &str) -> Option<String> {
    let mut stream = connect(port)?;
    stream.set_read_timeout(Some(WAIT_MAX)).ok()?;
    let request = format!("GET {path} HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    let mut limited = stream.take(RESPONSE_BYTES_MAX);
    limited.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    (head.split(' ').nth(1)? == "200").then(|| body.to_owned())
}
