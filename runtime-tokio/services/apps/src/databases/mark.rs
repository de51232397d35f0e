//! The small state files in a replica's directory, next to its log:
//!
//! ```text
//! applied              log position up to which the file is current; absent if a program wrote last
//! fetched-SUM.ltx      pages received from another replica, until they are applied
//! unsynced             a commit to the file has bypassed the commit gate
//! anew                 requests a reset of the replica; then renamed to `promised`
//! promised             the lowest fencing token that a replica accepts after a reset
//! before-loss          the history that a lost replica had, in case its file comes back
//! recovered            that history after the file has come back; the log continues it
//! lent, closed         fingerprints of the file as given to a program and as closed
//! offline              how the file was changed while the replica was closed
//! unlogged             checksums before and after the commits that a crash kept out of the log
//! ownership, created   owner and mode on the primary, and directories created here (see `ownership`)
//! ```

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_core::replication::local::{AppliedMark, State, StateFile};
use quorate_runtime_tokio::disk::storage::Storage;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(super) const OWNERSHIP: &str = "ownership";
pub(super) const CREATED: &str = "created";

/// The warning for commits that bypassed the commit gate.
pub(super) const UNSYNCED_WARNING: &str = "the latest commits were replicated, but the writer did not wait for that, so it may lose \
     commits if this machine dies. This happens after a manual change. It also happens if the \
     system cannot intercept commits (`quorate app logs` reports that), and with a 32-bit program \
     or one that the node may not inspect, unless that program sets `PRAGMA synchronous=FULL`";

fn name(file: StateFile) -> &'static str {
    match file {
        StateFile::Applied => "applied",
        StateFile::Unsynced => "unsynced",
        StateFile::Reset => "anew",
        StateFile::Promised => "promised",
        StateFile::BeforeLoss => "before-loss",
        StateFile::Recovered => "recovered",
        StateFile::Closed => "closed",
        StateFile::Lent => "lent",
        StateFile::Offline => "offline",
        StateFile::Unlogged => "unlogged",
    }
}

pub(super) fn path(folder: &Path, file: StateFile) -> PathBuf {
    folder.join(name(file))
}

/// Replaces a state file atomically and durably.
pub(super) fn write(folder: &Path, state: &State) -> io::Result<()> {
    let name = name(state.file());
    match state {
        State::Applied(AppliedMark { applied, page_size, checksum }) => {
            put(folder, name, &format!("{applied} {page_size} {checksum}"))
        }
        State::Unsynced => put(folder, name, ""),
        State::Reset(token) | State::Promised(token) => put(folder, name, &token.to_string()),
        State::BeforeLoss(history) | State::Recovered(history) => write_json(folder, name, history),
        State::Closed(closed) => write_json(folder, name, closed),
        State::Lent(fingerprint) => write_json(folder, name, fingerprint),
        State::Offline(change) => write_json(folder, name, change),
        State::Unlogged { from, to } => write_json(folder, name, &(from, to)),
    }
}

/// Reads a state file. Returns `None` if it is missing, or is a damaged JSON file.
pub(super) fn read(folder: &Path, file: StateFile) -> io::Result<Option<State>> {
    let name = name(file);
    let text = || match fs::read_to_string(folder.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text.map(Some),
    };
    let token = || text()?.map(|text| text.trim().parse().map_err(io::Error::other)).transpose();
    Ok(match file {
        StateFile::Applied => text()?.as_deref().map(parse_mark).transpose()?.map(State::Applied),
        StateFile::Unsynced => text()?.map(|_| State::Unsynced),
        StateFile::Reset => token()?.map(State::Reset),
        StateFile::Promised => token()?.map(State::Promised),
        StateFile::BeforeLoss => read_json(folder, name)?.map(State::BeforeLoss),
        StateFile::Recovered => read_json(folder, name)?.map(State::Recovered),
        StateFile::Closed => read_json(folder, name)?.map(State::Closed),
        StateFile::Lent => read_json(folder, name)?.map(State::Lent),
        StateFile::Offline => read_json(folder, name)?.map(State::Offline),
        StateFile::Unlogged => {
            read_json(folder, name)?.map(|(from, to)| State::Unlogged { from, to })
        }
    })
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

fn parse_mark(text: &str) -> io::Result<AppliedMark> {
    let mut numbers = text.split_whitespace().map(str::parse::<u64>);
    let mut next = || numbers.next().and_then(Result::ok);
    let (Some(applied), Some(page_size), Some(checksum)) = (next(), next(), next()) else {
        return Err(io::Error::other("the file `applied` is damaged"));
    };
    Ok(AppliedMark { applied, page_size: page_size as u32, checksum })
}

/// Removes all files other than `keep` and those about ownership, and completes a reset.
pub(super) fn discard_log(folder: &Path, keep: &[StateFile]) -> io::Result<()> {
    for file in fs::read_dir(folder)? {
        let file = file?;
        let mut kept = keep.iter().copied().map(name).chain([OWNERSHIP, CREATED]);
        if kept.all(|name| file.file_name() != name) {
            fs::remove_file(file.path())?;
        }
    }
    drop(Storage::open(folder).map_err(io::Error::other)?);
    fs::rename(path(folder, StateFile::Reset), path(folder, StateFile::Promised))?;
    File::open(folder)?.sync_all()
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
