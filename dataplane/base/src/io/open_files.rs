//! Keeps one shard's segment files within its share of the process's file descriptors.
//!
//! A closable file loses its descriptor when others need one, and is opened again by its path for its next operation. Two kinds of file
//! stay open, and each kind may take a quarter of the share, so there is always one to close:
//!
//! - Files with an operation in progress. Further operations wait.
//! - Files with unflushed writes, because the kernel may forget a write error of a closed file. Further writes are made durable.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};

use ::ring::{File, Ring};
use futures_intrusive::sync::{LocalSemaphore, LocalSemaphoreReleaser};

use super::{OpenMode, WriteLeases};

const REOPEN_PAUSE_NANOS: u64 = 10_000_000;
/// ENOMEM, ENFILE and EMFILE.
const SHORTAGES: [i32; 3] = [12, 23, 24];

#[derive(Clone)]
pub enum RingFile {
    Open(File),
    Closable(Rc<ClosableFile>),
}

pub struct ClosableFile {
    files: Rc<OpenFiles>,
    path: PathBuf,
    mode: OpenMode,
    /// While it is open: its key in the queue, and the file.
    open: RefCell<Option<(u64, File)>>,
    operations: Cell<usize>,
    was_used: Cell<bool>,
    is_dirty: Cell<bool>,
    /// Writes that need a flush: how many have begun, and how many have ended.
    writes_begun: Cell<u64>,
    writes_ended: Cell<u64>,
}

pub(super) struct OpenFiles {
    ring: Ring,
    quarter: usize,
    operations: LocalSemaphore,
    dirty: Cell<usize>,
    /// The open files, in the order of the clock (second chance) algorithm.
    queue: RefCell<BTreeMap<u64, Weak<ClosableFile>>>,
    next_key: Cell<u64>,
    pub(super) evictions: Cell<u64>,
}

/// Keeps a file open for one operation.
pub(super) struct InUse<'a> {
    pub(super) file: File,
    closable: Option<(&'a ClosableFile, LocalSemaphoreReleaser<'a>)>,
}

impl OpenFiles {
    pub(super) fn new(ring: Ring, descriptors_max: usize) -> Rc<OpenFiles> {
        let quarter = (descriptors_max / 4).max(1);
        Rc::new(OpenFiles {
            ring,
            quarter,
            operations: LocalSemaphore::new(true, quarter),
            dirty: Cell::new(0),
            queue: RefCell::default(),
            next_key: Cell::new(0),
            evictions: Cell::new(0),
        })
    }

    pub(super) fn descriptors_max(&self) -> usize {
        4 * self.quarter
    }

    /// Waits until an operation may open one descriptor.
    pub(super) async fn permit(&self) -> LocalSemaphoreReleaser<'_> {
        let permit = self.operations.acquire(1).await;
        self.close_excess();
        permit
    }

    pub(super) async fn open(&self, path: &Path, mode: OpenMode) -> io::Result<File> {
        match mode {
            OpenMode::Direct => self.ring.open_direct(path).await,
            OpenMode::DirectCreate => self.ring.create_direct(path).await,
            OpenMode::ReadDirect => self.ring.open_direct_to_read(path).await,
            OpenMode::ReadCached => self.ring.open_cached(path).await,
        }
    }

    pub(super) async fn open_closable(
        self: &Rc<Self>,
        path: &Path,
        mode: OpenMode,
    ) -> io::Result<RingFile> {
        let _permit = self.permit().await;
        let file = self.open(path, mode).await?;
        let closable = Rc::new(ClosableFile {
            files: Rc::clone(self),
            path: path.to_owned(),
            // A file that was deleted must not come back.
            mode: if mode == OpenMode::DirectCreate {
                OpenMode::Direct
            } else {
                mode
            },
            open: RefCell::new(None),
            operations: Cell::new(0),
            was_used: Cell::new(false),
            is_dirty: Cell::new(false),
            writes_begun: Cell::new(0),
            writes_ended: Cell::new(0),
        });
        self.enqueue(&closable, file);
        Ok(RingFile::Closable(closable))
    }

    pub(super) async fn acquire<'a>(&'a self, file: &'a RingFile) -> io::Result<InUse<'a>> {
        let closable = match file {
            RingFile::Open(file) => {
                return Ok(InUse {
                    file: file.clone(),
                    closable: None,
                });
            }
            RingFile::Closable(closable) => closable,
        };
        let permit = self.permit().await;
        let file = match closable.file() {
            Some(file) => file,
            None => Box::pin(self.reopen(closable)).await?,
        };
        closable.operations.update(|count| count + 1);
        closable.was_used.set(true);
        Ok(InUse {
            file,
            closable: Some((closable, permit)),
        })
    }

    pub(super) async fn write(
        &self,
        file: &RingFile,
        position: u64,
        leases: WriteLeases,
        synced: bool,
    ) -> io::Result<()> {
        let in_use = self.acquire(file).await?;
        let unflushed = in_use.closable().filter(|_| !synced);
        let dirty = unflushed.filter(|it| it.is_dirty.get() || self.dirty.get() < self.quarter);
        let synced = synced || unflushed.is_some() && dirty.is_none();
        if let Some(closable) = dirty {
            closable.set_dirty(true);
            closable.writes_begun.update(|count| count + 1);
        }
        let result = self
            .ring
            .write(&in_use.file, position, leases, synced)
            .await;
        if let Some(closable) = dirty {
            closable.writes_ended.update(|count| count + 1);
        }
        result
    }

    /// Waits while descriptors are short, because the caller takes any error for a failed flush.
    pub(super) async fn sync(&self, file: &RingFile) -> io::Result<()> {
        let in_use = loop {
            match self.acquire(file).await {
                Err(error)
                    if error
                        .raw_os_error()
                        .is_some_and(|it| SHORTAGES.contains(&it)) =>
                {
                    self.ring
                        .sleep_until(self.ring.now() + REOPEN_PAUSE_NANOS)
                        .await;
                }
                result => break result?,
            }
        };
        let covered = in_use.closable().map(|it| it.writes_ended.get());
        self.ring.sync(&in_use.file).await?;
        if let Some(closable) = in_use.closable()
            && covered == Some(closable.writes_begun.get())
        {
            closable.set_dirty(false);
        }
        Ok(())
    }

    async fn reopen(&self, closable: &Rc<ClosableFile>) -> io::Result<File> {
        let opened = self.open(&closable.path, closable.mode).await?;
        // Another operation may have opened it meanwhile.
        Ok(closable.file().unwrap_or_else(|| {
            self.enqueue(closable, opened.clone());
            opened
        }))
    }

    fn enqueue(&self, closable: &Rc<ClosableFile>, file: File) {
        let key = self.next_key.replace(self.next_key.get() + 1);
        self.queue.borrow_mut().insert(key, Rc::downgrade(closable));
        closable.open.replace(Some((key, file)));
    }

    /// Leaves one descriptor for each permit.
    fn close_excess(&self) {
        while self.queue.borrow().len() > 3 * self.quarter {
            let oldest = self.queue.borrow_mut().pop_first();
            let oldest = oldest.and_then(|(_, it)| it.upgrade());
            let oldest = oldest.expect("a dropped file leaves the queue");
            let (_, file) = oldest.open.take().expect("a queued file is open");
            if oldest.was_used.take() || oldest.is_dirty.get() || oldest.operations.get() > 0 {
                self.enqueue(&oldest, file);
            } else {
                self.evictions.update(|count| count + 1);
            }
        }
    }
}

impl ClosableFile {
    fn file(&self) -> Option<File> {
        self.open.borrow().as_ref().map(|(_, file)| file.clone())
    }

    fn set_dirty(&self, is_dirty: bool) {
        let was_dirty = self.is_dirty.replace(is_dirty);
        (self.files.dirty).update(|count| count + usize::from(is_dirty) - usize::from(was_dirty));
    }
}

impl Drop for ClosableFile {
    fn drop(&mut self) {
        self.set_dirty(false);
        if let Some((key, _)) = self.open.take() {
            self.files.queue.borrow_mut().remove(&key);
        }
    }
}

impl InUse<'_> {
    fn closable(&self) -> Option<&ClosableFile> {
        self.closable.as_ref().map(|(closable, _)| *closable)
    }
}

impl Drop for InUse<'_> {
    fn drop(&mut self) {
        if let Some(closable) = self.closable() {
            closable.operations.update(|count| count - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{BLOCK_BYTES, Buffer};
    use ::ring::RingConfig;
    use std::fs;

    const DESCRIPTORS_MAX: usize = 8;

    /// Runs a test with 40 files, named by their indexes.
    fn with_files(name: &str, test: impl AsyncFnOnce(&Rc<OpenFiles>, &[RingFile], &Path)) {
        let directory =
            std::env::temp_dir().join(format!("millrace-{name}-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let ring = Ring::new(RingConfig::default()).unwrap();
        let (files, mut all) = (OpenFiles::new(ring.clone(), DESCRIPTORS_MAX), Vec::new());
        ring.block_on(async {
            for index in 0..40 {
                let path = directory.join(index.to_string());
                all.push(
                    files
                        .open_closable(&path, OpenMode::DirectCreate)
                        .await
                        .unwrap(),
                );
            }
            test(&files, &all, &directory).await;
        });
        drop(all);
        assert_eq!((files.queue.borrow().len(), files.dirty.get()), (0, 0));
        fs::remove_dir_all(directory).unwrap();
    }

    fn block(byte: usize) -> WriteLeases {
        let mut buffer = Buffer::allocate(BLOCK_BYTES).unwrap();
        buffer.extend_from_slice(&[byte as u8; BLOCK_BYTES]);
        buffer.write_lease(0..BLOCK_BYTES).into()
    }

    fn descriptors_under(path: &Path) -> usize {
        let all = fs::read_dir("/proc/self/fd").unwrap();
        let targets = all.filter_map(|it| fs::read_link(it.ok()?.path()).ok());
        targets.filter(|target| target.starts_with(path)).count()
    }

    #[test]
    fn concurrent_writes_to_many_files_stay_within_the_limit() {
        with_files("limit", async |files, all, directory| {
            let done = Rc::new(Cell::new(0));
            for (index, file) in all.iter().cloned().enumerate() {
                let (shared, done) = (files.clone(), done.clone());
                files.ring.spawn(async move {
                    shared.write(&file, 0, block(index), false).await.unwrap();
                    done.update(|count| count + 1);
                });
            }
            while done.get() < all.len() {
                files.ring.sleep_until(files.ring.now() + 100_000).await;
                assert!(descriptors_under(directory) <= DESCRIPTORS_MAX);
            }
            for index in 0..all.len() {
                let stored = fs::read(directory.join(index.to_string())).unwrap();
                assert_eq!(stored, [index as u8; BLOCK_BYTES]);
            }
        });
    }

    #[test]
    fn a_file_stays_open_until_its_writes_are_flushed() {
        with_files("dirty", async |files, all, directory| {
            files.write(&all[0], 0, block(0), false).await.unwrap();
            for expected in [1, 0] {
                for other in &all[1..] {
                    files.acquire(other).await.unwrap();
                }
                assert_eq!(descriptors_under(&directory.join("0")), expected);
                files.sync(&all[0]).await.unwrap();
            }
        });
    }

    #[test]
    fn a_deleted_file_is_not_created_again() {
        with_files("deleted", async |files, all, directory| {
            fs::remove_file(directory.join("0")).unwrap();
            let error = files.write(&all[0], 0, block(0), true).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
        });
    }
}
