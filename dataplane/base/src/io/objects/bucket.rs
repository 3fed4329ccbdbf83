//! Builds the `object_store` client of a bucket, and builds it again when its keys file changes.
//!
//! With a keys file, a client reads no cloud's variables and never asks a metadata service.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{
    AzureAccessKey, AzureConfigKey, AzureCredential, MicrosoftAzureBuilder, split_sas,
};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore, RetryConfig, StaticCredentialProvider};

use super::client::{UploadOptions, convert};
use super::keys::KeysFile;
use super::transport::Connector;

/// Short, because the callers retry too, and report a failure only when they see it.
const RETRIES_MAX: usize = 3;
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bucket {
    pub provider: Provider,
    /// In Azure, that of the container.
    pub name: String,
    pub prefix: String,
    /// `None` for the provider's own.
    pub endpoint: Option<String>,
    /// `None`: use the provider's variables, or else the metadata service of the container or instance.
    pub keys: Option<KeysFile>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Provider {
    S3 {
        region: Option<String>,
        /// The bucket's name goes in the host name instead of the path.
        is_virtual_hosted: bool,
    },
    Azure {
        account: String,
    },
    Google,
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Bucket { name, prefix, .. } = self;
        match &self.provider {
            Provider::S3 { .. } => write!(f, "s3://{name}/{prefix}"),
            Provider::Azure { account } => write!(f, "az://{account}/{name}/{prefix}"),
            Provider::Google => write!(f, "gs://{name}/{prefix}"),
        }
    }
}

impl Bucket {
    /// Fails if the keys file is not in the provider's format.
    pub fn check_keys(&self) -> io::Result<()> {
        match (&self.provider, &self.keys) {
            (_, None) => Ok(()),
            (Provider::S3 { .. }, Some(keys)) => s3_with_keys(keys).map(drop),
            (Provider::Azure { .. }, Some(keys)) => azure_credential(keys).map(drop),
            (Provider::Google, Some(keys)) => google_with_keys(keys).map(drop),
        }
    }

    /// Sends no request.
    pub(super) fn client(&self, options: &UploadOptions) -> io::Result<Arc<dyn ObjectStore>> {
        // It fails if there is a default already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let client = match &self.provider {
            Provider::S3 {
                region,
                is_virtual_hosted,
            } => self.s3(region.as_deref(), *is_virtual_hosted, options)?,
            Provider::Azure { account } => self.azure(account)?,
            Provider::Google => self.google()?,
        };
        let prefix = Path::parse(&self.prefix).map_err(failed)?;
        Ok(Arc::new(PrefixStore::new(client, prefix)))
    }

    /// `None` if the keys are the same.
    pub(super) fn reload(
        mut self,
        options: &UploadOptions,
    ) -> io::Result<Option<(Bucket, Arc<dyn ObjectStore>)>> {
        let Some(old) = &self.keys else {
            return Ok(None);
        };
        // A pipe can be read only once.
        if !old.path.metadata().map_err(|it| old.invalid(it))?.is_file() {
            return Ok(None);
        }
        let new = KeysFile::read(&old.path).map_err(|it| old.invalid(it))?;
        if new == *old {
            return Ok(None);
        }
        self.keys = Some(new);
        let client = self.client(options)?;
        Ok(Some((self, client)))
    }

    fn s3(
        &self,
        region: Option<&str>,
        is_virtual_hosted: bool,
        options: &UploadOptions,
    ) -> io::Result<Box<dyn ObjectStore>> {
        let mut builder = match &self.keys {
            Some(keys) => s3_with_keys(keys)?,
            None => AmazonS3Builder::from_env(),
        };
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_allow_http(is_plaintext(endpoint));
            builder = builder.with_endpoint(endpoint);
        }
        if is_virtual_hosted {
            builder = builder.with_virtual_hosted_style_request(true);
            // The crate puts the bucket only into AWS's own host names.
            let endpoint = (builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint))
                .or_else(|| builder.get_config_value(&AmazonS3ConfigKey::Endpoint));
            if let Some(endpoint) = endpoint {
                let endpoint = with_bucket_in_host(&endpoint, &self.name)?;
                builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
            }
        }
        if let Some(region) = region {
            builder = builder.with_region(region);
        }
        for (key, value) in [
            ("server_side_encryption", &options.encryption),
            ("sse_kms_key_id", &options.kms_key),
        ] {
            if let Some(value) = value {
                builder = builder.with_config(key.parse().map_err(failed)?, value);
            }
        }
        if options.has_checksums {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        let builder = builder
            // The crate panics if the response to a batch deletion names a key that was not in the request.
            .with_disable_bulk_delete(true)
            .with_bucket_name(&self.name)
            .with_http_connector(Connector)
            .with_retry(retries());
        Ok(Box::new(builder.build().map_err(failed)?))
    }

    fn azure(&self, account: &str) -> io::Result<Box<dyn ObjectStore>> {
        let mut builder = match &self.keys {
            Some(keys) => {
                let credential = StaticCredentialProvider::new(azure_credential(keys)?);
                MicrosoftAzureBuilder::new().with_credentials(Arc::new(credential))
            }
            None => MicrosoftAzureBuilder::from_env(),
        };
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_allow_http(is_plaintext(endpoint));
            builder = builder.with_config(AzureConfigKey::Endpoint, endpoint);
        }
        let builder = builder
            .with_account(account)
            .with_container_name(&self.name)
            .with_http_connector(Connector)
            .with_retry(retries());
        Ok(Box::new(builder.build().map_err(failed)?))
    }

    fn google(&self) -> io::Result<Box<dyn ObjectStore>> {
        let mut builder = match &self.keys {
            Some(keys) => google_with_keys(keys)?,
            None => GoogleCloudStorageBuilder::from_env(),
        };
        if let Some(endpoint) = &self.endpoint {
            let allow_http = GoogleConfigKey::Client(ClientConfigKey::AllowHttp);
            builder = builder.with_config(allow_http, is_plaintext(endpoint).to_string());
            builder = builder.with_base_url(endpoint);
        }
        let builder = builder
            .with_bucket_name(&self.name)
            .with_http_connector(Connector)
            .with_retry(retries());
        Ok(Box::new(builder.build().map_err(failed)?))
    }
}

fn s3_with_keys(keys: &KeysFile) -> io::Result<AmazonS3Builder> {
    let builder = AmazonS3Builder::new()
        .with_access_key_id(keys.required("aws_access_key_id")?)
        .with_secret_access_key(keys.required("aws_secret_access_key")?);
    Ok(match keys.optional("aws_session_token")? {
        Some(token) => builder.with_token(token),
        None => builder,
    })
}

fn google_with_keys(keys: &KeysFile) -> io::Result<GoogleCloudStorageBuilder> {
    // The JSON parser's error would repeat a file that is one string.
    if !keys.text.trim_start().starts_with('{') {
        return Err(keys.invalid("it is not the JSON key of a service account"));
    }
    Ok(GoogleCloudStorageBuilder::new().with_service_account_key(&keys.text))
}

/// The names are those of the Azure CLI's variables.
fn azure_credential(keys: &KeysFile) -> io::Result<AzureCredential> {
    let key = keys.optional("azure_storage_key")?;
    match (key, keys.optional("azure_storage_sas_token")?) {
        (Some(key), None) => AzureAccessKey::try_new(key)
            .map(AzureCredential::AccessKey)
            .map_err(|_| keys.invalid("azure_storage_key is not Base64")),
        (None, Some(token)) => split_sas(token)
            .map(AzureCredential::SASToken)
            .map_err(|_| keys.invalid("azure_storage_sas_token is not a query string")),
        _ => Err(keys.invalid("it must have either azure_storage_key or azure_storage_sas_token")),
    }
}

fn with_bucket_in_host(endpoint: &str, bucket: &str) -> io::Result<String> {
    let changed = reqwest::Url::parse(endpoint).ok().and_then(|mut url| {
        let host = format!("{bucket}.{}", url.domain()?);
        url.set_host(Some(&host)).ok()?;
        Some(url.as_str().trim_end_matches('/').to_owned())
    });
    let text = "--tiered-virtual-hosted needs an endpoint with a host name, not an IP address";
    changed.ok_or_else(|| io::Error::other(text))
}

fn is_plaintext(endpoint: &str) -> bool {
    endpoint.starts_with("http://")
}

fn retries() -> RetryConfig {
    RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    }
}

pub(super) fn failed(error: impl Into<object_store::Error>) -> io::Error {
    io::Error::other(convert(error.into()))
}
