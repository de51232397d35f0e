//! The small files in a replica's directory, next to its log and its [record](super::record):
//!
//! ```text
//! fetched-SUM.ltx      pages received from another replica, until they are applied
//! staged               the first part of such pages, from which a transfer resumes (see `staged`)
//! ownership, created   owner and mode on the primary, and directories created here (see `ownership`)
//! ```
//!
//! A text file has one line, and a second one with its checksum.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use quorate_core::replication::local::Stored;
use quorate_platform::fs;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::damage::is_damage;

pub(super) const OWNERSHIP: &str = "ownership";
pub(super) const CREATED: &str = "created";
/// The length of an overwritten file is a multiple of this, in bytes.
const PADDED_BYTES: usize = 4_096;

/// The warning for commits that bypassed the commit gate.
pub(super) const UNSYNCED_WARNING: &str = "the latest commits were replicated, but the writer did not wait for that, so it may lose \
     commits if this machine dies. This happens after a manual change. It also happens if the \
     system cannot intercept commits (`quorate app logs` reports that), and with a 32-bit program \
     or one that the node may not inspect, unless that program sets `PRAGMA synchronous=FULL`";

fn json<T: DeserializeOwned>(text: &str) -> Option<T> {
    serde_json::from_str(text).ok()
}

/// Returns the line that follows `text`: the bits of its checksum as spaces and tabs. The files of
/// version 0.3.0 have this form, and those of earlier versions have no such line.
fn checksum_line(text: &str) -> String {
    let hash = blake3::hash(text.as_bytes());
    let bits = hash.as_bytes()[..4].iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1));
    bits.map(|bit| if bit == 0 { ' ' } else { '\t' }).chain(['\n']).collect()
}

/// Reads a whole file. One that cannot be read back is damaged.
pub(super) fn read_bytes(path: &Path) -> io::Result<Stored<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Stored::Missing),
        Err(error) if is_damage(&error, path) => Ok(Stored::Damaged),
        bytes => bytes.map(Stored::Intact),
    }
}

/// Reads a text file, and parses its line.
pub(super) fn get<T>(
    folder: &Path,
    name: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> io::Result<Stored<T>> {
    let bytes = match read_bytes(&folder.join(name))? {
        Stored::Missing => return Ok(Stored::Missing),
        Stored::Damaged => return Ok(Stored::Damaged),
        Stored::Intact(bytes) => bytes,
    };
    let lines = str::from_utf8(&bytes).ok().and_then(|text| text.split_once('\n'));
    let checked = lines.filter(|(text, rest)| rest.is_empty() || *rest == checksum_line(text));
    Ok(checked.and_then(|(text, _)| parse(text)).map_or(Stored::Damaged, Stored::Intact))
}

/// Replaces a file atomically and durably.
pub(super) fn replace(folder: &Path, name: &str, contents: &str) -> io::Result<()> {
    let draft = folder.join(format!("{name}.tmp"));
    let path = folder.join(name);
    let mut file = fs::create(&draft)?;
    file.write_all(contents.as_bytes())?;
    file.sync_all()?;
    if path.is_dir() {
        remove(&path)?;
    }
    fs::rename(draft, path)?;
    fs::open(folder)?.sync_all()
}

/// Replaces a file atomically and durably.
pub(super) fn write_json(folder: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    let text = serde_json::to_string(value)?;
    replace(folder, name, &format!("{text}\n{}", checksum_line(&text)))
}

/// Overwrites a file durably, but not atomically. It is padded, so that its length rarely changes.
pub(super) fn overwrite_json(folder: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    let mut text = serde_json::to_string(value)?;
    let unpadded = text.len() + 1 + checksum_line("").len();
    text.push_str(&" ".repeat(unpadded.next_multiple_of(PADDED_BYTES) - unpadded));
    let contents = format!("{text}\n{}", checksum_line(&text));

    let mut options = fs::File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    let mut file = fs::open_no_follow(&options, folder.join(name))?;
    let length = file.metadata()?.len();
    file.write_all(contents.as_bytes())?;
    if length == contents.len() as u64 {
        return file.sync_data();
    }

    file.set_len(contents.len() as u64)?;
    file.sync_all()?;
    fs::open(folder)?.sync_all()
}

/// Reads a JSON file. Returns `None` if it is missing or damaged.
pub(super) fn read_json<T: DeserializeOwned>(folder: &Path, name: &str) -> io::Result<Option<T>> {
    get(folder, name, json).map(Stored::intact)
}

/// Removes a file, or whatever is in its place.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => fs::remove_dir_all(path),
        removed => removed,
    }
}

/// Returns the path of the file for the fetched pages that lead to `checksum`.
pub(super) fn fetched(folder: &Path, checksum: u64) -> PathBuf {
    folder.join(format!("fetched-{checksum:016x}.ltx"))
}

/// Returns the checksum in the name of a file of fetched pages, if there is such a file.
pub(super) fn any_fetched(folder: &Path) -> io::Result<Option<u64>> {
    let checksum = |name: &str| {
        u64::from_str_radix(name.strip_prefix("fetched-")?.strip_suffix(".ltx")?, 16).ok()
    };
    for file in fs::read_dir(folder)? {
        if let Some(checksum) = file?.file_name().to_str().and_then(checksum) {
            return Ok(Some(checksum));
        }
    }
    Ok(None)
}
