//! Reads certificates and private keys from PEM files, for the control plane and for a broker's listeners.
//!
//! Each error is one line that names the file and, for a format that is not supported, the command that converts it.

use crate::{parse, secret};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Certificates take a few KiB each.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Modification time, length and inode: it changes when a file is rewritten or replaced, or when a symbolic link to it is swapped.
pub type Stamp = Option<(i64, i64, u64, u64)>;

pub fn stamp(path: &Path) -> Stamp {
    let file = fs::metadata(path).ok()?;
    Some((file.mtime(), file.mtime_nsec(), file.size(), file.ino()))
}

/// At least one certificate, in the order of the file.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let (text, _) = read(path)?;
    match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(certificates) if !certificates.is_empty() => Ok(certificates),
        _ => Err(format!(
            "the TLS file {} holds no certificate in PEM format",
            path.display()
        )),
    }
}

/// The trust anchors of `certificates`, which were read from `path`.
pub fn roots(path: &Path, certificates: &[CertificateDer<'_>]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for root in certificates {
        roots.add(root.clone()).map_err(|error| {
            let shown = path.display();
            format!("the TLS CA file {shown} contains an invalid certificate: {error}")
        })?;
    }
    Ok(roots)
}

/// The first key of the file, as PKCS#8, PKCS#1 or SEC1.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let shown = path.display();
    let (text, mode) = read(path)?;
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(format!(
            "the TLS key file {shown} holds an encrypted key, which is not supported: decrypt it with `openssl pkey -in {shown} -out key.pem`"
        ));
    }
    let key = PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|_| format!("the TLS key file {shown} holds no private key in PEM format"))?;
    secret::check_private("TLS key file", path, mode)?;
    Ok(key)
}

/// The text and the mode of a file.
fn read(path: &Path) -> Result<(String, u32), String> {
    let failed = |error: io::Error| format!("cannot read the TLS file {}: {error}", path.display());
    let file = File::open(path).map_err(failed)?;
    let mode = file.metadata().map_err(failed)?.mode();
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX)
        .read_to_end(&mut bytes)
        .map_err(failed)?;
    if let Some(error) = binary_format(path, &bytes) {
        return Err(error);
    }
    // In a chain that was concatenated from several files, each certificate may follow a byte order mark.
    let text = parse::without_bom(&bytes);
    Ok((String::from_utf8_lossy(&text).replace('\u{feff}', ""), mode))
}

/// The error for a file in one of the binary formats that Kafka or other servers read.
fn binary_format(path: &Path, bytes: &[u8]) -> Option<String> {
    let shown = path.display();
    let (format, command) = match bytes {
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => (
            "JKS",
            format!(
                "keytool -importkeystore -srckeystore {shown} -destkeystore store.p12 -deststoretype PKCS12 && openssl pkcs12 -in store.p12 -nodes -out store.pem"
            ),
        ),
        // A sequence that starts with version 3, in each of the encodings of its length.
        [0x30, 0x80, 2, 1, 3, ..]
        | [0x30, 0x81, _, 2, 1, 3, ..]
        | [0x30, 0x82, _, _, 2, 1, 3, ..]
        | [0x30, 0x83, _, _, _, 2, 1, 3, ..] => (
            "PKCS12",
            format!("openssl pkcs12 -in {shown} -nodes -out store.pem"),
        ),
        [0x30, 0x82, _, _, 0x30, ..] => (
            "DER",
            format!("openssl x509 -inform DER -in {shown} -out certificate.pem"),
        ),
        _ => return None,
    };
    Some(format!(
        "the TLS file {shown} is in {format} format, but only PEM is supported: convert it with `{command}`"
    ))
}
