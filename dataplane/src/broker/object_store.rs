//! The settings that name the object store of tiered storage, and the test that `check` runs against it.

use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use clap::builder::BoolishValueParser;
use dataplane_base::io::objects::CHECK_DIRECTORY;
use dataplane_base::io::objects::bucket::{Bucket, Provider};
use dataplane_base::io::objects::keys::KeysFile;
use process_support::parse;

use crate::io::objects::client::{StoreClient, StoreConfig, StoreThreads, UploadOptions};
use crate::io::objects::{Cause, ObjectStore, StoreError};
use crate::log::remote::snapshot::{OWNER, decode_owner};
use crate::log::remote::store::corrupt;

const STORE_FORMS: &str = "--tiered-store must be s3://BUCKET, gs://BUCKET or az://ACCOUNT/CONTAINER, each with an optional /PREFIX, or a directory";

// A doc comment here would become the help text of the command.
#[derive(Args, Debug, Clone)]
pub struct StoreSettings {
    /// Object store for tiered topics: s3://BUCKET, gs://BUCKET or az://ACCOUNT/CONTAINER, each with an optional /PREFIX, or a directory that all brokers share [default: none]
    #[arg(long, global = true, env = "MILLRACE_TIERED_STORE", value_name = "STORE", value_parser = parse::path())]
    tiered_store: Option<PathBuf>,
    /// URL of the store's server [default: that of AWS, Google Cloud or Azure]
    #[arg(
        long,
        global = true,
        env = "MILLRACE_TIERED_ENDPOINT",
        value_name = "URL"
    )]
    tiered_endpoint: Option<String>,
    /// Region of the S3 bucket [default: us-east-1]
    #[arg(
        long,
        global = true,
        env = "MILLRACE_TIERED_REGION",
        value_name = "REGION"
    )]
    tiered_region: Option<String>,
    /// Put the S3 bucket's name in the host name instead of the path
    #[arg(
        long,
        global = true,
        env = "MILLRACE_TIERED_VIRTUAL_HOSTED",
        value_name = "BOOL"
    )]
    #[arg(value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tiered_virtual_hosted: Option<bool>,
    /// File with the store's credentials, which is read again when it changes. S3: the lines aws_access_key_id=, aws_secret_access_key= and optionally aws_session_token=. Azure: azure_storage_key= or azure_storage_sas_token=. Google: a service account's JSON key
    #[arg(long, global = true, env = "MILLRACE_TIERED_KEYS_FILE", value_name = "FILE", value_parser = parse::path())]
    tiered_keys_file: Option<PathBuf>,
    /// Take credentials from the AWS_*, AZURE_* or GOOGLE_* variables, or else from the metadata service of the container or instance
    #[arg(
        long,
        global = true,
        env = "MILLRACE_TIERED_INSTANCE_CREDENTIALS",
        value_name = "BOOL"
    )]
    #[arg(value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tiered_instance_credentials: Option<bool>,
    /// Server-side encryption to request for each object [default: the bucket's]
    #[arg(
        long,
        global = true,
        env = "MILLRACE_TIERED_ENCRYPTION",
        value_name = "KIND"
    )]
    #[arg(value_parser = ["AES256", "aws:kms", "aws:kms:dsse"])]
    tiered_encryption: Option<String>,
    /// Id or ARN of the KMS key; it implies the encryption aws:kms [default: the account's key for S3]
    #[arg(
        long,
        global = true,
        env = "MILLRACE_TIERED_KMS_KEY",
        value_name = "KEY"
    )]
    tiered_kms_key: Option<String>,
    /// Send a SHA-256 checksum with each object, as a bucket with Object Lock demands
    #[arg(
        long,
        global = true,
        env = "MILLRACE_TIERED_CHECKSUMS",
        value_name = "BOOL"
    )]
    #[arg(value_parser = BoolishValueParser::new())]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tiered_checksums: Option<bool>,
}

impl StoreSettings {
    /// The variables of the AWS libraries stand in for settings that are not given.
    pub fn upload_options(&self) -> anyhow::Result<UploadOptions> {
        let variable = |name| std::env::var(name).ok().filter(|it| !it.is_empty());
        let mut options = UploadOptions::default();
        let key = self
            .tiered_kms_key
            .clone()
            .or_else(|| variable("AWS_SSE_KMS_KEY_ID"));
        options.kms_key = key.map(|it| it.trim().to_owned());
        options.encryption = (self.tiered_encryption.clone())
            .or_else(|| variable("AWS_SERVER_SIDE_ENCRYPTION"))
            .or_else(|| options.kms_key.as_ref().map(|_| "aws:kms".to_owned()));
        let is_requested = || variable("AWS_CHECKSUM_ALGORITHM").is_some();
        options.has_checksums = self.tiered_checksums.unwrap_or_else(is_requested);
        ensure!(
            options.kms_key.is_none() || options.encryption.as_deref() != Some("AES256"),
            "--tiered-kms-key needs --tiered-encryption aws:kms or aws:kms:dsse"
        );
        Ok(options)
    }

    pub fn resolve(&self) -> anyhow::Result<Option<StoreConfig>> {
        let store = self.tiered_store.as_deref();
        let text = store.and_then(Path::to_str).unwrap_or_default().trim();
        let Some((scheme, location)) = text.split_once("://") else {
            let uses_bucket = self.tiered_endpoint.is_some() || self.tiered_keys_file.is_some();
            ensure!(
                !uses_bucket,
                "--tiered-endpoint and --tiered-keys-file need --tiered-store s3://BUCKET, gs://BUCKET or az://ACCOUNT/CONTAINER"
            );
            return store.map(directory).transpose();
        };
        let (provider, location) = match scheme.to_ascii_lowercase().as_str() {
            "s3" => (self.s3()?, location),
            "gs" => (Provider::Google, location),
            "az" => {
                let (account, location) = location.split_once('/').context(STORE_FORMS)?;
                ensure!(is_name(account), STORE_FORMS);
                let account = account.to_owned();
                (Provider::Azure { account }, location)
            }
            _ => bail!(STORE_FORMS),
        };
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        ensure!(is_name(name), STORE_FORMS);
        if let Some(flag) = self.s3_flag() {
            let is_s3 = matches!(provider, Provider::S3 { .. });
            ensure!(is_s3, "--tiered-{flag} applies only to an s3:// store");
        }
        let keys = match (&self.tiered_keys_file, self.tiered_instance_credentials) {
            (Some(_), Some(true)) | (None, None | Some(false)) => {
                bail!("a bucket needs either --tiered-keys-file or --tiered-instance-credentials")
            }
            (Some(file), _) => Some(
                KeysFile::read(file)
                    .with_context(|| format!("cannot use --tiered-keys-file {}", file.display()))?,
            ),
            (None, Some(true)) => None,
        };
        let bucket = Bucket {
            provider,
            name: name.to_owned(),
            prefix: prefix.trim_matches('/').to_owned(),
            endpoint: self.tiered_endpoint.as_deref().map(endpoint).transpose()?,
            keys,
        };
        bucket.check_keys()?;
        Ok(Some(StoreConfig::Bucket(bucket)))
    }

    fn s3(&self) -> anyhow::Result<Provider> {
        let region = self.tiered_region.as_deref().map(str::trim);
        ensure!(
            region.is_none_or(is_name),
            "--tiered-region must be a name such as eu-west-1"
        );
        Ok(Provider::S3 {
            region: region.map(str::to_owned),
            is_virtual_hosted: self.tiered_virtual_hosted == Some(true),
        })
    }

    /// The first given setting that only S3 has.
    fn s3_flag(&self) -> Option<&'static str> {
        let flags = [
            ("region", self.tiered_region.is_some()),
            ("virtual-hosted", self.tiered_virtual_hosted == Some(true)),
            ("encryption", self.tiered_encryption.is_some()),
            ("kms-key", self.tiered_kms_key.is_some()),
            ("checksums", self.tiered_checksums == Some(true)),
        ];
        let mut flags = flags.into_iter();
        flags.find_map(|(flag, is_given)| is_given.then_some(flag))
    }
}

fn is_name(text: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    !text.is_empty() && text.chars().all(is_allowed)
}

/// It is never created: an unmounted volume must not count as an empty store.
fn directory(path: &Path) -> anyhow::Result<StoreConfig> {
    let shown = path.display();
    ensure!(path.is_dir(), "--tiered-store: {shown} is not a directory");
    Ok(StoreConfig::Directory(path.to_owned()))
}

/// The error does not repeat the URL, which may hold a password.
fn endpoint(text: &str) -> anyhow::Result<String> {
    let url = reqwest::Url::parse(text.trim()).ok().filter(|url| {
        let has_extras = url.as_str().contains(['@', '?', '#']);
        matches!(url.scheme(), "http" | "https") && !has_extras
    });
    let url = url.context("--tiered-endpoint must be http://HOST[:PORT] or https://HOST[:PORT]")?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Creates, reads, lists and deletes one small object. Returns the id of the cluster that the store belongs to.
pub(super) fn probe(
    config: &StoreConfig,
    options: &UploadOptions,
) -> Result<Option<String>, StoreError> {
    let store = StoreClient::open_with(config, options, StoreThreads::FEW)
        .map_err(|error| Cause::Unavailable.error(error))?;
    let part = format!("{:016x}", RandomState::new().hash_one(CHECK_DIRECTORY));
    let name = format!("{CHECK_DIRECTORY}/{part}");
    futures::executor::block_on(async {
        store.create(name.clone(), b"first".to_vec()).await?;
        let repeated = store.create(name.clone(), b"second".to_vec()).await;
        let read = repeated.and(store.get(name.clone(), None).await);
        let listed = store.list(CHECK_DIRECTORY.to_owned()).await;
        store.delete(vec![name]).await?;
        let fault = match &*read? {
            b"first" if listed?.contains(&part) => return read_owner(&store).await,
            b"second" => "the store ignores conditional writes (If-None-Match)",
            _ => "the store did not return what was written",
        };
        Err(Cause::Corrupt.error(fault))
    })
}

/// `None` if no cluster has used the store.
pub(super) async fn read_owner(store: &dyn ObjectStore) -> Result<Option<String>, StoreError> {
    match store.get(OWNER.to_owned(), None).await {
        Err(error) if error.cause == Cause::NotFound => Ok(None),
        read => (decode_owner(&read?).map(Some)).map_err(|error| corrupt(OWNER, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_plain_url() {
        assert_eq!(endpoint(" http://s3:9000/ ").unwrap(), "http://s3:9000");
        for text in ["s3:9000", "ftp://s3", "https://user:hidden@s3", ""] {
            assert!(!endpoint(text).unwrap_err().to_string().contains("hidden"));
        }
    }
}
