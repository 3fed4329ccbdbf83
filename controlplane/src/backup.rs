//! Copies the data directory of a stopped controller, and verifies the copy.

use crate::data::DataDirectory;
use crate::operator::{Form, dump};
use anyhow::{Context, ensure};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

/// The copy gets its name only once it is complete, durable and readable. Returns a line for the operator.
pub fn backup(data: &Path, to: &Path) -> anyhow::Result<String> {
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
    let copied = copy_contents(data, &partial).context("cannot copy the files");
    let verified = copied.and_then(|bytes| {
        dump(&partial, Form::Table, &mut io::sink()).context("the copy is not readable")?;
        fs::rename(&partial, &to).and_then(|()| File::open(&parent)?.sync_all())?;
        Ok(bytes)
    });
    if verified.is_err() {
        // The first error matters more than one in cleaning up.
        let _ = fs::remove_dir_all(&partial);
    }
    let bytes = verified.with_context(|| format!("cannot back up to {shown}"))?;
    Ok(format!("copied and verified {bytes} bytes in {shown}"))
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
        if name == "lost+found" {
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
