//! Opens a partition's directory: reads its small files, has the loader check the segments, and updates the small files to match.

use std::io;
use std::path::Path;

use crate::io::Io;
use crate::log::format::checkpoint::Checkpoint;
use crate::log::format::offset_marker::OffsetMarker;
use crate::log::format::start_marker;
use crate::log::recovery::checkpoints::Checkpoints;
use crate::log::recovery::directory::{load_cleaner_state, make_directory_last, remove_leftovers};
use crate::log::recovery::gaps::{Gaps, JOURNAL_GAP_FILE};
use crate::log::recovery::loader::recover_segments;
use crate::log::recovery::loss::{Loss, MISSING_PRODUCERS, mark_missing_producers};
use crate::log::recovery::recovered::Recovered;
use crate::log::recovery::synced::SyncedSegment;
use crate::log::recovery::witness::{self, Witness};
use crate::log::types::{LogConfig, Offset};

/// `synced`: a segment that has not been written since it was synced.
pub(crate) async fn recover<I: Io>(
    io: &I,
    directory: &Path,
    config: LogConfig,
    synced: Option<&SyncedSegment>,
) -> io::Result<Recovered<I>> {
    let mut is_missing = false;
    let mut names = match io.list(directory).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            io.create_directories(directory).await?;
            is_missing = config.existed_before;
            Vec::new()
        }
        names => names?,
    };
    if is_missing {
        Loss::Suffix.mark(io, directory).await?;
    }
    if names.is_empty() {
        make_directory_last(io, directory).await?;
    }
    let checkpoints = Checkpoints::read(io, directory, &names).await?;
    remove_leftovers(io, directory, &names).await?;
    let checkpoint = checkpoints.newest();
    let witness = Witness::stored(&names).max();
    let witness = witness.filter(|it| !it.is_covered_by(checkpoint));
    let is_short = match witness {
        Some(witness) => witness.is_lost(io, directory, &names, checkpoint).await?,
        None => false,
    };
    if is_short {
        Loss::Suffix.mark(io, directory).await?;
    }
    let mut loss = Loss::marked(&names).or((is_missing || is_short).then_some(Loss::Suffix));
    let checkpoint_copy = match checkpoint {
        None => start_marker::read_copy(io, directory, &names).await?,
        Some(_) => None,
    };
    let gaps = Gaps {
        io,
        directory,
        config,
        checkpoint,
        checkpoint_copy: checkpoint_copy.as_ref(),
        witness,
        has_journal_gap: names.iter().any(|name| name == JOURNAL_GAP_FILE),
        bridged: 0.into(),
        rewrites: 0.into(),
    };
    let mut recovered = loop {
        let interim = (checkpoints.interim.as_ref()).filter(|_| gaps.rewrites.get() == 0);
        let synced = synced.filter(|_| gaps.rewrites.get() == 0);
        if let Some(recovered) = recover_segments(&gaps, interim, synced, &names, loss).await? {
            break recovered;
        }
        (names, loss) = (io.list(directory).await?, loss.or(Some(Loss::Suffix)));
    };
    gaps.finish().await?;
    recovered.lacks_producers = names.iter().any(|name| name == MISSING_PRODUCERS);
    recovered.pending_compaction = OffsetMarker::PARTLY_LOADED.offsets(&names).max();
    let covers_start =
        |it: &Checkpoint| it.log_start == recovered.log_start && it.log_start <= it.recovery.offset;
    if config.is_tiered
        && recovered.log_start > Offset(0)
        && !recovered.used_checkpoint
        && !checkpoint.is_some_and(covers_start)
    {
        mark_missing_producers(io, directory).await?;
        recovered.lacks_producers = true;
    }
    let (is_confirmed, has_rewritten) = (recovered.used_checkpoint, gaps.rewrites.get() > 0);
    recovered.checkpointed =
        (checkpoints.finish(io, directory, is_confirmed, has_rewritten)).await?;
    recovered.producers.allow_unknown_sequences();
    let last_cleaned = recovered.segments.iter().rfind(|it| it.generation > 0);
    let files_end = last_cleaned.map_or(Offset(0), |segment| segment.next.get());
    let offsets = recovered.log_start..recovered.log_end;
    recovered.cleaner = load_cleaner_state(io, directory, &names, offsets, files_end).await?;
    // A segment that the cleaner left unchanged is active again if no file follows it. It needs another pass once it is closed.
    recovered.cleaner.cleaned = (recovered.cleaner.cleaned).min(recovered.active.segment.base);
    // Only committed records are cleaned.
    recovered.high_watermark = recovered.high_watermark.max(recovered.cleaner.planned_end);
    // The witnessed bytes can end inside a batch that was never complete, and that is cut off now.
    let (segment, end) = (recovered.active.segment.base, recovered.active.bytes());
    let first = recovered.segments.front().map_or(segment, |it| it.base);
    let is_in_log = |it: &Witness| it.ends_by(segment, end) && !it.ends_by(first, 0);
    let witness = witness.filter(|it| !is_short && gaps.rewrites.get() == 0 && is_in_log(it));
    witness::remove_except(io, directory, &names, witness).await?;
    start_marker::reset(io, directory, &names, recovered.log_start).await?;
    Ok(recovered)
}
