//! The .tar.gz file of a support bundle.

use anyhow::{Context, Result};
use chrono::Utc;
use flate2::Compression;
use flate2::write::GzEncoder;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const DIRECTORY: &str = "millrace-bundle";

pub(super) struct Archive {
    /// In memory, so that an interrupted command leaves no file.
    tar: tar::Builder<GzEncoder<Vec<u8>>>,
    path: PathBuf,
    warnings: Vec<String>,
    contents: Contents,
}

#[derive(Default)]
pub(super) struct Contents {
    pub(super) files: Vec<String>,
    /// One line for each file that could not be collected.
    pub(super) missing: Vec<String>,
}

fn create_file(path: &Path) -> Result<File> {
    let mut options = File::options();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    file.with_context(|| format!("cannot create {}", path.display()))
}

impl Archive {
    /// Checks that the file can be created. It never replaces one.
    pub(super) fn create(path: &Path) -> Result<Archive> {
        create_file(path)?;
        std::fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))?;
        Ok(Archive {
            tar: tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast())),
            path: path.to_owned(),
            warnings: Vec::new(),
            contents: Contents::default(),
        })
    }

    /// A failure to collect the file is only noted.
    pub(super) fn add(&mut self, name: &str, collected: Result<Vec<u8>>) -> Result<()> {
        let bytes = match collected {
            Ok(bytes) => bytes,
            Err(error) => {
                self.contents.missing.push(format!("no {name}: {error:#}"));
                return Ok(());
            }
        };
        let name = self.unused_name(name);
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(Utc::now().timestamp().unsigned_abs());
        let path = format!("{DIRECTORY}/{name}");
        let written = self.tar.append_data(&mut header, path, &*bytes);
        written.context("cannot write the bundle")?;
        self.contents.files.push(name);
        Ok(())
    }

    /// [`file_name`] can give two texts the same name.
    fn unused_name(&self, wanted: &str) -> String {
        let mut name = wanted.to_owned();
        let mut copies = 1;
        while self.contents.files.contains(&name) {
            copies += 1;
            name = format!("{wanted}.{copies}");
        }
        name
    }

    /// For what a command has printed on stderr beside its result.
    pub(super) fn warn(&mut self, line: String) {
        self.warnings.push(line);
    }

    pub(super) fn finish(mut self) -> Result<Contents> {
        if !self.warnings.is_empty() {
            let text = self.warnings.join("\n") + "\n";
            self.add("warnings.txt", Ok(text.into_bytes()))?;
        }
        if !self.contents.missing.is_empty() {
            let text = self.contents.missing.join("\n") + "\n";
            self.add("missing.txt", Ok(text.into_bytes()))?;
        }
        let bytes = self.tar.into_inner().and_then(GzEncoder::finish)?;
        let mut file = create_file(&self.path)?;
        if let Err(error) = file.write_all(&bytes).and_then(|()| file.sync_all()) {
            // The failed write is reported instead.
            let _ = std::fs::remove_file(&self.path);
            return Err(error).context("cannot write the bundle");
        }
        Ok(self.contents)
    }
}

/// A user's text as one harmless component of a path.
pub(super) fn file_name(text: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
    let characters = text.chars().map(|it| if is_plain(it) { it } else { '_' });
    characters.take(200).collect()
}
