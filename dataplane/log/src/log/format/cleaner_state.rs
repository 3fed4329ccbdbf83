//! What the cleaner stores about a log. If it is lost, the log is cleaned again, and its tombstones stay longer.
//!
//! ```text
//! "MRCL" | version | cleaned i64 | planned end i64 | floor i64 | accepted floor i64 | first tombstone i64, or -1
//!        | copied end i64 | copied epoch i32 | passes: count u32 x { cleaned offset i64, time i64 } | crc32c
//! ```

use std::io;
use std::path::Path;

use control_api::ids::LeaderEpoch;

use crate::io::Io;
use crate::log::format::codec::{CodecError, Decoder, Encoder};
use crate::log::format::offset_marker::OffsetMarker;
use crate::log::types::Offset;

/// Its name in the partition's directory.
pub(crate) const CLEANER_FILE: &str = "cleaner";
pub(crate) const CLEANER_FILE_BYTES_MAX: usize = 64 * 1024;

const MAGIC: u32 = u32::from_be_bytes(*b"MRCL");
const VERSION: u16 = 1;
const PASS_BYTES: usize = 16;
const PASSES_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CleanerState {
    /// Below this offset each key occurs once.
    pub(crate) cleaned: Offset,
    /// Records may have been removed in favour of any record below this offset. All of those are committed.
    pub(crate) planned_end: Offset,
    /// Every assigned replica has cleaned up to here, so tombstones below it may be removed.
    pub(crate) floor: Offset,
    /// This log has no value whose tombstone another replica could have removed under a floor up to this one.
    pub(crate) accepted_floor: Offset,
    /// The oldest tombstone that the last pass kept.
    pub(crate) first_tombstone: Option<Offset>,
    /// Batches that were copied from a leader may have lost records in favour of any record below this offset.
    pub(crate) copied_end: Offset,
    /// The epoch of that leader.
    pub(crate) copied_epoch: LeaderEpoch,
    /// The log end when this replica or one of its leaders last found its stored state lost.
    /// Tombstones below it may have been removed. It is stored in the name of a marker file.
    pub(crate) forgotten_end: Offset,
    /// The offset in that name, if the file exists.
    pub(crate) marked_end: Option<Offset>,
    /// How far passes had cleaned, and when. Offsets rise.
    passes: Vec<(Offset, i64)>,
}

impl CleanerState {
    /// The tombstones below this offset were first cleaned at least `retention_ms` ago.
    pub(crate) fn expired_end(&self, now_ms: i64, retention_ms: u64) -> Offset {
        let deadline = now_ms.saturating_sub_unsigned(retention_ms);
        let expired = self.passes.iter().take_while(|(_, ms)| *ms <= deadline);
        let end = expired.last().map_or(Offset(0), |(offset, _)| *offset);
        end.min(self.cleaned)
    }

    /// That pass stands for all that have expired, if any has.
    pub(crate) fn oldest_pass_end(&self) -> Offset {
        self.passes.first().map_or(Offset(0), |(offset, _)| *offset)
    }

    pub(crate) fn record_pass(&mut self, cleaned: Offset, now_ms: i64, retention_ms: u64) {
        self.cleaned = cleaned;
        self.accepted_floor = self.accepted_floor.max(cleaned);
        // The last expired pass stands for all before it.
        let expired_end = self.expired_end(now_ms, retention_ms);
        self.passes.retain(|(offset, _)| *offset >= expired_end);
        if self.passes.last().is_none_or(|(last, _)| *last < cleaned) {
            self.passes.push((cleaned, now_ms));
        }
        if self.passes.len() > PASSES_MAX {
            // The tombstones of a forgotten pass expire with those of the next one, so the one that leaves the shortest gap goes.
            let gap = |at: &usize| self.passes[at + 1].1.saturating_sub(self.passes[at - 1].1);
            let closest = (1..self.passes.len() - 1).min_by_key(gap);
            self.passes.remove(closest.unwrap_or(0));
        }
    }

    /// The last pass whose time is after `now_ms`.
    pub(crate) fn pass_after(&self, now_ms: i64) -> Option<(Offset, i64)> {
        self.passes.iter().rfind(|(_, ms)| *ms > now_ms).copied()
    }

    /// `pass` and those before it had ended by `ms`. A pass that was truncated changes nothing.
    pub(crate) fn backdate(&mut self, pass: (Offset, i64), ms: i64) {
        if let Some(last) = self.passes.iter().position(|it| *it == pass) {
            for (_, time) in &mut self.passes[..=last] {
                *time = ms.min(*time);
            }
        }
    }

    /// The log has lost everything from `end` on, and will get it again.
    pub(crate) fn truncate(&mut self, end: Offset) {
        self.cleaned = self.cleaned.min(end);
        self.planned_end = self.planned_end.min(end);
        // Another pass finds the tombstones again, and gives them a time.
        self.passes.retain(|(offset, _)| *offset <= end);
    }

    /// An intact file must never hide a loss, and a first marker must not suggest one.
    pub(crate) async fn store<I: Io>(&mut self, io: &I, directory: &Path) -> io::Result<()> {
        if self.forgotten_end > Offset(0) {
            self.store_marker(io, directory).await?;
        }
        (io.replace_file(&directory.join(CLEANER_FILE), self.encode())).await?;
        self.store_marker(io, directory).await
    }

    pub(crate) async fn store_marker<I: Io>(&mut self, io: &I, directory: &Path) -> io::Result<()> {
        if self.marked_end != Some(self.forgotten_end) {
            let marker = OffsetMarker::CLEANER;
            (marker.set(io, directory, self.marked_end, self.forgotten_end)).await?;
            io.sync_directory(directory).await?;
            self.marked_end = Some(self.forgotten_end);
        }
        Ok(())
    }

    fn encode(&self) -> Vec<u8> {
        let mut encoder = Encoder::new(MAGIC, VERSION, 64 + self.passes.len() * PASS_BYTES);
        encoder.i64(self.cleaned.0);
        encoder.i64(self.planned_end.0);
        encoder.i64(self.floor.0);
        encoder.i64(self.accepted_floor.0);
        encoder.i64(self.first_tombstone.map_or(-1, |offset| offset.0));
        encoder.i64(self.copied_end.0);
        encoder.i32(self.copied_epoch.0);
        encoder.u32(self.passes.len() as u32);
        for (offset, ms) in &self.passes {
            encoder.i64(offset.0);
            encoder.i64(*ms);
        }
        encoder.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<CleanerState, CodecError> {
        let (mut decoder, _) = Decoder::new(bytes, MAGIC, VERSION)?;
        let mut state = CleanerState {
            cleaned: Offset(decoder.i64()?),
            planned_end: Offset(decoder.i64()?),
            floor: Offset(decoder.i64()?),
            accepted_floor: Offset(decoder.i64()?),
            first_tombstone: Some(Offset(decoder.i64()?)).filter(|offset| offset.0 >= 0),
            copied_end: Offset(decoder.i64()?),
            copied_epoch: LeaderEpoch(decoder.i32()?),
            ..CleanerState::default()
        };
        for _ in 0..decoder.count(PASS_BYTES)? {
            state.passes.push((Offset(decoder.i64()?), decoder.i64()?));
        }
        decoder.end()?;
        match state.floor.0 >= 0 && (0..=state.planned_end.0).contains(&state.cleaned.0) {
            true => Ok(state),
            false => Err(CodecError::Malformed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::codec::golden;

    #[test]
    fn every_version_is_still_read() {
        let state = CleanerState {
            cleaned: Offset(70),
            planned_end: Offset(90),
            floor: Offset(40),
            accepted_floor: Offset(71),
            first_tombstone: Some(Offset(33)),
            copied_end: Offset(25),
            copied_epoch: LeaderEpoch(3),
            passes: vec![(Offset(30), 1_000), (Offset(70), 2_000)],
            ..CleanerState::default()
        };
        let stored = golden("log-cleaner.1", || state.encode());
        assert_eq!(state.encode(), stored);
        assert_eq!(CleanerState::decode(&stored), Ok(state));
    }

    #[test]
    fn a_pass_with_a_time_in_the_future_is_backdated_unless_it_was_truncated() {
        let mut state = CleanerState::default();
        state.record_pass(Offset(10), 1_000, 5_000_000_000);
        state.record_pass(Offset(20), 1_000_000_000, 5_000_000_000);
        state.record_pass(Offset(30), 4_000, 5_000_000_000);
        let future = state.pass_after(4_000).unwrap();
        let mut truncated = state.clone();
        state.backdate(future, 3_000);
        let ends = [5_999, 6_000, 7_999, 8_000, 9_000].map(|ms| state.expired_end(ms, 5_000).0);
        assert_eq!(ends, [0, 10, 10, 20, 30]);

        truncated.truncate(Offset(15));
        truncated.record_pass(Offset(20), 5_000, 5_000);
        truncated.backdate(future, 3_000);
        assert_eq!(truncated.expired_end(9_999, 5_000), Offset(10));
    }

    #[test]
    fn forgetting_passes_delays_tombstones_only_a_little() {
        const RETENTION: i64 = 1_000;
        let mut state = CleanerState::default();
        for pass in 1..=20 * RETENTION {
            state.record_pass(Offset(pass), pass, RETENTION as u64);
            assert!(state.passes.len() <= PASSES_MAX);
            let due = (pass - RETENTION).max(0);
            let end = state.expired_end(pass, RETENTION as u64).0;
            assert!((due - 40..=due).contains(&end), "{end} at {pass}");
        }
    }
}
