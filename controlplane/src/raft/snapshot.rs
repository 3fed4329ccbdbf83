//! A group's latest snapshot: one file, replaced whole.
//!
//! ```text
//!  0          8        12       20
//!  | MILLSNAP | crc32c | length | tag and archive of `Content`
//! ```
//! Integers are little-endian; the checksum covers what `length` counts. A new snapshot is written beside the old one,
//! flushed, and renamed over it, so a crash leaves one or the other.

use super::reserve::{Reserve, Waiting, is_out_of_space};
use super::types::SnapshotMeta;
use super::wire::WireSnapshotMeta;
use crate::clock::since_1970_ms;
use crate::limits::SNAPSHOT_BYTES_MAX;
use bytes::Bytes;
use control_api::codec::{self, CodecError, Kind, Tag};
use control_api::in_place::UnreadBytes;
use control_api::level::Level;
use crc32c::Crc32cWriter;
use rkyv::rancor;
use rkyv::ser::Positional;
use rkyv::ser::writer::IoWriter;
use rkyv::with::AsVec;
use rkyv::{Archive, Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

const MAGIC: &[u8; 8] = b"MILLSNAP";
const HEADER_BYTES: usize = 20;
/// What a file has beside the state.
const FRAMING_BYTES_MAX: usize = 16 << 10;
const UNFLUSHED_BYTES_MAX: usize = 4 << 20;
const FILE_NAME: &str = "snapshot";
const TEMPORARY_NAME: &str = "snapshot.new";

const KIND: Kind = Kind {
    kind: 224,
    name: "SnapshotFile",
    newest: 1,
};

#[derive(Archive, Serialize)]
struct Content<'a> {
    meta: WireSnapshotMeta,
    #[rkyv(with = AsVec)]
    state: &'a [u8],
}

/// Reads the archive of [`Content`].
#[derive(Archive, Deserialize)]
struct ReadContent {
    meta: WireSnapshotMeta,
    state: UnreadBytes,
}

/// Where the snapshot of one group is kept. Its calls block; clones share one lock.
#[derive(Clone)]
pub struct SnapshotStore {
    directory: PathBuf,
    /// The log index that the file covers.
    saved: Arc<Mutex<Option<u64>>>,
    reserve: Option<Arc<Reserve>>,
}

impl SnapshotStore {
    pub fn open(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        // Left behind by a crash in the middle of a save.
        match fs::remove_file(directory.join(TEMPORARY_NAME)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        // The last save may have ended after its rename, and the log is purged for what is loaded.
        File::open(directory)?.sync_all()?;
        Ok(SnapshotStore {
            directory: directory.to_owned(),
            saved: Arc::default(),
            reserve: None,
        })
    }

    pub(crate) fn with_reserve(mut self, reserve: &Arc<Reserve>) -> Self {
        self.reserve = Some(Arc::clone(reserve));
        self
    }

    /// An older snapshot than the one that is there is not saved: one that was built may come after one that was received.
    /// `level`: the one that the state is at.
    pub fn save(&self, level: Level, meta: &SnapshotMeta, state: &[u8]) -> io::Result<()> {
        let mut saved = self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        let index = meta.last_log_id.as_ref().map(|id| id.index);
        if index < *saved {
            return Ok(());
        }
        let temporary = self.directory.join(TEMPORARY_NAME);
        let written = File::create(&temporary).and_then(|file| {
            if let Some(reserve) = &self.reserve {
                reserve.allocate_snapshot(&file, (state.len() + FRAMING_BYTES_MAX) as u64)?;
            }
            let writer = FlushingWriter {
                file: &file,
                unflushed_bytes: 0,
            };
            write_snapshot(BufWriter::new(writer), level, meta, state)?;
            file.sync_all()
        });
        if let Err(error) = written {
            // A part of it would only take the room that the next try needs; if it cannot be removed, that try truncates it.
            let _ = fs::remove_file(&temporary);
            return Err(error);
        }
        fs::rename(&temporary, self.directory.join(FILE_NAME))?;
        File::open(&self.directory)?.sync_all()?;
        *saved = index;
        Ok(())
    }

    /// Reports the controller as blocked, if a save has failed for lack of space.
    pub(super) fn wait_for_space(&self, error: &io::Error) -> Option<Waiting<'_>> {
        let reserve = self.reserve.as_ref().filter(|_| is_out_of_space(error));
        reserve.map(|reserve| reserve.wait())
    }

    /// When the file was written, milliseconds since 1970.
    pub fn saved_ms(&self) -> io::Result<u64> {
        let file = fs::metadata(self.directory.join(FILE_NAME))?;
        Ok(since_1970_ms(file.modified()?))
    }

    /// `None` where no snapshot was taken yet; a damaged file is an error.
    pub fn load(&self) -> io::Result<Option<(SnapshotMeta, Bytes)>> {
        let mut saved = self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        let file = match File::open(self.directory.join(FILE_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let (meta, state) = read_snapshot(file)?;
        *saved = meta.last_log_id.as_ref().map(|id| id.index);
        Ok(Some((meta, state)))
    }
}

/// Flushes in small steps, because the logs' flushes would wait for one large flush.
struct FlushingWriter<'a> {
    file: &'a File,
    unflushed_bytes: usize,
}

impl Write for FlushingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unflushed_bytes == UNFLUSHED_BYTES_MAX {
            self.file.sync_data()?;
            self.unflushed_bytes = 0;
        }
        let len = bytes.len().min(UNFLUSHED_BYTES_MAX - self.unflushed_bytes);
        let written = self.file.write(&bytes[..len])?;
        self.unflushed_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Makes no copy of the state: it encodes the body once for the header, and again for the file.
fn write_snapshot(
    mut file: impl Write,
    level: Level,
    meta: &SnapshotMeta,
    state: &[u8],
) -> io::Result<()> {
    let meta = meta.into();
    let content = Content { meta, state };
    let mut checksum = Crc32cWriter::new(io::sink());
    let length = write_body(&mut checksum, level, &content)?;
    file.write_all(MAGIC)?;
    file.write_all(&checksum.crc32c().to_le_bytes())?;
    file.write_all(&(length as u64).to_le_bytes())?;
    write_body(&mut file, level, &content)?;
    file.flush()
}

/// Returns the number of bytes.
fn write_body(out: &mut dyn Write, level: Level, content: &Content<'_>) -> io::Result<usize> {
    let tag = Tag {
        kind: KIND.kind,
        version: KIND.newest,
    };
    let tag = codec::write_tag(tag, level, Vec::new());
    out.write_all(&tag)?;
    let written =
        rkyv::api::high::to_bytes_in::<_, rancor::BoxedError>(content, IoWriter::new(out));
    Ok(tag.len() + written.map_err(io::Error::other)?.pos())
}

/// A whole snapshot file, as [`read_snapshot`] reads it.
pub fn encode_snapshot(level: Level, meta: &SnapshotMeta, state: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    write_snapshot(&mut file, level, meta, state).expect("writing to a Vec cannot fail");
    file
}

fn read_content(body: &[u8]) -> Result<ReadContent, CodecError> {
    match *body {
        [kind, version, ref archive @ ..] if kind == KIND.kind => {
            codec::read_newest(KIND, version, archive)
        }
        [found, _, ..] => Err(CodecError::Foreign {
            found,
            wanted: KIND.kind,
        }),
        _ => Err(CodecError::Empty),
    }
}

/// Reads a whole snapshot file: what it covers, and the state machine's bytes.
pub fn read_snapshot(mut file: impl Read) -> io::Result<(SnapshotMeta, Bytes)> {
    let mut header = [0; HEADER_BYTES];
    file.read_exact(&mut header)
        .map_err(|_| damaged("its header is truncated"))?;
    let (magic, rest) = header.split_at(8);
    let (checksum, length) = rest.split_at(4);
    if magic != MAGIC {
        return Err(damaged("its magic number is wrong"));
    }
    let mut body = Vec::new();
    file.take(2 * SNAPSHOT_BYTES_MAX as u64)
        .read_to_end(&mut body)?;
    if (body.len() as u64).to_le_bytes() != length {
        return Err(damaged("its length is wrong"));
    }
    if crc32c::crc32c(&body).to_le_bytes() != checksum {
        return Err(damaged("its checksum does not match"));
    }
    let content = read_content(&body).map_err(|error| damaged(&error.to_string()))?;
    let meta = SnapshotMeta::try_from(content.meta)?;
    let state = content.state.range_in(&body);
    Ok((meta, Bytes::from(body).slice(state)))
}

fn damaged(why: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the snapshot file is corrupt: {why}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::wire::WireLogId;
    use crate::testing::TestDirectory;

    fn meta(index: u64) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: Some(WireLogId { term: 2, index }.into()),
            last_membership: Default::default(),
        }
    }

    #[test]
    fn a_saved_snapshot_is_loaded_after_a_restart() {
        let directory = TestDirectory::new();
        let store = SnapshotStore::open(directory.path()).unwrap();
        assert!(store.load().unwrap().is_none());
        store.save(Level::FIRST, &meta(7), b"seven").unwrap();
        let store = SnapshotStore::open(directory.path()).unwrap();
        assert_eq!(
            store.load().unwrap(),
            Some((meta(7), Bytes::from_static(b"seven")))
        );
    }

    #[test]
    fn an_older_snapshot_does_not_replace_a_newer() {
        let directory = TestDirectory::new();
        let store = SnapshotStore::open(directory.path()).unwrap();
        store.save(Level::FIRST, &meta(7), b"seven").unwrap();
        store.save(Level::FIRST, &meta(6), b"six").unwrap();
        assert_eq!(store.load().unwrap().unwrap().1, b"seven"[..]);
    }

    #[test]
    fn any_cut_or_changed_byte_is_noticed() {
        let directory = TestDirectory::new();
        let store = SnapshotStore::open(directory.path()).unwrap();
        store.save(Level::FIRST, &meta(7), b"seven").unwrap();
        let path = directory.path().join(FILE_NAME);
        let good = fs::read(&path).unwrap();
        for position in 0..good.len() {
            let mut bytes = good.clone();
            bytes[position] ^= 1;
            fs::write(&path, &bytes).unwrap();
            assert!(store.load().is_err(), "byte {position}");
            fs::write(&path, &good[..position]).unwrap();
            assert!(store.load().is_err(), "cut at {position}");
        }
    }

    #[test]
    fn a_half_written_snapshot_is_left_aside() {
        let directory = TestDirectory::new();
        fs::write(directory.path().join(TEMPORARY_NAME), b"half").unwrap();
        let store = SnapshotStore::open(directory.path()).unwrap();
        assert!(store.load().unwrap().is_none());
        assert!(!directory.path().join(TEMPORARY_NAME).exists());
    }
}
