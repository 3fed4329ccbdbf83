//! Which disk a broker's logs are on, and whether what was written there and not flushed may be gone.
//!
//! ```text
//! DATA/disk.id   32 hex digits, drawn when the directory is made. A copy of the directory has the same data, and the same id
//! DATA/boot.id   the boot of the host in which there may have been something unflushed; no file after a clean end
//! ```
//! A loss of power shows in that the host was booted since. It is said to the controllers, and until they have heard it the file stays as it
//! is, so that no start in between hides it.

use control_api::ids::DiskId;
use control_api::message::BrokerDisk;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

pub const DISK_FILE: &str = "disk.id";
pub const BOOT_FILE: &str = "boot.id";

/// The host's kernel draws it anew at each boot.
pub fn boot_of_host() -> io::Result<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(boot.trim().to_owned())
}

/// Whether the host was booted since there was something unflushed; `marked` is the file's text, if there is one.
pub fn has_lost_power(marked: Option<&str>, boot: &str) -> bool {
    marked.is_some_and(|marked| marked.trim() != boot)
}

pub fn format_disk(disk: DiskId) -> String {
    let digits = disk.0.iter().map(|byte| format!("{byte:02x}"));
    digits.collect::<String>() + "\n"
}

/// `None` for what is no disk's id.
pub fn parse_disk(text: &str) -> Option<DiskId> {
    let number = u128::from_str_radix(text.trim(), 16).ok()?;
    (text.trim().len() == 32).then_some(DiskId(number.to_be_bytes()))
}

/// `None` if the id is missing or unreadable.
pub(crate) fn stored_disk(data: &Path) -> Option<DiskId> {
    parse_disk(&read(data, DISK_FILE).ok()??)
}

/// What the directory says of itself. One that has no id yet is given the one that is drawn.
pub fn open_disk(
    data: &Path,
    boot: &str,
    draw: impl FnOnce() -> io::Result<[u8; 16]>,
) -> io::Result<BrokerDisk> {
    let id = match read(data, DISK_FILE)? {
        Some(text) => parse_disk(&text).ok_or_else(|| {
            let text = format!(
                "{} is corrupt: it must contain 32 hexadecimal digits. Restore it, or remove the file: the broker then keeps its logs and registers as a new disk",
                data.join(DISK_FILE).display()
            );
            io::Error::new(ErrorKind::InvalidData, text)
        })?,
        None => {
            let drawn = DiskId(draw()?);
            replace(data, DISK_FILE, format_disk(drawn))?;
            drawn
        }
    };
    let marked = read(data, BOOT_FILE)?;
    if marked.is_none() {
        replace(data, BOOT_FILE, boot)?;
    }
    let lost_power = has_lost_power(marked.as_deref(), boot);
    Ok(BrokerDisk { id, lost_power })
}

/// From now on there may be something unflushed of this boot, and of none before.
pub(super) fn mark_boot(data: &Path, boot: &str) -> io::Result<()> {
    match read(data, BOOT_FILE)? {
        Some(marked) if !has_lost_power(Some(&marked), boot) => Ok(()),
        _ => replace(data, BOOT_FILE, boot),
    }
}

/// Everything is flushed. What nobody has heard of stays.
pub(super) fn mark_clean(data: &Path, boot: &str) -> io::Result<()> {
    match read(data, BOOT_FILE)? {
        Some(marked) if !has_lost_power(Some(&marked), boot) => {
            fs::remove_file(data.join(BOOT_FILE))?;
            File::open(data)?.sync_all()
        }
        _ => Ok(()),
    }
}

/// Something unflushed is gone although the host was not booted: as after a loss of power, until somebody has heard of it.
pub fn mark_lost(data: &Path) -> io::Result<()> {
    replace(data, BOOT_FILE, "lost")
}

fn read(data: &Path, name: &str) -> io::Result<Option<String>> {
    match fs::read(data.join(name)) {
        Ok(bytes) => Ok(Some(String::from_utf8_lossy(&bytes).into_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// As one step, which lasts.
pub(crate) fn replace(data: &Path, name: &str, bytes: impl AsRef<[u8]>) -> io::Result<()> {
    let temporary = data.join(format!("{name}.tmp"));
    let mut file = File::create(&temporary)?;
    file.write_all(bytes.as_ref())?;
    file.sync_all()?;
    fs::rename(&temporary, data.join(name))?;
    File::open(data)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_keeps_its_id_and_a_loss_of_power_is_said_until_it_was_heard() {
        let data = std::env::temp_dir().join(format!("millrace-disk-{}", std::process::id()));
        fs::create_dir_all(&data).unwrap();
        let open = |boot| open_disk(&data, boot, || Ok([0xab; 16])).unwrap();
        let disk = |lost_power| BrokerDisk {
            id: DiskId([0xab; 16]),
            lost_power,
        };
        assert_eq!(open("one"), disk(false));
        let other = || panic!("it has an id");
        assert_eq!(open_disk(&data, "one", other).unwrap(), disk(false));
        assert_eq!(open("two"), disk(true));
        mark_clean(&data, "two").unwrap();
        assert_eq!(open("two"), disk(true), "nobody has heard of it");
        mark_boot(&data, "two").unwrap();
        assert_eq!(open("two"), disk(false));
        mark_clean(&data, "two").unwrap();
        assert_eq!(open("three"), disk(false), "everything was flushed");
        fs::write(data.join(DISK_FILE), "of another program").unwrap();
        assert!(open_disk(&data, "three", || Ok([1; 16])).is_err());
        fs::remove_dir_all(&data).unwrap();
    }
}
