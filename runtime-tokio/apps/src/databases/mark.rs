//! The small state files in a replica's directory, next to its log:
//!
//! ```text
//! applied              log position up to which the file is current; absent if a program wrote last
//! fetched-SUM.ltx      pages received from another replica, until they are applied
//! unsynced             the program that has the file does not fsync each commit
//! promised             the lowest fencing token that a replica accepts after a reset
//! before-loss          the history that a lost replica had, in case its file comes back
//! recovered            that history after the file has come back; the log continues it
//! lent, closed         fingerprints of the file as given to a program and as closed (see `offline`)
//! offline              how the file was changed while the replica was closed
//! ownership, created   owner and mode on the primary, and directories created here (see `ownership`)
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_core::replication::{History, Position};
use quorate_runtime_tokio::disk::storage::FILE_NAME;
use serde::Serialize;
use serde::de::DeserializeOwned;

const APPLIED: &str = "applied";
const UNSYNCED: &str = "unsynced";
/// The file that requests a reset of the replica. It contains the lowest fencing token to accept.
const RESET: &str = "anew";
const PROMISED: &str = "promised";
const BEFORE_LOSS: &str = "before-loss";
const RECOVERED: &str = "recovered";
pub(super) const CLOSED: &str = "closed";
pub(super) const LENT: &str = "lent";
pub(super) const OFFLINE: &str = "offline";
pub(super) const OWNERSHIP: &str = "ownership";
pub(super) const CREATED: &str = "created";
/// The files that survive a reset of the replica.
const SURVIVE_RESET: [&str; 7] =
    [RESET, PROMISED, BEFORE_LOSS, RECOVERED, OFFLINE, OWNERSHIP, CREATED];

/// The warning for commits that bypassed the commit gate, because they were not fsynced or the
/// writer was not intercepted.
pub(super) const UNSYNCED_WARNING: &str = "the latest commits were replicated, but the writer did not wait for that, so it may lose \
     commits if this machine dies. This happens after a manual change, and with programs that set \
     `PRAGMA synchronous` to NORMAL or OFF, or were built with that default: configure them to \
     use FULL. If the system cannot intercept fsync (`quorate app logs` reports that), it happens \
     with every program";

/// The contents of the `applied` file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedMark {
    pub(crate) applied: u64,
    pub(crate) page_size: u32,
    pub(crate) checksum: u64,
}

impl AppliedMark {
    /// Writes the mark durably.
    pub(crate) fn write(&self, folder: &Path) -> io::Result<()> {
        let AppliedMark { applied, page_size, checksum } = self;
        put(folder, APPLIED, &format!("{applied} {page_size} {checksum}"))
    }

    /// Removes the mark durably. From then on the database counts as last written by a program.
    pub(crate) fn remove(folder: &Path) -> io::Result<()> {
        if is_unsynced(folder) {
            fs::remove_file(folder.join(UNSYNCED))?;
        }
        remove(&folder.join(APPLIED))?;
        File::open(folder)?.sync_all()
    }
}

/// Records that the program which has the file does not fsync each commit.
pub(crate) fn note_unsynced(folder: &Path) -> io::Result<()> {
    if is_unsynced(folder) {
        return Ok(());
    }
    put(folder, UNSYNCED, "")
}

/// Returns whether `note_unsynced` has been called since the file was given to the program.
pub(crate) fn is_unsynced(folder: &Path) -> bool {
    folder.join(UNSYNCED).exists()
}

fn put(folder: &Path, name: &str, text: &str) -> io::Result<()> {
    let temp_path = folder.join(format!("{name}.tmp"));
    let mut file = File::create(&temp_path)?;
    writeln!(file, "{text}")?;
    file.sync_all()?;
    fs::rename(temp_path, folder.join(name))?;
    File::open(folder)?.sync_all()
}

/// Replaces a file atomically and durably.
pub(super) fn write_json(folder: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    put(folder, name, &serde_json::to_string(value)?)
}

/// Reads a JSON file. Returns `None` if it is missing or damaged.
pub(super) fn read_json<T: DeserializeOwned>(folder: &Path, name: &str) -> io::Result<Option<T>> {
    match fs::read(folder.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Ok(serde_json::from_slice(&text?).ok()),
    }
}

/// Removes a file, if it exists.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Reads the `applied` file, or returns `None` if it does not exist.
pub(crate) fn read_mark(folder: &Path) -> io::Result<Option<AppliedMark>> {
    let text = match fs::read_to_string(folder.join(APPLIED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let mut numbers = text.split_whitespace().map(str::parse::<u64>);
    let mut next = || numbers.next().and_then(Result::ok);
    let (Some(applied), Some(page_size), Some(checksum)) = (next(), next(), next()) else {
        return Err(io::Error::other("the file `applied` is damaged"));
    };
    Ok(Some(AppliedMark { applied, page_size: page_size as u32, checksum }))
}

/// The state in which a replica starts after its log has been discarded.
#[derive(Debug)]
pub(super) enum Reset {
    /// The replica is lost. Contains its previous history, if known.
    Lost(Option<History>),
    /// The replica resumes the history that it had before it was lost.
    Recovered(History),
}

/// Arranges for the replica's log to be discarded when it is next opened. The replica keeps
/// rejecting tokens below `promised`.
pub(super) fn reset(folder: &Path, promised: u64, reset: &Reset) -> io::Result<()> {
    remove(&folder.join(RECOVERED))?;
    match reset {
        Reset::Lost(None) => remove(&folder.join(BEFORE_LOSS))?,
        Reset::Lost(Some(history)) => write_json(folder, BEFORE_LOSS, history)?,
        Reset::Recovered(history) => write_json(folder, RECOVERED, history)?,
    }
    put(folder, RESET, &promised.to_string())
}

/// Returns whether the log is about to be discarded.
pub(super) fn is_reset(folder: &Path) -> bool {
    folder.join(RESET).exists()
}

/// Marks a replica that has no log as lost. Its disk may have been wiped while it is still in the
/// in-sync set, so a file at the database's path proves nothing.
pub(super) fn distrust_if_new(folder: &Path) -> io::Result<()> {
    if folder.join(FILE_NAME).exists() || is_reset(folder) {
        return Ok(());
    }
    let promised = clear(folder)?.unwrap_or(0);
    reset(folder, promised, &Reset::Lost(None))
}

/// Returns the history that a lost replica had.
pub(super) fn history_before_loss(folder: &Path) -> io::Result<Option<History>> {
    read_json(folder, BEFORE_LOSS)
}

/// Durably removes the history that a lost replica had, and returns it.
pub(super) fn take_history_before_loss(folder: &Path) -> io::Result<Option<History>> {
    let history = history_before_loss(folder)?;
    remove(&folder.join(BEFORE_LOSS))?;
    File::open(folder)?.sync_all()?;
    Ok(history)
}

/// Returns the history that the log continues, if the replica was recovered.
pub(super) fn recovered_history(folder: &Path) -> io::Result<Option<History>> {
    read_json(folder, RECOVERED)
}

/// Performs a pending [`reset`]. Returns the lowest fencing token that the replica accepts, if it
/// has ever been reset.
pub(super) fn clear(folder: &Path) -> io::Result<Option<u64>> {
    let (reset, promised) = (folder.join(RESET), folder.join(PROMISED));
    if reset.exists() {
        for file in fs::read_dir(folder)? {
            let file = file?;
            if SURVIVE_RESET.iter().all(|name| file.file_name() != *name) {
                fs::remove_file(file.path())?;
            }
        }
        fs::rename(reset, &promised)?;
        File::open(folder)?.sync_all()?;
    }
    match fs::read_to_string(promised) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text?.trim().parse().map(Some).map_err(io::Error::other),
    }
}

/// Returns the path of the file for the fetched pages that lead to position `to`.
pub(crate) fn fetched(folder: &Path, to: Position) -> PathBuf {
    folder.join(format!("fetched-{:016x}.ltx", to.checksum))
}
