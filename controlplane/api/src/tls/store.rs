//! Reads a keystore or a truststore in PEM or PKCS12 format, for servers and for the command-line client. The content decides the format.
//!
//! Each error is one line that names the store. It never quotes the content or a password.

use super::verifiers::public_key;
use super::{Truststore, algorithms, pkcs12};
use crate::secret;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use p12_keystore::Pkcs12Archive;
use p12_keystore::error::Error as Pkcs12Error;
use process_support::parse;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Certificates take a few KiB each.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// It has no `Debug`, because it may hold a key.
pub struct Store {
    /// The subject of error messages.
    name: String,
    content: Content,
    /// The path and the mode, if an unencrypted key in this file must be private.
    file: Option<(PathBuf, u32)>,
}

enum Content {
    Pem(String),
    Pkcs12(Pkcs12Archive),
}

impl Store {
    /// Reads a server's file. `password` is that of a PKCS12 store.
    pub fn open(path: &Path, password: Option<&str>) -> Result<Store, String> {
        let name = format!("the TLS file {}", path.display());
        let failed = |error: io::Error| format!("cannot read {name}: {error}");
        let file = File::open(path).map_err(failed)?;
        let mode = file.metadata().map_err(failed)?.mode();
        let mut bytes = Vec::new();
        let read = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
        if read.map_err(failed)? as u64 > FILE_BYTES_MAX {
            return Err(format!(
                "{name} is larger than {} MiB",
                FILE_BYTES_MAX >> 20
            ));
        }
        let mut store = Store::parse(name, &bytes, password)?;
        let is_encrypted = pkcs12::is_pkcs12(&bytes) && password.is_some_and(|it| !it.is_empty());
        store.file = (!is_encrypted).then(|| (path.to_owned(), mode));
        Ok(store)
    }

    /// `name` says where the bytes come from.
    pub fn parse(name: String, bytes: &[u8], password: Option<&str>) -> Result<Store, String> {
        let content = Content::parse(bytes, password).map_err(|why| format!("{name} {why}"))?;
        Ok(Store {
            name,
            content,
            file: None,
        })
    }

    /// The certificates of a keystore. There is at least one.
    pub fn chain(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        self.certificates(pkcs12::chain)
    }

    /// The entries of a truststore. There is at least one.
    pub fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, String> {
        self.certificates(pkcs12::trusted)
    }

    pub fn truststore(&self) -> Result<Arc<Truststore>, String> {
        Truststore::new(&self.trusted()?)
            .map_err(|error| format!("{} contains an invalid certificate: {error}", self.name))
    }

    /// The first key. `password` is that of an encrypted PKCS#8 key.
    pub fn private_key(&self, password: Option<&str>) -> Result<PrivateKeyDer<'static>, String> {
        let name = &self.name;
        let key = match &self.content {
            Content::Pkcs12(archive) => pkcs12::first_key(archive),
            Content::Pem(text) => match sections(text).find(|it| it.0.ends_with("PRIVATE KEY")) {
                Some(("ENCRYPTED PRIVATE KEY", der)) => return self.decrypt(der, password),
                Some((_, None)) if text.contains("4,ENCRYPTED") => {
                    return Err(format!(
                        "the key in {name} is encrypted in OpenSSL's traditional format: convert it with `openssl pkcs8 -topk8`, or decrypt it with `openssl pkey`"
                    ));
                }
                Some(("RSA PRIVATE KEY", Some(der))) => Some(PrivateKeyDer::Pkcs1(der.into())),
                Some(("EC PRIVATE KEY", Some(der))) => Some(PrivateKeyDer::Sec1(der.into())),
                Some((_, Some(der))) => Some(PrivateKeyDer::Pkcs8(der.into())),
                _ => None,
            },
        };
        let key =
            key.ok_or_else(|| format!("{name} holds no private key in PEM or PKCS12 format"))?;
        if let Some((path, mode)) = &self.file {
            secret::check_private("TLS key file", path, *mode)?;
        }
        Ok(key)
    }

    /// This store's key with `chain`, in which the key's certificate is moved to the front. `None` if it has no such certificate.
    pub fn identity(
        &self,
        mut chain: Vec<CertificateDer<'static>>,
        password: Option<&str>,
    ) -> Result<Option<CertifiedKey>, String> {
        let key = algorithms::signing_key(&self.private_key(password)?).ok_or_else(|| {
            format!("the key in {} is not supported: use RSA with 2048 to 4096 bits, ECDSA with P-256, P-384 or P-521, or Ed25519", self.name)
        })?;
        let own = key.public_key().map(|it| it.to_vec()).unwrap_or_default();
        let position = chain
            .iter()
            .position(|it| public_key(it).is_ok_and(|it| it[..] == own[..]));
        Ok(position.map(|position| {
            chain[..=position].reverse();
            CertifiedKey::new(chain, key)
        }))
    }

    fn decrypt(
        &self,
        der: Option<Vec<u8>>,
        password: Option<&str>,
    ) -> Result<PrivateKeyDer<'static>, String> {
        let key = pkcs12::decrypt_key(&der.unwrap_or_default(), password.unwrap_or_default());
        key.map_err(|error| {
            let why = match (error, password) {
                (Pkcs12Error::UnsupportedEncryptionScheme, _) => "its cipher is not supported: convert it with `openssl pkcs8 -topk8 -v2 aes256`",
                (_, None) => "no password is set: set ssl.key.password for a listener or a client, or decrypt it with `openssl pkey`",
                (_, Some(_)) => "ssl.key.password does not decrypt it",
            };
            format!("the key in {} is encrypted, and {why}", self.name)
        })
    }

    fn certificates(
        &self,
        select: fn(&Pkcs12Archive) -> Vec<CertificateDer<'static>>,
    ) -> Result<Vec<CertificateDer<'static>>, String> {
        let name = &self.name;
        let found: Option<Vec<_>> = match &self.content {
            Content::Pkcs12(archive) => Some(select(archive)),
            Content::Pem(text) => sections(text)
                .filter(|it| matches!(it.0, "CERTIFICATE" | "X509 CERTIFICATE"))
                .map(|it| it.1.map(CertificateDer::from))
                .collect(),
        };
        match found {
            None => Err(format!("{name} has a truncated or corrupt PEM certificate")),
            Some(found) if found.is_empty() => Err(format!(
                "{name} holds no certificate in PEM or PKCS12 format"
            )),
            Some(found) => Ok(found),
        }
    }
}

impl Content {
    fn parse(bytes: &[u8], password: Option<&str>) -> Result<Content, String> {
        if pkcs12::is_pkcs12(bytes) {
            let archive = Pkcs12Archive::from_pkcs12(bytes, password.unwrap_or_default());
            return archive.map(Content::Pkcs12).map_err(|error| match error {
                Pkcs12Error::MacError(_) => "is a PKCS12 store whose password is missing or wrong: set ssl.keystore.password or ssl.truststore.password for a listener or a client, or convert it with `openssl pkcs12 -nodes`".to_owned(),
                error => format!("is a corrupt or unsupported PKCS12 store ({error}): convert it with `openssl pkcs12 -nodes`"),
            });
        }
        match bytes {
            [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => Err(
                "is in JKS format: convert it with `keytool -importkeystore -srckeystore FILE -destkeystore store.p12 -deststoretype PKCS12`".to_owned(),
            ),
            [0x30, 0x82, _, _, 0x30, ..] => Err(
                "is in DER format: convert it with `openssl x509 -inform DER -in FILE -out certificate.pem`".to_owned(),
            ),
            _ => {
                // Comments and attributes between the sections may be in any encoding.
                let text = parse::text_lossy(bytes);
                // An entry that is commented out must not be trusted.
                let lines = text.split(['\r', '\n']).filter(|it| !it.trim_start().starts_with('#'));
                Ok(Content::Pem(lines.collect::<Vec<_>>().join("\n")))
            }
        }
    }
}

/// The label of each PEM section, and its bytes unless it is corrupt. As in Kafka, white space has no meaning: YAML indents PEM text, and
/// a properties file joins its lines.
fn sections(text: &str) -> impl Iterator<Item = (&str, Option<Vec<u8>>)> {
    text.split("-----BEGIN ").skip(1).filter_map(|section| {
        let (label, rest) = section.split_once("-----")?;
        let body = rest.split_once("-----END ");
        let body = body.map(|(body, _)| body.split_whitespace().collect::<String>());
        Some((label, body.and_then(|it| STANDARD.decode(it).ok())))
    })
}
