//! Reads the health and metrics endpoints of a server.

use anyhow::{Context, Result, ensure};
use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

const WAIT_MAX: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: u64 = 256 << 20;

pub(crate) fn connect(address: &str) -> Result<TcpStream> {
    let mut failure = None;
    for candidate in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&candidate, WAIT_MAX) {
            Ok(stream) => return Ok(stream),
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.context("the name has no address")?.into())
}

/// The body of a 200 response. HTTP/1.0 has no chunks, and the server closes the connection after it.
pub(crate) fn get(address: &str, path: &str) -> Result<String> {
    let mut stream = connect(address)?;
    stream.set_read_timeout(Some(WAIT_MAX))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    (stream.take(RESPONSE_BYTES_MAX)).read_to_string(&mut response)?;
    let (head, body) = response
        .split_once("\r\n\r\n")
        .context("the response is not HTTP")?;
    let status = head.split(' ').nth(1);
    ensure!(
        status == Some("200"),
        "the response has another status than 200"
    );
    Ok(body.to_owned())
}
