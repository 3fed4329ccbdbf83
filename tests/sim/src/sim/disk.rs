//! One host's disk: files by number, names in directories, operations in flight, and what a crash leaves of all three.
//!
//! The disk knows no time and no tasks. The simulation begins an operation, finishes it when its latency is over, and crashes the
//! disk between any two of these; an operation has no effect before it is finished, except that a crash may leave part of it.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use dataplane_base::io::{BLOCK_BYTES, OpenMode, VolumeBytes, WriteDurability};

use super::faults::FileFault;
use super::file::{SECTOR_BYTES, SimFileData, Unsynced, tear};
use super::names::{FileNumber, Names};
use super::operation::{Descriptor, OpenFile, Operation, Outcome};
use super::random::Random;

const EIO: i32 = 5;
const EBADF: i32 = 9;
const EMFILE: i32 = 24;
const FILES_TO_COLLECT_MIN: usize = 64;

/// What a disk has been asked to do so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounters {
    pub reads: u64,
    pub read_bytes: u64,
    /// Those of them that went through the page cache.
    pub buffered_read_bytes: u64,
    pub writes: u64,
    pub written_bytes: u64,
    /// Writes begun while another one to the same block was in flight: their order is anyone's guess.
    pub overlapping_writes: u64,
    pub syncs: u64,
    /// Written since the device's cache was last emptied, as any sync or durable write has it, and the most that there ever were.
    pub cached_bytes: u64,
    pub cached_bytes_max: u64,
    /// The most that a file was cut by, or had when it was removed while nobody had it open.
    pub freed_bytes_max: u64,
}

pub(super) struct Disk {
    names: Names,
    files: BTreeMap<FileNumber, DiskFile>,
    in_flight: BTreeMap<u64, InFlight>,
    next_operation: u64,
    /// Counts finished operations, so that a sync knows what it covers.
    stamp: u64,
    /// The world's clock, for the times at which files are changed.
    clock_ms: i64,
    capacity_bytes: u64,
    /// What another program has taken.
    filler_bytes: u64,
    allocates: bool,
    descriptors_max: usize,
    /// With so many files it is time to forget those that nothing leads to.
    files_to_collect: usize,
    pub(super) counters: DiskCounters,
}

/// A copy of all files and directories of a disk, as readers saw them at one moment.
pub struct DiskSnapshot {
    names: Names,
    files: BTreeMap<FileNumber, DiskFile>,
}

#[derive(Default)]
struct DiskFile {
    data: SimFileData,
    changed_ms: i64,
    /// Each descriptor holds a clone.
    open: Rc<()>,
}

struct InFlight {
    operation: Operation,
    begun_at: u64,
}

impl Disk {
    pub(super) fn new(capacity_bytes: u64, allocates: bool) -> Disk {
        Disk {
            names: Names::new(),
            files: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            next_operation: 0,
            stamp: 1,
            clock_ms: 0,
            capacity_bytes,
            filler_bytes: 0,
            allocates,
            descriptors_max: usize::MAX,
            files_to_collect: FILES_TO_COLLECT_MIN,
            counters: DiskCounters::default(),
        }
    }

    pub(super) fn set_capacity(&mut self, bytes: u64) {
        self.capacity_bytes = bytes;
    }

    pub(super) fn fill(&mut self, bytes_left: Option<u64>) {
        let usable = self.volume_bytes().map_or(0, |volume| volume.usable);
        self.filler_bytes =
            bytes_left.map_or(0, |left| self.filler_bytes + usable.saturating_sub(left));
    }

    pub(super) fn set_descriptors(&mut self, descriptors_max: usize) {
        self.descriptors_max = descriptors_max;
    }

    /// Files that are open, each as often as it was opened.
    pub(super) fn descriptors(&self) -> usize {
        let files = self.files.values();
        files.map(|file| Rc::strong_count(&file.open) - 1).sum()
    }

    pub(super) fn set_clock(&mut self, ms: i64) {
        self.clock_ms = ms;
    }

    pub(super) fn begin(&mut self, operation: Operation) -> u64 {
        self.count(&operation);
        let id = self.next_operation;
        self.next_operation += 1;
        let begun_at = self.stamp;
        self.in_flight.insert(
            id,
            InFlight {
                operation,
                begun_at,
            },
        );
        id
    }

    /// Ends an operation that was begun. The fault, if any, is one that suits the operation.
    pub(super) fn finish(
        &mut self,
        id: u64,
        fault: Option<FileFault>,
        random: &mut Random,
    ) -> io::Result<Outcome> {
        let InFlight {
            operation,
            begun_at,
        } = self
            .in_flight
            .remove(&id)
            .expect("an operation is finished once, after it was begun");
        self.stamp += 1;
        match (fault, operation) {
            (None, operation) => self.apply(operation, begun_at, random),
            (Some(FileFault::Refused(shortage)), _) => Err(shortage.error()),
            // What came before the block that found no room is there.
            (Some(FileFault::NoSpace), Operation::Write(file, at, bytes, _)) => {
                let kept = random.index(bytes.len() / BLOCK_BYTES) * BLOCK_BYTES;
                self.write(&file, at, &bytes[..kept], false)?;
                Err(ErrorKind::StorageFull.into())
            }
            (Some(FileFault::NoSpace), _) => Err(ErrorKind::StorageFull.into()),
            (Some(fault), Operation::Write(file, at, bytes, _)) => {
                let whole_sectors = bytes.len() / SECTOR_BYTES;
                let kept = random.index(whole_sectors) * SECTOR_BYTES;
                self.write(&file, at, &bytes[..kept], false)?;
                Err(match fault {
                    FileFault::ShortWrite => ErrorKind::WriteZero.into(),
                    _ => io::Error::from_raw_os_error(EIO),
                })
            }
            (Some(_), Operation::Sync(file)) => {
                self.file(file.number)?.sync_failed(begun_at);
                Err(io::Error::from_raw_os_error(EIO))
            }
            (Some(_), _) => Err(io::Error::from_raw_os_error(EIO)),
        }
    }

    /// The process dies: what it had in flight happens, does not happen, or happens in part.
    pub(super) fn kill_process(&mut self, random: &mut Random) {
        for (_, InFlight { operation, .. }) in std::mem::take(&mut self.in_flight) {
            self.stamp += 1;
            match (random.below(3), operation) {
                (0, _) => {}
                (1, Operation::Write(file, at, bytes, _)) => {
                    let mut torn = self.read_range(&file, at, bytes.len());
                    torn.resize(bytes.len(), 0);
                    tear(random, &mut torn, &bytes);
                    // An error here is one that nobody is left to hear.
                    let _ = self.write(&file, at, &torn, false);
                }
                (1, Operation::WriteBuffered(file, bytes)) => {
                    let kept = random.index(bytes.len() + 1);
                    let _ = self.write_buffered(&file, &bytes[..kept]);
                }
                (_, Operation::Write(file, at, bytes, _)) => {
                    let _ = self.write(&file, at, &bytes, false);
                }
                // A sync that nobody saw complete promises nothing.
                (_, Operation::Sync(_) | Operation::SyncDirectory(_)) => {}
                (_, operation) => {
                    let _ = self.apply(operation, self.stamp, random);
                }
            }
        }
        self.collect_unreachable();
    }

    /// The host loses power: as for the process, and then only what was synced is sure.
    pub(super) fn lose_power(&mut self, random: &mut Random) {
        self.kill_process(random);
        let fate = Unsynced::draw(random);
        self.names.lose_power(random, fate);
        for file in self.files.values_mut() {
            file.data.lose_power(random, fate);
        }
        self.collect_unreachable();
    }

    /// Another one takes its place, which is empty. Nobody may use it.
    pub(super) fn exchange(&mut self) {
        self.names = Names::new();
        self.files.clear();
        self.in_flight.clear();
    }

    pub(super) fn snapshot(&self) -> DiskSnapshot {
        let mut names = self.names.clone();
        names.sync_all();
        let files = durable_copies(&self.files);
        DiskSnapshot { names, files }
    }

    /// Replaces everything on the disk. No process may be using it.
    pub(super) fn restore(&mut self, snapshot: &DiskSnapshot) {
        self.names = snapshot.names.clone();
        self.files = durable_copies(&snapshot.files);
        self.in_flight.clear();
        self.collect_unreachable();
    }

    pub(super) fn flip_bit(&mut self, path: &Path, at: u64, bit: u8) -> bool {
        let file = self.names.lookup(path).and_then(|number| self.file(number));
        file.is_ok_and(|file| file.flip_bit(at, bit))
    }

    pub(super) fn remove_tree(&mut self, path: &Path) -> bool {
        self.names.remove_tree(path).is_ok()
    }

    /// A file's bytes as a test sees them, past all operations.
    pub(super) fn peek(&self, path: &Path) -> Option<Vec<u8>> {
        let number = self.names.lookup(path).ok()?;
        let data = &self.files.get(&number)?.data;
        Some(data.read(0, data.len() as usize))
    }

    /// Puts a durable file in place, past all operations: the way for a test to damage or plant one.
    pub(super) fn plant(&mut self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        if let Some(parent) = path.parent() {
            self.names.create_directories(parent)?;
        }
        self.reserve(bytes.len() as u64)?;
        let number = self.names.add_file(path)?;
        let mut file = DiskFile::default();
        file.data.write(self.stamp, 0, bytes, false);
        file.data.settle_all();
        self.files.insert(number, file);
        self.names.sync_all();
        self.collect_unreachable();
        Ok(())
    }

    /// Paths of all files, sorted.
    pub(super) fn paths(&self) -> Vec<PathBuf> {
        self.names.paths()
    }

    fn count(&mut self, operation: &Operation) {
        match operation {
            Operation::Read(file, .., bytes) => {
                self.counters.reads += 1;
                self.counters.read_bytes += *bytes as u64;
                if file.mode == OpenMode::ReadCached {
                    self.counters.buffered_read_bytes += *bytes as u64;
                }
            }
            Operation::Write(file, at, bytes, durability) => {
                let cached = self.counters.cached_bytes + bytes.len() as u64;
                self.counters.cached_bytes_max = self.counters.cached_bytes_max.max(cached);
                self.counters.cached_bytes = match durability {
                    WriteDurability::Written => cached,
                    WriteDurability::Synced => 0,
                };
                self.counters.writes += 1;
                self.counters.written_bytes += bytes.len() as u64;
                if !self.writes_over(file.number, *at, bytes.len()).is_empty() {
                    self.counters.overlapping_writes += 1;
                }
            }
            Operation::Sync(_) => {
                self.counters.syncs += 1;
                self.counters.cached_bytes = 0;
            }
            _ => {}
        }
    }

    fn count_freed(&mut self, number: FileNumber, left: u64) {
        let bytes = self.files.get(&number).map_or(0, |file| file.data.len());
        let most = &mut self.counters.freed_bytes_max;
        *most = bytes.saturating_sub(left).max(*most);
    }

    fn apply(
        &mut self,
        operation: Operation,
        begun_at: u64,
        random: &mut Random,
    ) -> io::Result<Outcome> {
        match operation {
            Operation::Open(path, mode) => return self.open(&path, mode).map(Outcome::File),
            Operation::Read(file, at, bytes) => {
                return self.read(&file, at, bytes, random).map(Outcome::Bytes);
            }
            Operation::Write(file, at, bytes, durability) => {
                self.write(&file, at, &bytes, durability == WriteDurability::Synced)?;
            }
            Operation::Sync(file) => self.file(file.number)?.sync(begun_at),
            Operation::Allocate(..) if !self.allocates => {
                return Err(ErrorKind::Unsupported.into());
            }
            Operation::Allocate(file, at, bytes) => {
                let end = at.checked_add(bytes).ok_or(ErrorKind::FileTooLarge)?;
                self.reserve_up_to(file.number, end)?;
                let stamp = self.stamp;
                self.file(file.number)?.allocate(stamp, end);
            }
            Operation::Truncate(file, bytes) => {
                let stamp = self.stamp;
                self.count_freed(file.number, bytes);
                self.file(file.number)?.truncate(stamp, bytes);
                self.touch(file.number);
            }
            Operation::FileBytes(file) => {
                return Ok(Outcome::Length(self.file(file.number)?.len()));
            }
            Operation::ChangedMs(file) => {
                let file = self.files.get(&file.number).ok_or(ErrorKind::NotFound)?;
                return Ok(Outcome::Time(file.changed_ms));
            }
            Operation::HasName(file) => {
                return Ok(Outcome::Truth(self.names.visible().contains(&file.number)));
            }
            Operation::CreateDirectories(path) => self.names.create_directories(&path)?,
            Operation::List(path) => {
                self.need_descriptor()?;
                return self.names.list(&path).map(Outcome::Names);
            }
            Operation::Rename(from, to) => self.names.rename(&from, &to)?,
            Operation::RemoveFile(path) => {
                let number = self.names.lookup(&path)?;
                self.names.remove_file(&path)?;
                let is_closed = |file: &DiskFile| Rc::strong_count(&file.open) == 1;
                if self.files.get(&number).is_some_and(is_closed) {
                    self.count_freed(number, 0);
                }
            }
            Operation::RemoveDirectory(path) => self.names.remove_directory(&path)?,
            Operation::ReadFile(path, bytes_max) => {
                self.need_descriptor()?;
                let number = self.names.lookup(&path)?;
                let file = self.file(number)?;
                if file.len() > bytes_max as u64 {
                    return Err(ErrorKind::FileTooLarge.into());
                }
                return Ok(Outcome::Bytes(file.read(0, bytes_max)));
            }
            Operation::OpenEmpty(path) => return self.open_empty(&path).map(Outcome::File),
            Operation::WriteBuffered(file, bytes) => self.write_buffered(&file, &bytes)?,
            Operation::SyncDirectory(path) => {
                self.need_descriptor()?;
                self.names.sync_directory(&path)?;
                // Nobody sees the others, so this only has to keep them few.
                if self.files.len() >= self.files_to_collect {
                    self.collect_unreachable();
                }
            }
        }
        Ok(Outcome::Done)
    }

    // Contents.

    fn open(&mut self, path: &Path, mode: OpenMode) -> io::Result<OpenFile> {
        self.need_descriptor()?;
        let number = match (self.names.lookup(path), mode) {
            (Err(error), OpenMode::DirectCreate) if error.kind() == ErrorKind::NotFound => {
                let number = self.names.add_file(path)?;
                self.files.insert(number, DiskFile::default());
                number
            }
            (found, _) => found?,
        };
        let file = self.files.get(&number).ok_or(ErrorKind::IsADirectory)?;
        Ok(OpenFile {
            number,
            path: Rc::from(path.to_string_lossy()),
            mode,
            _open: Rc::new(Descriptor {
                _file: Rc::clone(&file.open),
            }),
        })
    }

    fn open_empty(&mut self, path: &Path) -> io::Result<OpenFile> {
        let file = self.open(path, OpenMode::DirectCreate)?;
        let stamp = self.stamp;
        self.file(file.number)?.truncate(stamp, 0);
        Ok(file)
    }

    fn need_descriptor(&self) -> io::Result<()> {
        if self.descriptors() >= self.descriptors_max {
            return Err(io::Error::from_raw_os_error(EMFILE));
        }
        Ok(())
    }

    /// A read that meets a write in flight sees any mixture of old and new sectors.
    fn read(
        &mut self,
        file: &OpenFile,
        at: u64,
        bytes: usize,
        random: &mut Random,
    ) -> io::Result<Vec<u8>> {
        if file.mode != OpenMode::ReadCached && !(is_aligned(at) && is_aligned(bytes as u64)) {
            return Err(ErrorKind::InvalidInput.into());
        }
        let mut result = self.read_range(file, at, bytes);
        for id in self.writes_over(file.number, at, result.len()) {
            let Operation::Write(_, write_at, written, _) = &self.in_flight[&id].operation else {
                continue;
            };
            let start = at.max(*write_at);
            let end = (at + result.len() as u64).min(write_at + written.len() as u64);
            let new = &written[(start - write_at) as usize..(end - write_at) as usize];
            let old = &mut result[(start - at) as usize..(end - at) as usize];
            tear(random, old, new);
        }
        Ok(result)
    }

    fn read_range(&mut self, file: &OpenFile, at: u64, bytes: usize) -> Vec<u8> {
        self.file(file.number)
            .map(|data| data.read(at, bytes))
            .unwrap_or_default()
    }

    fn write(&mut self, file: &OpenFile, at: u64, bytes: &[u8], durable: bool) -> io::Result<()> {
        if !matches!(file.mode, OpenMode::Direct | OpenMode::DirectCreate) {
            return Err(io::Error::from_raw_os_error(EBADF));
        }
        if !is_aligned(at) {
            return Err(ErrorKind::InvalidInput.into());
        }
        if bytes.is_empty() {
            return Ok(());
        }
        self.reserve_up_to(file.number, at + bytes.len() as u64)?;
        let stamp = self.stamp;
        self.file(file.number)?.write(stamp, at, bytes, durable);
        self.touch(file.number);
        Ok(())
    }

    fn write_buffered(&mut self, file: &OpenFile, bytes: &[u8]) -> io::Result<()> {
        self.reserve_up_to(file.number, bytes.len() as u64)?;
        let stamp = self.stamp;
        self.file(file.number)?.write(stamp, 0, bytes, false);
        self.touch(file.number);
        Ok(())
    }

    /// Operations in flight that write to blocks of a range.
    fn writes_over(&self, number: FileNumber, at: u64, bytes: usize) -> Vec<u64> {
        let overlaps = |operation: &Operation| match operation {
            Operation::Write(file, write_at, written, _) => {
                file.number == number
                    && *write_at < at + bytes as u64
                    && at < write_at + written.len() as u64
            }
            _ => false,
        };
        let in_flight = self.in_flight.iter();
        in_flight
            .filter(|(_, in_flight)| overlaps(&in_flight.operation))
            .map(|(&id, _)| id)
            .collect()
    }

    fn reserve_up_to(&mut self, number: FileNumber, end: u64) -> io::Result<()> {
        let needed = self.file(number)?.blocks_needed(end);
        self.reserve(needed * BLOCK_BYTES as u64)
    }

    /// Whether the disk has room for so much more.
    fn reserve(&self, bytes: u64) -> io::Result<()> {
        if bytes > 0 && (self.volume_bytes()).is_some_and(|volume| volume.usable < bytes) {
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// `None` if it has no end. A file without a name takes no room once nobody has it open.
    pub(super) fn volume_bytes(&self) -> Option<VolumeBytes> {
        let total = Some(self.capacity_bytes).filter(|bytes| *bytes < u64::MAX)?;
        let named = self.names.visible();
        let there = |(number, file): &(&FileNumber, &DiskFile)| {
            named.contains(number) || Rc::strong_count(&file.open) > 1
        };
        let files = self.files.iter().filter(there);
        let used: u64 = files.map(|(_, file)| file.data.blocks_used()).sum();
        let usable = total.saturating_sub(used * BLOCK_BYTES as u64 + self.filler_bytes);
        let used = total - usable;
        Some(VolumeBytes {
            total,
            usable,
            used,
        })
    }

    /// Forgets files that no name, no change of names and no handle leads to.
    fn collect_unreachable(&mut self) {
        let reachable = self.names.collect_reachable();
        self.files
            .retain(|number, file| reachable.contains(number) || Rc::strong_count(&file.open) > 1);
        self.files_to_collect = FILES_TO_COLLECT_MIN.max(2 * self.files.len());
    }

    fn touch(&mut self, number: FileNumber) {
        let clock_ms = self.clock_ms;
        if let Some(file) = self.files.get_mut(&number) {
            file.changed_ms = clock_ms;
        }
    }

    fn file(&mut self, number: FileNumber) -> io::Result<&mut SimFileData> {
        match self.files.get_mut(&number) {
            Some(file) => Ok(&mut file.data),
            None if self.names.is_directory(number) => Err(ErrorKind::IsADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }
}

fn durable_copies(files: &BTreeMap<FileNumber, DiskFile>) -> BTreeMap<FileNumber, DiskFile> {
    let copies = files.iter().map(|(&number, file)| {
        let copy = DiskFile {
            data: file.data.durable_copy(),
            changed_ms: file.changed_ms,
            open: Rc::default(),
        };
        (number, copy)
    });
    copies.collect()
}

fn is_aligned(bytes: u64) -> bool {
    bytes.is_multiple_of(BLOCK_BYTES as u64)
}
