//! Lists the records of a Raft log, for `millrace-controller dump`.

use super::log_format::{Action, LogRecord, LogTypes, StoredId, load_vote};
use super::repair;
use super::types::EntryPayload;
use super::wire::WireVote;
use bytes::Bytes;
use codeq::Decode;
use raft_log::chunked_wal::{ChunkedWal, Config};
use std::path::Path;
use std::{fs, io};

/// One record of a log's files, for those who only look at them.
#[derive(Debug)]
pub enum Record {
    Vote {
        term: u64,
        node: u64,
        committed: bool,
    },
    Command {
        term: u64,
        index: u64,
        bytes: Bytes,
    },
    /// Whatever else; the place is (term, index).
    Other {
        what: &'static str,
        place: Option<StoredId>,
        text: String,
    },
}

/// Reads a log that no process uses, record by record, and changes nothing.
pub fn read_records(
    directory: &Path,
    mut each: impl FnMut(Record) -> io::Result<()>,
) -> io::Result<()> {
    let config = Config::new(directory.display());
    let _lock = ChunkedWal::<LogTypes>::acquire_lock(&config)?;
    for file in repair::files(&config)? {
        let bytes = fs::read(&file.path)?;
        let mut rest = &bytes[..];
        while rest.iter().any(|byte| *byte != 0) {
            match LogRecord::decode(&mut rest) {
                Ok(record) => each(readable(record))?,
                // What a crash tore off at the end.
                Err(error) => {
                    each(Record::Other {
                        what: "unreadable",
                        place: None,
                        text: format!("{}: {error}", file.path.display()),
                    })?;
                    break;
                }
            }
        }
    }
    Ok(())
}

fn readable(record: LogRecord) -> Record {
    let other = |what, place| Record::Other {
        what,
        place,
        text: String::new(),
    };
    let action = match record {
        LogRecord::Action(action) => action,
        LogRecord::Checkpoint(state) => {
            return Record::Other {
                what: "checkpoint",
                place: state.last,
                text: format!("purged up to {:?}", state.purged),
            };
        }
    };
    match action {
        Action::SaveVote(vote) => {
            let WireVote {
                term,
                node,
                committed,
            } = WireVote::from(&load_vote(vote));
            Record::Vote {
                term,
                node,
                committed,
            }
        }
        Action::Append((term, index), payload) => match payload.0 {
            EntryPayload::Normal(command) => Record::Command {
                term,
                index,
                bytes: command.0,
            },
            EntryPayload::Blank => other("blank", Some((term, index))),
            EntryPayload::Membership(membership) => Record::Other {
                what: "membership",
                place: Some((term, index)),
                text: membership.to_string(),
            },
        },
        Action::Commit(id) => other("committed", Some(id)),
        Action::TruncateAfter(id) => other("truncated", id),
        Action::PurgeUpto(id) => other("purged", Some(id)),
    }
}
