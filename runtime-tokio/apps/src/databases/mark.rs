//! What is noted of a copy beside its log:
//!
//! ```text
//! applied              up to which record the file has all, if it is a copy; a program wrote last where it is lacking
//! fetched-SUM.ltx      pages that another copy has sent, until they are applied
//! unsynced             the program that has the file does not sync each commit
//! promised             the token below which others are refused, of a copy that has begun anew
//! before-loss          the history that a lost replica had, in case its file comes back
//! recovered            that history after the file has come back: the log continues it
//! lent, closed         the file that a program was given, and the one that a closed replica left (see `offline`)
//! offline              what happened to it while the replica was closed
//! ownership, created   owner and mode on the primary, and the directories that this node created (see `ownership`)
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_core::replication::{History, Position};
use quorate_runtime_tokio::storage::FILE_NAME;
use serde::Serialize;
use serde::de::DeserializeOwned;

const APPLIED: &str = "applied";
const UNSYNCED: &str = "unsynced";
/// With this file a copy begins anew: it has the token below which others are refused.
const ANEW: &str = "anew";
const PROMISED: &str = "promised";
const BEFORE_LOSS: &str = "before-loss";
const RECOVERED: &str = "recovered";
pub(super) const CLOSED: &str = "closed";
pub(super) const LENT: &str = "lent";
pub(super) const OFFLINE: &str = "offline";
pub(super) const OWNERSHIP: &str = "ownership";
pub(super) const CREATED: &str = "created";
/// The files that stay when a replica begins anew.
const LASTING: [&str; 7] = [ANEW, PROMISED, BEFORE_LOSS, RECOVERED, OFFLINE, OWNERSHIP, CREATED];

/// What there is to say where commits are made without a sync, or by who is not held back.
pub(super) const ESCAPES: &str = "the last commits were copied, but whoever made them did not wait for that, and may lose them if this \
     machine dies. That is so after a change by hand, and for programs that set `PRAGMA synchronous` to NORMAL or OFF, or \
     were built so: let them set it to FULL. Where the system cannot hold a sync back (`quorate app logs` says so), it is so for all";

/// What the file `applied` says.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    pub(crate) applied: u64,
    pub(crate) page_size: u32,
    pub(crate) checksum: u64,
}

impl Mark {
    /// Says so, durably.
    pub(crate) fn write(&self, folder: &Path) -> io::Result<()> {
        let Mark { applied, page_size, checksum } = self;
        put(folder, APPLIED, &format!("{applied} {page_size} {checksum}"))
    }

    /// From now on the file is a program's.
    pub(crate) fn remove(folder: &Path) -> io::Result<()> {
        if is_unsynced(folder) {
            fs::remove_file(folder.join(UNSYNCED))?;
        }
        remove(&folder.join(APPLIED))?;
        File::open(folder)?.sync_all()
    }
}

/// Notes that the program which has the file does not sync each commit.
pub(crate) fn note_unsynced(folder: &Path) -> io::Result<()> {
    if is_unsynced(folder) {
        return Ok(());
    }
    put(folder, UNSYNCED, "")
}

/// Whether that was noted.
pub(crate) fn is_unsynced(folder: &Path) -> bool {
    folder.join(UNSYNCED).exists()
}

fn put(folder: &Path, name: &str, text: &str) -> io::Result<()> {
    let beside = folder.join(format!("{name}.tmp"));
    let mut file = File::create(&beside)?;
    writeln!(file, "{text}")?;
    file.sync_all()?;
    fs::rename(beside, folder.join(name))?;
    File::open(folder)?.sync_all()
}

/// Replaces a file atomically and durably.
pub(super) fn write_json(folder: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    put(folder, name, &serde_json::to_string(value)?)
}

/// `None` if the file is missing or damaged.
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

/// Where it is said up to which record a copy has all.
pub(crate) fn read_mark(folder: &Path) -> io::Result<Option<Mark>> {
    let text = match fs::read_to_string(folder.join(APPLIED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let mut numbers = text.split_whitespace().map(str::parse::<u64>);
    let mut next = || numbers.next().and_then(Result::ok);
    let (Some(applied), Some(page_size), Some(checksum)) = (next(), next(), next()) else {
        return Err(io::Error::other("the file `applied` is damaged"));
    };
    Ok(Some(Mark { applied, page_size: page_size as u32, checksum }))
}

/// How a replica begins after its log has been discarded.
#[derive(Debug)]
pub(super) enum Reset {
    /// As lost. It had this history, if that is known.
    Lost(Option<History>),
    /// With the history that it had before it was lost.
    Recovered(History),
}

/// Discards the replica's log when it is opened next. It goes on refusing tokens below `promised`.
pub(super) fn reset(folder: &Path, promised: u64, reset: &Reset) -> io::Result<()> {
    remove(&folder.join(RECOVERED))?;
    match reset {
        Reset::Lost(None) => remove(&folder.join(BEFORE_LOSS))?,
        Reset::Lost(Some(history)) => write_json(folder, BEFORE_LOSS, history)?,
        Reset::Recovered(history) => write_json(folder, RECOVERED, history)?,
    }
    put(folder, ANEW, &promised.to_string())
}

/// Whether the log is about to be discarded.
pub(super) fn is_reset(folder: &Path) -> bool {
    folder.join(ANEW).exists()
}

/// Makes a replica without a log a lost one. Its disk may have been emptied while the registry still counts on it, so a file at
/// the database's path proves nothing.
pub(super) fn distrust_if_new(folder: &Path) -> io::Result<()> {
    if folder.join(FILE_NAME).exists() || is_reset(folder) {
        return Ok(());
    }
    let promised = clear(folder)?.unwrap_or(0);
    reset(folder, promised, &Reset::Lost(None))
}

/// The history that a lost replica had.
pub(super) fn history_before_loss(folder: &Path) -> io::Result<Option<History>> {
    read_json(folder, BEFORE_LOSS)
}

/// Removes that history durably, and returns it.
pub(super) fn take_history_before_loss(folder: &Path) -> io::Result<Option<History>> {
    let history = history_before_loss(folder)?;
    remove(&folder.join(BEFORE_LOSS))?;
    File::open(folder)?.sync_all()?;
    Ok(history)
}

/// The history that the log continues, if the replica was recovered.
pub(super) fn recovered_history(folder: &Path) -> io::Result<Option<History>> {
    read_json(folder, RECOVERED)
}

/// Carries out a [`reset`]. Returns the token below which the replica refuses others, if it has ever been reset.
pub(super) fn clear(folder: &Path) -> io::Result<Option<u64>> {
    let (anew, promised) = (folder.join(ANEW), folder.join(PROMISED));
    if anew.exists() {
        for file in fs::read_dir(folder)? {
            let file = file?;
            if LASTING.iter().all(|name| file.file_name() != *name) {
                fs::remove_file(file.path())?;
            }
        }
        fs::rename(anew, &promised)?;
        File::open(folder)?.sync_all()?;
    }
    match fs::read_to_string(promised) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text?.trim().parse().map(Some).map_err(io::Error::other),
    }
}

/// The file that pages are brought in which lead there.
pub(crate) fn fetched(folder: &Path, to: Position) -> PathBuf {
    folder.join(format!("fetched-{:016x}.ltx", to.checksum))
}
