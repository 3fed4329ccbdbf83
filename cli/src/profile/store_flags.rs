//! The object store's settings as `profile create` and `setup` take them, for `restore --from-bucket`.

use super::{STORE, STORE_KEYS_FILE};
use anyhow::{Context, Result, ensure};
use clap::Args;
use process_support::parse;
use std::path::{Path, PathBuf};

/// The ids differ from the profile's keys, so that no profile supplies their defaults.
#[derive(Args)]
pub(crate) struct StoreFlags {
    /// The cluster's object store. This and the other --tiered flags are those of a broker
    #[arg(long = "tiered-store", value_name = "STORE")]
    location: Option<String>,
    /// The file with the store's credentials
    #[arg(long = "tiered-keys-file", value_name = "FILE", requires = "location", value_parser = parse::path())]
    keys_file: Option<PathBuf>,
    /// URL of the store's server
    #[arg(long = "tiered-endpoint", value_name = "URL", requires = "location")]
    endpoint: Option<String>,
    /// Region of the S3 bucket
    #[arg(long = "tiered-region", value_name = "REGION", requires = "location")]
    region: Option<String>,
    /// Put the S3 bucket's name in the host name
    #[arg(long = "tiered-virtual-hosted", requires = "location")]
    is_virtual_hosted: bool,
    /// Take the store's credentials from variables or the metadata service
    #[arg(
        long = "tiered-instance-credentials",
        requires = "location",
        conflicts_with = "keys_file"
    )]
    has_instance_credentials: bool,
    /// Server-side encryption to request for each object
    #[arg(long = "tiered-encryption", value_name = "KIND", requires = "location")]
    #[arg(value_parser = ["AES256", "aws:kms", "aws:kms:dsse"])]
    encryption: Option<String>,
    /// Id or ARN of the KMS key
    #[arg(long = "tiered-kms-key", value_name = "KEY", requires = "location")]
    kms_key: Option<String>,
    /// Send a SHA-256 checksum with each object
    #[arg(long = "tiered-checksums", requires = "location")]
    has_checksums: bool,
}

impl StoreFlags {
    /// Those that are given, by the keys of a profile and of a broker. Paths are absolute.
    pub(crate) fn values(&self) -> Result<Vec<(&'static str, String)>> {
        let Some(location) = &self.location else {
            return Ok(Vec::new());
        };
        let is_bucket = location.contains("://");
        ensure!(
            is_bucket == (self.keys_file.is_some() || self.has_instance_credentials),
            "a bucket needs either --tiered-keys-file or --tiered-instance-credentials, and a directory neither"
        );
        if let Some(file) = &self.keys_file {
            ensure!(file.exists(), "{} does not exist", file.display());
        }
        let location = if is_bucket {
            location.clone()
        } else {
            absolute(location.as_ref())?
        };
        let keys_file = self.keys_file.as_deref().map(absolute).transpose()?;
        let switch = |is_on: bool| is_on.then(|| "true".to_owned());
        let all = [
            (STORE, Some(location)),
            (STORE_KEYS_FILE, keys_file),
            ("tiered_endpoint", self.endpoint.clone()),
            ("tiered_region", self.region.clone()),
            ("tiered_virtual_hosted", switch(self.is_virtual_hosted)),
            (
                "tiered_instance_credentials",
                switch(self.has_instance_credentials),
            ),
            ("tiered_encryption", self.encryption.clone()),
            ("tiered_kms_key", self.kms_key.clone()),
            ("tiered_checksums", switch(self.has_checksums)),
        ];
        let given = all.into_iter().filter_map(|(key, it)| Some((key, it?)));
        Ok(given.collect())
    }
}

fn absolute(path: &Path) -> Result<String> {
    let path = std::path::absolute(path)?;
    Ok(path
        .to_str()
        .context("the path is not valid UTF-8")?
        .to_owned())
}
