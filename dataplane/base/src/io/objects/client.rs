//! [`ObjectStore`] for a bucket and for a directory, through the `object_store` crate on threads of its own.

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::{self, Either};
use futures::{StreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{GetOptions, GetResult, GetResultPayload, ObjectStoreExt, PutMode};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use super::bucket::{Bucket, failed};
use super::buffers::BlockBuffers;
use super::{Cause, Encode, ObjectStore, StoreError, StoreFuture, large_file, leftovers, mounted};
use crate::io::{Buffer, Slice};

/// No object that a broker writes is so large.
const GET_BYTES_MAX: u64 = 128 << 20;
/// A few objects that cannot be deleted do not keep the others of a call from going.
const FAILED_DELETIONS_MAX: usize = 20;
/// S3 sends the last three with status 400.
const DENIALS: [&str; 5] = [
    "401 Unauthorized",
    "403 Forbidden",
    "ExpiredToken",
    "InvalidToken",
    "TokenRefreshRequired",
];
/// From a directory and from S3, for a range that starts beyond the end of a truncated object.
const INVALID_RANGES: [&str; 2] = ["Requested range was invalid", "416 Range Not Satisfiable"];
/// From S3 and Google Cloud Storage, and from Azure.
const MISSING_BUCKETS: [&str; 2] = ["<Code>NoSuchBucket<", "<Code>ContainerNotFound<"];
const ERROR_CHARS_MAX: usize = 500;
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreConfig {
    Directory(PathBuf),
    Bucket(Bucket),
}

/// The headers that an S3 bucket may demand of each upload.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UploadOptions {
    /// The value of `x-amz-server-side-encryption`.
    pub encryption: Option<String>,
    pub kms_key: Option<String>,
    /// A bucket with Object Lock needs them.
    pub has_checksums: bool,
}

impl fmt::Display for StoreConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreConfig::Directory(path) => path.display().fmt(f),
            StoreConfig::Bucket(bucket) => bucket.fmt(f),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct StoreThreads {
    network: usize,
    /// Each request to a directory occupies one. Idle ones end.
    files: usize,
}

impl StoreThreads {
    pub const FEW: StoreThreads = StoreThreads {
        network: 1,
        files: 4,
    };

    /// The most file threads cover one reader's read-ahead on a slow network file system. Each one's heap takes up to 2 MiB.
    pub fn for_broker(shards: usize, read_bytes_per_shard: usize) -> StoreThreads {
        StoreThreads {
            network: shards.div_ceil(2),
            files: (shards * read_bytes_per_shard / (2 << 20)).clamp(Self::FEW.files, 64),
        }
    }
}

/// Clones share the connections and the threads.
#[derive(Clone)]
pub struct StoreClient {
    store: CurrentClient,
    /// `None` for a bucket.
    directory: Option<PathBuf>,
    threads: Arc<Threads>,
    buffers: Arc<BlockBuffers>,
}

/// The client with the newest keys.
#[derive(Clone)]
struct CurrentClient(watch::Receiver<Arc<dyn object_store::ObjectStore>>);

impl CurrentClient {
    /// It takes a lock, so only the store's threads may call it.
    fn get(&self) -> Arc<dyn object_store::ObjectStore> {
        self.0.borrow().clone()
    }
}

struct SharedBytes(Arc<Vec<u8>>);

impl AsRef<[u8]> for SharedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

/// A runtime whose drop does not wait for a hung file system.
struct Threads(Option<Runtime>);

impl Drop for Threads {
    fn drop(&mut self) {
        self.0
            .take()
            .into_iter()
            .for_each(Runtime::shutdown_background);
    }
}

impl StoreClient {
    /// Sends no request. The threads may use the same cores as the caller, so call it before pinning.
    pub fn open(config: &StoreConfig, threads: StoreThreads) -> io::Result<StoreClient> {
        StoreClient::open_with(config, &UploadOptions::default(), threads)
    }

    /// As [`StoreClient::open`]. Only S3 uses the options.
    pub fn open_with(
        config: &StoreConfig,
        options: &UploadOptions,
        threads: StoreThreads,
    ) -> io::Result<StoreClient> {
        let runtime = Builder::new_multi_thread()
            .worker_threads(threads.network)
            .max_blocking_threads(threads.files)
            .thread_name("object-store")
            .enable_all()
            .build()?;
        let (client, directory) = match config {
            StoreConfig::Directory(path) => {
                let files = LocalFileSystem::new_with_prefix(path).map_err(failed)?;
                let files = files.with_fsync(true).with_automatic_cleanup(true);
                (Arc::new(files) as _, Some(path.clone()))
            }
            StoreConfig::Bucket(bucket) => (bucket.client(options)?, None),
        };
        let (clients, current) = watch::channel(client);
        if let StoreConfig::Bucket(bucket) = config
            && bucket.keys.is_some()
        {
            runtime.spawn(follow_keys_file(bucket.clone(), options.clone(), clients));
        }
        Ok(StoreClient {
            store: CurrentClient(current),
            directory,
            threads: Arc::new(Threads(Some(runtime))),
            buffers: Arc::default(),
        })
    }

    /// A clone with read buffers of its own.
    pub fn for_shard(&self) -> StoreClient {
        StoreClient {
            buffers: Arc::default(),
            ..self.clone()
        }
    }

    /// A write to a directory succeeds only if the right store has the object afterwards.
    fn run_write<T: Send + 'static>(
        &self,
        name: String,
        write: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> StoreFuture<T> {
        let root = self.directory.clone();
        self.run(async move {
            is_in_directory(root.as_ref(), &name).await?;
            let written = write.await?;
            if is_in_directory(root.as_ref(), &name).await? == Some(false) {
                return Err(remounted(&name));
            }
            Ok(written)
        })
    }

    /// Runs `remove` on this directory of a directory store.
    fn run_removal(
        &self,
        root: PathBuf,
        directory: String,
        remove: impl FnOnce(&std::path::Path) -> io::Result<()> + Send + 'static,
    ) -> StoreFuture<()> {
        self.run(async move {
            is_in_directory(Some(&root), &directory).await?;
            let path = root.join(&directory);
            let removed = tokio::task::spawn_blocking(move || remove(&path)).await;
            let removed = removed.unwrap_or_else(|error| Err(io::Error::other(error)));
            removed
                .map_err(|it| Cause::Unavailable.error(format!("cannot clear {directory}: {it}")))
        })
    }

    /// Dropping the returned future cancels the request.
    fn run<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> StoreFuture<T> {
        let (mut sender, receiver) = oneshot::channel();
        if let Some(runtime) = &self.threads.0 {
            runtime.spawn(async move {
                let result = match future::select(Box::pin(request), sender.cancellation()).await {
                    Either::Left((result, _)) => result,
                    Either::Right(_) => return,
                };
                // The caller may have gone since.
                let _ = sender.send(result);
            });
        }
        let stopped = |_| Err(Cause::Unavailable.error("the store's client has stopped"));
        Box::pin(async move { receiver.await.unwrap_or_else(stopped) })
    }
}

/// Publishes a new client whenever the keys file holds other keys. After an error the previous
/// keys stay in use.
async fn follow_keys_file(
    mut bucket: Bucket,
    options: UploadOptions,
    clients: watch::Sender<Arc<dyn object_store::ObjectStore>>,
) {
    let mut last_error = None;
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let (current, options) = (bucket.clone(), options.clone());
        let reloading = tokio::task::spawn_blocking(move || current.reload(&options));
        match reloading.await.unwrap_or_else(|it| Err(it.into())) {
            Ok(None) => last_error = None,
            Ok(Some((reloaded, client))) => {
                bucket = reloaded;
                last_error = None;
                clients.send_replace(client);
                tracing::info!("reloaded the object store's keys file");
            }
            Err(error) => {
                let error = error.to_string();
                if last_error.as_ref() != Some(&error) {
                    tracing::warn!(%error, "cannot reload the object store's keys file; still using the previous keys");
                }
                last_error = Some(error);
            }
        }
    }
}

impl ObjectStore for StoreClient {
    fn detects_silence(&self) -> bool {
        self.directory.is_none()
    }

    fn put(&self, name: String, bytes: Arc<Vec<u8>>) -> StoreFuture<()> {
        let store = self.store.clone();
        let directory = (self.directory.as_ref()).filter(|_| bytes.len() > large_file::FLUSH_BYTES);
        let path = directory.map(|it| it.join(&name));
        self.run_write(name.clone(), async move {
            if let Some(path) = path {
                let bytes = bytes.clone();
                let written = tokio::task::spawn_blocking(move || large_file::write(&path, &bytes));
                let written = (written.await).unwrap_or_else(|error| Err(io::Error::other(error)));
                let failed =
                    |error| Cause::Unavailable.error(format!("cannot write {name}: {error}"));
                if written.map_err(failed)? {
                    return Ok(());
                }
            }
            let payload = Bytes::from_owner(SharedBytes(bytes));
            let put = store.get().put(&name.into(), payload.into()).await;
            put.map(drop).map_err(convert)
        })
    }

    fn put_encoded(&self, name: String, encode: Encode) -> StoreFuture<usize> {
        let store = self.store.clone();
        self.run_write(name.clone(), async move {
            let bytes = tokio::task::spawn_blocking(encode).await;
            let bytes = bytes.map_err(|error| Cause::Unavailable.error(error))?;
            let length = bytes.len();
            let put = store.get().put(&name.into(), bytes.into()).await;
            put.map(|_| length).map_err(convert)
        })
    }

    fn create(&self, name: String, bytes: Vec<u8>) -> StoreFuture<()> {
        let store = self.store.clone();
        self.run_write(name.clone(), async move {
            match (store
                .get()
                .put_opts(&name.into(), bytes.into(), PutMode::Create.into()))
            .await
            {
                Ok(_) | Err(object_store::Error::AlreadyExists { .. }) => Ok(()),
                Err(error) => Err(convert(error)),
            }
        })
    }

    fn get(&self, name: String, range: Option<Range<u64>>) -> StoreFuture<Slice> {
        let (store, buffers) = (self.store.clone(), self.buffers.clone());
        let root = self.directory.clone();
        self.run(async move {
            let options = GetOptions {
                range: range.map(Into::into),
                ..GetOptions::default()
            };
            let found = store.get().get_opts(&name.as_str().into(), options).await;
            let found = found.map_err(convert);
            // The caller may give up the records of a missing object.
            if found.as_ref().is_err_and(|it| it.cause == Cause::NotFound)
                && is_in_directory(root.as_ref(), &name).await? == Some(true)
            {
                return Err(remounted(&name));
            }
            let found = found?;
            let bytes = found.range.end.saturating_sub(found.range.start);
            if bytes > GET_BYTES_MAX {
                return Err(Cause::Corrupt.error(format!("{name} is too large")));
            }
            let buffer = buffers.take(bytes as usize);
            let buffer = buffer.ok_or_else(|| Cause::Unavailable.error("out of memory"))?;
            Ok(buffers.share(read_body(found, buffer).await?))
        })
    }

    fn list(&self, directory: String) -> StoreFuture<Vec<String>> {
        let store = self.store.clone();
        self.run(async move {
            let listed = store
                .get()
                .list_with_delimiter(Some(&directory.into()))
                .await;
            let listed = listed.map_err(convert)?;
            let objects = listed.objects.iter().map(|it| &it.location);
            let names = objects.chain(&listed.common_prefixes);
            Ok(Vec::from_iter(
                names.filter_map(Path::filename).map(str::to_owned),
            ))
        })
    }

    fn delete(&self, names: Vec<String>) -> StoreFuture<()> {
        let store = self.store.clone();
        self.run(async move {
            let paths = stream::iter(names).map(|name| Ok(Path::from(name)));
            let (mut results, mut failures) =
                (store.get().delete_stream(paths.boxed()), Vec::new());
            while failures.len() < FAILED_DELETIONS_MAX
                && let Some(result) = results.next().await
            {
                let failure = result.map_err(convert).err();
                failures.extend(failure.filter(|it| it.cause != Cause::NotFound));
            }
            failures.pop().map_or(Ok(()), Err)
        })
    }

    fn remove_directory(&self, directory: String) -> StoreFuture<()> {
        match self.directory.clone() {
            Some(root) => self.run_removal(root, directory, leftovers::remove_directory),
            // In an Azure account with a hierarchical namespace, it is an object of its own.
            None => self.delete(vec![directory]),
        }
    }

    fn remove_unfinished(&self, directory: String, end: String) -> StoreFuture<()> {
        let Some(root) = self.directory.clone() else {
            return Box::pin(future::ok(()));
        };
        self.run_removal(root, directory, move |path| {
            leftovers::remove_unfinished(path, |name| name < end.as_str())
        })
    }
}

/// `None` for a bucket, and for an object of no cluster.
async fn is_in_directory(root: Option<&PathBuf>, name: &str) -> Result<Option<bool>, StoreError> {
    let Some(root) = root.cloned() else {
        return Ok(None);
    };
    let name = name.to_owned();
    let checked = tokio::task::spawn_blocking(move || mounted::has_object(&root, &name)).await;
    checked.map_err(|error| Cause::Unavailable.error(error))?
}

fn remounted(name: &str) -> StoreError {
    Cause::Unavailable.error(format!("the store has changed during a request for {name}"))
}

/// The buffer has room for the range that was found.
async fn read_body(found: GetResult, mut buffer: Buffer) -> Result<Buffer, StoreError> {
    let (position, bytes) = (
        found.range.start,
        found.range.end.saturating_sub(found.range.start),
    );
    match found.payload {
        GetResultPayload::File(file, path) => {
            let reading = tokio::task::spawn_blocking(move || {
                let mut read = Ok(());
                buffer.append(bytes as usize, |target| {
                    read = file.read_exact_at(target, position)
                });
                read.map(|()| buffer)
            });
            let read = reading
                .await
                .unwrap_or_else(|error| Err(io::Error::other(error)));
            read.map_err(|error| {
                Cause::Unavailable.error(format!("cannot read {}: {error}", path.display()))
            })
        }
        GetResultPayload::Stream(mut chunks) => {
            while let Some(chunk) = chunks.next().await.transpose().map_err(convert)? {
                if (buffer.len() + chunk.len()) as u64 > bytes {
                    return Err(Cause::Corrupt.error("a response is longer than its range"));
                }
                buffer.extend_from_slice(&chunk);
            }
            Ok(buffer)
        }
    }
}

pub(super) fn convert(error: object_store::Error) -> StoreError {
    let mut text = error.to_string();
    let mut source: &dyn std::error::Error = &error;
    while let Some(next) = source.source() {
        source = next;
    }
    // The message of a connection error lacks the reason.
    if !text.contains(&source.to_string()) {
        text = format!("{text}: {source}");
    }
    let cause = match error {
        // It does not mean that an object is gone.
        _ if MISSING_BUCKETS.iter().any(|it| text.contains(it)) => Cause::Unavailable,
        object_store::Error::NotFound { .. } => Cause::NotFound,
        object_store::Error::PermissionDenied { .. }
        | object_store::Error::Unauthenticated { .. } => Cause::Denied,
        // The crate does not classify these, nor the errors of listings.
        _ if DENIALS.iter().any(|it| text.contains(it)) => Cause::Denied,
        _ if INVALID_RANGES.iter().any(|it| text.contains(it)) => Cause::Corrupt,
        _ => Cause::Unavailable,
    };
    cause.error(without_body(&text))
}

/// Keeps only the error code of a response. The rest may repeat the access key and the session token.
fn without_body(text: &str) -> String {
    let (head, body) = text.split_once('<').unwrap_or((text, ""));
    let code = body.split_once("<Code>").map_or("", |(_, rest)| rest);
    let code = code.chars().take_while(char::is_ascii_alphanumeric);
    let chars = head.chars().filter(|it| !it.is_control());
    chars.chain(code).take(ERROR_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;

    #[test]
    fn a_missing_bucket_is_no_missing_object_and_an_expired_token_is_a_denial() {
        let body = |code| format!("status 400: <Error><Code>{code}</Code></Error>").into();
        let (store, path) = ("S3", String::new);
        for (error, cause) in [
            (
                object_store::Error::NotFound {
                    path: path(),
                    source: body("NoSuchKey"),
                },
                Cause::NotFound,
            ),
            (
                object_store::Error::NotFound {
                    path: path(),
                    source: body("NoSuchBucket"),
                },
                Cause::Unavailable,
            ),
            (
                object_store::Error::NotFound {
                    path: path(),
                    source: body("ContainerNotFound"),
                },
                Cause::Unavailable,
            ),
            (
                object_store::Error::Generic {
                    store,
                    source: body("ExpiredToken"),
                },
                Cause::Denied,
            ),
        ] {
            assert_eq!(convert(error).cause, cause);
        }
    }

    #[test]
    fn a_directory_without_its_owner_takes_no_object_and_lacks_none() {
        let root = std::env::temp_dir().join(format!("millrace-mounted-{}", std::process::id()));
        std::fs::create_dir(&root).unwrap();
        let config = StoreConfig::Directory(root.clone());
        let store = StoreClient::open(&config, StoreThreads::FEW).unwrap();
        let cause = |result: Result<(), StoreError>| result.err().map(|it| it.cause);
        let create = |name: &str| cause(block_on(store.create(name.into(), b"ours".into())));
        let get = |name: &str, range| cause(block_on(store.get(name.into(), range)).map(drop));
        assert_eq!(create("ours/claims/1"), Some(Cause::Unavailable));
        assert_eq!(get("ours/claims/1", None), Some(Cause::Unavailable));
        assert_eq!(std::fs::read_dir(&root).unwrap().count(), 0);

        assert_eq!(create("owner"), None);
        assert_eq!(create("theirs/claims/1"), Some(Cause::Unavailable));
        assert_eq!(get("ours/claims/1", None), Some(Cause::NotFound));
        assert_eq!(create("ours/claims/1"), None);
        assert_eq!(get("ours/claims/1", Some(4..8)), Some(Cause::Corrupt));
        std::fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn an_error_keeps_the_code_of_a_response_but_not_its_credentials() {
        let text = "status 403 Forbidden: <?xml version=\"1.0\"?>\n<Error><Code>SignatureDoesNotMatch</Code>\
                    <AWSAccessKeyId>AKIAEXAMPLE</AWSAccessKeyId></Error>";
        assert_eq!(
            without_body(text),
            "status 403 Forbidden: SignatureDoesNotMatch"
        );
        assert_eq!(without_body("refused\n"), "refused");
    }
}
