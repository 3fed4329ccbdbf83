//! Notices that a log's directory or its newest segment was removed while the log is open.
//!
//! Writes to an open file succeed even then, so the log would acknowledge records that a restart
//! loses. The scrub finds closed segments that are missing.

use std::io::{self, ErrorKind};

use crate::io::Io;
use crate::log::handle::Log;

impl<I: Io> Log<I> {
    /// Takes the log offline if its files are gone.
    pub async fn check_files(&self) {
        let state = &self.0.state;
        // Truncation and deletion hold it while they remove files.
        let _guard = state.file_lock.lock().await;
        let is_open = || state.may_append().is_ok();
        if is_open() && self.has_lost_files().await && is_open() {
            let text = "its files were removed or moved while the broker ran";
            let error = io::Error::new(ErrorKind::NotFound, text);
            self.0.writer.poison("use the log", &error);
        }
    }

    /// Other errors, such as a lack of descriptors, say nothing about the files.
    async fn has_lost_files(&self) -> bool {
        let state = &self.0.state;
        let active = state.segments.active();
        let file = active.file.borrow().clone();
        let has_file = file.is_some() || active.segment.recovered_bytes.get() > 0;
        let is_listed = |names: Vec<String>| names.iter().any(|it| active.path().ends_with(it));
        let is_missing = match state.io.list(&state.directory).await {
            Ok(names) => has_file && !is_listed(names),
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        // Another file may have taken its name.
        let is_unlinked = match &file {
            Some(file) if !is_missing => matches!(state.io.links(file).await, Ok(0)),
            Some(_) | None => false,
        };
        (is_missing || is_unlinked) && state.segments.active().is(&active.segment)
    }
}
