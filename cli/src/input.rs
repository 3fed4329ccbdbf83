//! Reads the files that commands import.

use anyhow::{Context, Result, ensure};
use encoding_rs_io::DecodeReaderBytesBuilder;
use std::fs::File;
use std::io::{Read, stdin};
use std::path::Path;

const FILE_BYTES_MAX: u64 = 64 << 20;
const DECODER_BUFFER_BYTES: usize = 256 << 10;

/// `-` is stdin. Errors name the file.
pub(crate) fn parse_file<T>(path: &Path, parse: impl FnOnce(&str) -> Result<T>) -> Result<T> {
    parse_bytes(path, |bytes| {
        parse(str::from_utf8(bytes).context("it is not UTF-8 text")?)
    })
}

/// As [`parse_file`], for a format in which not all text must be UTF-8.
pub(crate) fn parse_bytes<T>(path: &Path, parse: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
    let (bytes, name) = if path == Path::new("-") {
        (read(stdin()), "stdin".to_owned())
    } else {
        let file = File::open(path).map_err(Into::into);
        (file.and_then(read), path.display().to_string())
    };
    (bytes.and_then(|it| parse(&it))).with_context(|| format!("cannot import {name}"))
}

/// Removes a byte order mark, and converts UTF-16 that has one to UTF-8. Other bytes pass unchanged.
pub(crate) fn decode_text(reader: impl Read) -> impl Read {
    let decoder = DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build_with_buffer(reader, vec![0; DECODER_BUFFER_BYTES]);
    decoder.expect("the buffer should hold a character")
}

fn read(reader: impl Read) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let length = decode_text(reader)
        .take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)?;
    ensure!(
        (length as u64) < FILE_BYTES_MAX,
        "it is larger than {} MiB",
        FILE_BYTES_MAX >> 20
    );
    Ok(bytes)
}
