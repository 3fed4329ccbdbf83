//! The settings that name the object store of tiered storage, and the test that `check` runs against it.

use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use clap::builder::BoolishValueParser;
use dataplane_base::io::objects::CHECK_DIRECTORY;
use process_support::parse;

use crate::io::objects::client::{
    AccessKeys, StoreClient, StoreConfig, StoreThreads, UploadOptions,
};
use crate::io::objects::{Cause, ObjectStore, StoreError};
use crate::log::remote::snapshot::{OWNER, decode_owner};
use crate::log::remote::store::corrupt;

// A doc comment here would become the help text of the command.
#[derive(Args, Debug, Clone)]
pub struct StoreSettings {
    /// Object store for tiered topics: s3://BUCKET[/PREFIX], or a directory that all brokers share [default: none]
    #[arg(long, global = true, env = "MILLRACE_TIERED_STORE", value_name = "STORE", value_parser = parse::path())]
    tiered_store: Option<PathBuf>,
    /// URL of an S3-compatible server [default: AWS]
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
    /// File with the lines aws_access_key_id=, aws_secret_access_key= and optionally aws_session_token=
    #[arg(long, global = true, env = "MILLRACE_TIERED_KEYS_FILE", value_name = "FILE", value_parser = parse::path())]
    tiered_keys_file: Option<PathBuf>,
    /// Take S3 credentials from the AWS_* variables, or else from the metadata service of the container or instance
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
            let uses_s3 = self.tiered_endpoint.is_some() || self.tiered_keys_file.is_some();
            ensure!(
                !uses_s3,
                "--tiered-endpoint and --tiered-keys-file need --tiered-store s3://BUCKET"
            );
            return store.map(directory).transpose();
        };
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let is_name = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
        ensure!(
            scheme.eq_ignore_ascii_case("s3") && !bucket.is_empty() && bucket.chars().all(is_name),
            "--tiered-store must be s3://BUCKET, s3://BUCKET/PREFIX or a directory"
        );
        let keys = match (&self.tiered_keys_file, self.tiered_instance_credentials) {
            (Some(_), Some(true)) | (None, None | Some(false)) => {
                bail!(
                    "an S3 store needs either --tiered-keys-file or --tiered-instance-credentials"
                )
            }
            (Some(file), _) => Some(read_keys(file)?),
            (None, Some(true)) => None,
        };
        let region = self.tiered_region.as_deref().map(str::trim);
        ensure!(
            region.is_none_or(|it| !it.is_empty() && it.chars().all(is_name)),
            "--tiered-region must be a name such as eu-west-1"
        );
        Ok(Some(StoreConfig::S3 {
            bucket: bucket.to_owned(),
            prefix: prefix.trim_matches('/').to_owned(),
            endpoint: self.tiered_endpoint.as_deref().map(endpoint).transpose()?,
            region: region.map(str::to_owned),
            keys,
        }))
    }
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

fn read_keys(file: &Path) -> anyhow::Result<AccessKeys> {
    let context = || format!("cannot use --tiered-keys-file {}", file.display());
    let bytes = std::fs::read(file).with_context(context)?;
    parse_keys(&String::from_utf8_lossy(&parse::without_bom(&bytes))).with_context(context)
}

/// Takes an AWS credentials file with one profile, and an environment file. No error repeats a value.
fn parse_keys(text: &str) -> anyhow::Result<AccessKeys> {
    let value = |name: &str| {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        let is_named = |key: &str| {
            let key = key.trim().trim_start_matches("export ").trim();
            key.eq_ignore_ascii_case(name)
        };
        let mut values = pairs.filter(|(key, _)| is_named(key));
        let first = values
            .next()
            .map(|(_, it)| it.trim().trim_matches(['"', '\'']));
        ensure!(values.next().is_none(), "it has {name} more than once");
        let is_valid = |it: &str| !it.is_empty() && it.chars().all(|it| it.is_ascii_graphic());
        ensure!(
            first.is_none_or(is_valid),
            "{name} is empty, or has a space or a character that is not ASCII"
        );
        Ok(first.map(str::to_owned))
    };
    let required = |name| value(name)?.with_context(|| format!("it has no {name}"));
    Ok(AccessKeys {
        id: required("aws_access_key_id")?,
        secret: required("aws_secret_access_key")?,
        session_token: value("aws_session_token")?,
    })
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
    fn keys_are_read_as_people_write_them() {
        for text in [
            "[default]\r\naws_access_key_id = id\r\n# aws_secret_access_key = old\r\naws_secret_access_key = se=cret\r\n",
            "export AWS_ACCESS_KEY_ID=\"id\"\nAWS_SECRET_ACCESS_KEY='se=cret'",
        ] {
            let keys = parse_keys(text).unwrap();
            assert_eq!((&*keys.id, &*keys.secret), ("id", "se=cret"));
        }
        for (text, reason) in [
            ("aws_access_key_id=hidden", "no aws_secret_access_key"),
            ("aws_access_key_id=hidden x", "a space"),
            ("aws_access_key_id=hidden\naws_access_key_id=b", "once"),
        ] {
            let error = parse_keys(text).unwrap_err().to_string();
            assert!(error.contains(reason) && !error.contains("hidden"));
        }
    }

    #[test]
    fn an_endpoint_is_a_plain_url() {
        assert_eq!(endpoint(" http://s3:9000/ ").unwrap(), "http://s3:9000");
        for text in ["s3:9000", "ftp://s3", "https://user:hidden@s3", ""] {
            assert!(!endpoint(text).unwrap_err().to_string().contains("hidden"));
        }
    }
}
