//! The directory that `setup` writes, and the names that its files share.

use crate::certificates::{Authority, Issued};
use crate::files::replace_file;
use anyhow::{Context, Result, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use rcgen::KeyPair;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

pub(crate) const ADMINISTRATOR: &str = "admin";

/// The controllers trust every certificate of the first CA, so the listeners have their own.
pub(super) const AUTHORITIES: [&str; 2] = ["cluster", "listener"];

/// A directory that only its owner can enter.
pub(super) struct Directory(pub(super) PathBuf);

impl Directory {
    pub(super) fn create(path: PathBuf) -> Result<Directory> {
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&path);
        created.with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Directory(path))
    }

    pub(super) fn read(&self, name: &str) -> Result<Option<String>> {
        let path = self.0.join(name);
        match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read
                .map(Some)
                .with_context(|| format!("cannot read {}", path.display())),
        }
    }

    pub(super) fn write(&self, name: &str, text: &str) -> Result<()> {
        replace_file(&self.0.join(name), text, 0o600)
    }

    pub(super) fn read_or_create(
        &self,
        name: &str,
        create: impl FnOnce() -> Result<String>,
    ) -> Result<String> {
        if let Some(text) = self.read(name)? {
            return Ok(text);
        }
        let text = create()?;
        self.write(name, &text)?;
        Ok(text)
    }

    /// A directory serves one cluster, so that no two share their keys.
    pub(super) fn claim(&self, mode: &str) -> Result<()> {
        let stored = self.read_or_create("mode", || Ok(format!("{mode}\n")))?;
        ensure!(
            stored.trim() == mode,
            "{} is that of a {}; use another --dir",
            self.0.display(),
            stored.trim().escape_debug()
        );
        Ok(())
    }

    pub(super) fn random_text(&self, name: &str) -> Result<String> {
        let random = || Ok(BASE64_URL_SAFE_NO_PAD.encode(rand::random::<[u8; 32]>()) + "\n");
        self.read_or_create(name, random)
    }

    /// Also returns its certificate.
    pub(super) fn authority(&self, kind: &str) -> Result<(Authority, String)> {
        let [key_file, certificate_file] = ["key", "pem"].map(|it| format!("{kind}-ca.{it}"));
        let key = self.read_or_create(&key_file, || {
            // A new key would issue certificates that the cluster does not trust.
            ensure!(
                self.read(&certificate_file)?.is_none(),
                "{key_file} is missing in {}; restore it",
                self.0.display()
            );
            Ok(KeyPair::generate()?.serialize_pem())
        })?;
        let key = KeyPair::from_pem(&key).with_context(|| format!("{key_file} is damaged"))?;
        let authority = Authority::new(&format!("Millrace {kind} CA"), key);
        let certificate =
            self.read_or_create(&certificate_file, || Ok(authority.certificate()?))?;
        ensure!(
            authority.has_subject_of(&certificate),
            "{certificate_file} is not from `millrace setup`; with your own CA, issue the certificates yourself"
        );
        Ok((authority, certificate))
    }

    /// Keeps an existing certificate unless `renews` is set.
    pub(super) fn certify(
        &self,
        kind: &str,
        authority: &Authority,
        names: &[&str],
        renews: bool,
    ) -> Result<Issued> {
        let [key_file, certificate_file] = ["key", "pem"].map(|it| format!("{kind}.{it}"));
        if !renews
            && let Some(key) = self.read(&key_file)?
            && let Some(certificate) = self.read(&certificate_file)?
        {
            return Ok(Issued { key, certificate });
        }
        let issued = authority.issue(names, Some(CERTIFICATE_DAYS));
        let issued =
            issued.with_context(|| format!("cannot issue a certificate for {}", names[0]))?;
        self.write(&key_file, &issued.key)?;
        self.write(&certificate_file, &issued.certificate)?;
        Ok(issued)
    }
}

const CERTIFICATE_DAYS: u32 = 365;
