//! Copies the data directory of a stopped controller, and verifies the copy.

use crate::data::DataDirectory;
use crate::meta::MetaState;
use crate::offsets::OffsetsState;
use crate::raft::member::disk_text;
use crate::raft::offline::StoppedGroup;
use crate::raft::reserve;
use anyhow::{Context, ensure};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// The copy gets its name only once it is complete, durable and readable. Returns a line for the operator.
pub async fn backup(data: &Path, to: &Path) -> anyhow::Result<String> {
    let (to, shown) = (std::path::absolute(to)?, to.display());
    ensure!(!to.exists(), "{shown} exists already");
    let _lock = DataDirectory::lock_for_backup(data)?;
    let (parent, name) = to
        .parent()
        .zip(to.file_name())
        .context("--to has no name")?;
    let parent = fs::canonicalize(parent).with_context(|| format!("cannot create {shown}"))?;
    ensure!(
        !parent.starts_with(fs::canonicalize(data)?),
        "the backup must be outside the data directory"
    );
    let partial = parent.join(format!("{}.partial", name.display()));
    create_private(&partial).with_context(|| format!("cannot create {}", partial.display()))?;
    let verified: anyhow::Result<u64> = async {
        let bytes = copy_contents(data, &partial).context("cannot copy the files")?;
        verify(&partial).await?;
        fs::rename(&partial, &to).and_then(|()| File::open(&parent)?.sync_all())?;
        Ok(bytes)
    }
    .await;
    if verified.is_err() {
        // The first error matters more than one in cleaning up.
        let _ = fs::remove_dir_all(&partial);
    }
    let bytes = verified.with_context(|| format!("cannot back up to {shown}"))?;
    Ok(format!("copied and verified {bytes} bytes in {shown}"))
}

/// Opens both groups as a controller does, and applies their logs. That can migrate or repair files, so it uses a second copy.
async fn verify(copy: &Path) -> anyhow::Result<()> {
    let scratch = copy.with_extension("check");
    create_private(&scratch).with_context(|| format!("cannot create {}", scratch.display()))?;
    let opened = async {
        copy_contents(copy, &scratch).context("cannot copy the files")?;
        let unusable = "a controller cannot start on this data";
        let data = DataDirectory::open_for_restore(&scratch).context(unusable)?;
        let meta = StoppedGroup::<MetaState>::open(&data.group("meta")).await;
        let offsets = StoppedGroup::<OffsetsState>::open(&data.group("offsets")).await;
        let (meta, offsets) = (meta.context(unusable)?, offsets.context(unusable)?);
        let disk = disk_text(data.disk);
        ensure!(
            meta.is_of(&disk) && offsets.is_of(&disk),
            "{unusable}: a log belongs to another data directory"
        );
        Ok(())
    };
    let opened = opened.await;
    let removed = fs::remove_dir_all(&scratch);
    opened.and(removed.with_context(|| format!("cannot remove {}", scratch.display())))
}

/// The files hold SCRAM keys.
fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(directory)
}

fn copy_contents(from: &Path, to: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let (source, target) = (from.join(&name), to.join(&name));
        if name == "lost+found" || name == reserve::FILE_NAME {
            continue;
        }
        if source.is_dir() {
            create_private(&target)?;
            bytes += copy_contents(&source, &target)?;
        } else {
            bytes += fs::copy(&source, &target)?;
            File::open(&target)?.sync_all()?;
        }
    }
    File::open(to)?.sync_all().map(|()| bytes)
}
