//! Detects changed TLS files, and reads those that need no password. [`Store`] does the parsing.

use super::{Store, is_ca};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Modification time, length and inode: it changes when a file is rewritten or replaced, or when a symbolic link to it is swapped.
pub type Stamp = Option<(i64, i64, u64, u64)>;

pub fn stamp(path: &Path) -> Stamp {
    let file = fs::metadata(path).ok()?;
    Some((file.mtime(), file.mtime_nsec(), file.size(), file.ino()))
}

/// At least one certificate, in the order of the file.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    Store::open(path, None)?.chain()
}

/// The CAs among `certificates`, which were read from `path`.
pub fn roots(path: &Path, certificates: &[CertificateDer<'_>]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for root in certificates.iter().filter(|it| is_ca(it)) {
        roots.add(root.clone()).map_err(|error| {
            let shown = path.display();
            format!("the TLS CA file {shown} contains an invalid certificate: {error}")
        })?;
    }
    Ok(roots)
}

/// The first key of the file, as PKCS#8, PKCS#1 or SEC1.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    Store::open(path, None)?.private_key(None)
}
