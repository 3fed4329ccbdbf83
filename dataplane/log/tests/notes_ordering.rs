//! The notes of a tail buffer under loom: whichever of a killed process's stores have happened, the next one is told nothing untrue.
//!
//! `log/memory/notes.rs` is compiled here with loom's atomics. The kill is a thread that copies the notes at any moment, and finds all that the
//! memory model allows.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

#[allow(dead_code, unreachable_pub, reason = "it is a part of the library")]
#[path = "../src/log/memory/notes.rs"]
mod notes;

mod log {
    pub(crate) mod types {
        pub(crate) use dataplane_log::log::Offset;
        pub(crate) use loom::sync::atomic::AtomicU64 as Note;
    }
}

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use dataplane_base::io::{self, BLOCK_BYTES};

use self::log::types::{Note, Offset};
use self::notes::{LogName, Unwritten};

const BUFFER_BYTES: usize = 2 * BLOCK_BYTES;
const POSITION: u64 = 5 * BLOCK_BYTES as u64;

struct Buffer {
    notes: Vec<Note>,
    /// Stands for its bytes: so many have been copied.
    copied: Note,
}

impl Buffer {
    /// As the pool hands it out: without a mark, and with all else that another log has noted.
    fn used() -> Buffer {
        let words = 0..notes::words_of(BUFFER_BYTES);
        let notes: Vec<_> = words.map(|_| Note::new(0)).collect();
        name("earlier").begin_buffer(&notes, Offset(1));
        for start in [0, BLOCK_BYTES] {
            notes::begin_run(&notes, start, 0, 0);
            notes::grown(&notes, start, 999);
        }
        notes::forget(&notes);
        let copied = Note::new(0);
        Buffer { notes, copied }
    }

    /// In the order of `Tail::append`.
    fn append_twice(&self) {
        name("log").begin_buffer(&self.notes, Offset(7));
        notes::begin_run(&self.notes, 0, POSITION, 0);
        for bytes in [100, 200] {
            self.copied.store(bytes as u64, Ordering::Relaxed);
            notes::grown(&self.notes, 0, bytes);
        }
        notes::written(&self.notes, 0, 100);
    }

    /// A word that makes others count is looked at before them: the mark first, the rest from behind.
    fn after_kill(&self) -> Vec<Unwritten> {
        let mark = self.notes[0].load(Ordering::Acquire);
        if mark == 0 {
            return Vec::new();
        }
        let rest = self.notes[1..].iter().rev();
        let words = rest.map(|note| note.load(Ordering::Acquire));
        let mut copy: Vec<_> = words.chain([mark]).map(Note::new).collect();
        copy.reverse();
        notes::unwritten(&copy, BUFFER_BYTES)
    }
}

fn name(log: &str) -> LogName {
    let data = Path::new("/data");
    LogName::new(data, &data.join(log)).unwrap()
}

#[test]
fn notes_name_only_bytes_that_are_there_and_only_where_they_belong() {
    static FOUND: Mutex<BTreeSet<(usize, usize)>> = Mutex::new(BTreeSet::new());
    loom::model(|| {
        let buffer = Arc::new(Buffer::used());
        let left = Arc::clone(&buffer);
        let kill = loom::thread::spawn(move || {
            for run in left.after_kill() {
                let place = (&*run.directory, run.segment, run.position, run.start);
                assert_eq!(place, (Path::new("log"), Offset(7), POSITION, 0));
                let copied = left.copied.load(Ordering::Relaxed);
                assert!(run.bytes as u64 <= copied, "{run:?} of {copied} bytes");
                FOUND.lock().unwrap().insert((run.written, run.bytes));
            }
        });
        buffer.append_twice();
        kill.join().unwrap();
    });
    let every_step = BTreeSet::from([(0, 100), (0, 200), (100, 200)]);
    assert_eq!(*FOUND.lock().unwrap(), every_step);
}
