//! The small state files in a replica's directory, next to its log:
//!
//! ```text
//! applied              log position up to which the file is current; absent if a program wrote last
//! fetched-SUM.ltx      pages received from another replica, until they are applied
//! staged               the first part of such pages, from which a transfer resumes (see `staged`)
//! unsynced             commits bypass the commit gate, and no other replica receives them
//! anew                 requests a reset of the replica; then renamed to `promised`
//! promised             the lowest fencing token that a replica accepts after a reset
//! before-loss          the history that a lost replica had, in case its file comes back
//! recovered            that history after the file has come back; the log continues it
//! lent, closed         fingerprints of the file as given to a program and as closed
//! last-path            where the file was when it was last restored or given to a program (see `last_path`)
//! offline              how the file was changed while the replica was closed
//! unlogged             checksums before and after the commits that a crash kept out of the log
//! ownership, created   owner and mode on the primary, and directories created here (see `ownership`)
//! ```
//!
//! A state file has one line of text, and a second one with its checksum.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_core::replication::local::{AppliedMark, State, StateFile};
use quorate_platform::fs;
use quorate_runtime_tokio::disk::storage::Storage;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::damage::is_damage;

pub(super) const STATE_FILES: [StateFile; 10] = [
    StateFile::Applied,
    StateFile::Unsynced,
    StateFile::Reset,
    StateFile::Promised,
    StateFile::BeforeLoss,
    StateFile::Recovered,
    StateFile::Closed,
    StateFile::Lent,
    StateFile::Offline,
    StateFile::Unlogged,
];

pub(super) const OWNERSHIP: &str = "ownership";
pub(super) const LAST_PATH: &str = "last-path";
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

/// Reads a state file. A damaged one counts as missing, or as the token zero.
pub(super) fn read(folder: &Path, file: StateFile) -> io::Result<Option<State>> {
    Ok(match (read_checked(folder, file)?, file) {
        (Stored::Intact(state), _) => Some(state),
        (Stored::Damaged, StateFile::Reset) => Some(State::Reset(0)),
        (Stored::Damaged, StateFile::Promised) => Some(State::Promised(0)),
        (Stored::Damaged, StateFile::Unsynced) => Some(State::Unsynced),
        (Stored::Damaged | Stored::Missing, _) => None,
    })
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stored<T> {
    Missing,
    Damaged,
    Intact(T),
}

pub(super) fn read_checked(folder: &Path, file: StateFile) -> io::Result<Stored<State>> {
    get(folder, name(file), |text| match file {
        StateFile::Applied => parse_mark(text).map(State::Applied),
        StateFile::Unsynced => Some(State::Unsynced),
        StateFile::Reset => text.parse().ok().map(State::Reset),
        StateFile::Promised => text.parse().ok().map(State::Promised),
        StateFile::BeforeLoss => json(text).map(State::BeforeLoss),
        StateFile::Recovered => json(text).map(State::Recovered),
        StateFile::Closed => json(text).map(State::Closed),
        StateFile::Lent => json(text).map(State::Lent),
        StateFile::Offline => json(text).map(State::Offline),
        StateFile::Unlogged => json(text).map(|(from, to)| State::Unlogged { from, to }),
    })
}

/// Makes a state file hold `state`, or removes it. Returns whether it differed.
pub(super) fn restore(folder: &Path, file: StateFile, state: Option<&State>) -> io::Result<bool> {
    match (read_checked(folder, file)?, state) {
        (Stored::Missing, None) => Ok(false),
        (Stored::Intact(stored), Some(state)) if stored == *state => Ok(false),
        (_, Some(state)) => write(folder, state).map(|()| true),
        (_, None) => remove(&path(folder, file)).map(|()| true),
    }
}

fn json<T: DeserializeOwned>(text: &str) -> Option<T> {
    serde_json::from_str(text).ok()
}

/// Returns the line that follows `text`: the bits of its checksum as spaces and tabs, which earlier
/// versions skip.
fn checksum_line(text: &str) -> String {
    let hash = blake3::hash(text.as_bytes());
    let bits = hash.as_bytes()[..4].iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1));
    bits.map(|bit| if bit == 0 { ' ' } else { '\t' }).chain(['\n']).collect()
}

fn get<T>(
    folder: &Path,
    name: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> io::Result<Stored<T>> {
    let path = folder.join(name);
    let bytes = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Stored::Missing),
        Err(error) if is_damage(&error, &path) => return Ok(Stored::Damaged),
        bytes => bytes?,
    };
    let lines = str::from_utf8(&bytes).ok().and_then(|text| text.split_once('\n'));
    let checked = lines.filter(|(text, rest)| rest.is_empty() || *rest == checksum_line(text));
    Ok(checked.and_then(|(text, _)| parse(text)).map_or(Stored::Damaged, Stored::Intact))
}

fn put(folder: &Path, name: &str, text: &str) -> io::Result<()> {
    let (temp_path, path) = (folder.join(format!("{name}.tmp")), folder.join(name));
    let mut file = fs::create(&temp_path)?;
    file.write_all(format!("{text}\n{}", checksum_line(text)).as_bytes())?;
    file.sync_all()?;
    if path.is_dir() {
        remove(&path)?;
    }
    fs::rename(temp_path, path)?;
    fs::open(folder)?.sync_all()
}

/// Replaces a file atomically and durably.
pub(super) fn write_json(folder: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    put(folder, name, &serde_json::to_string(value)?)
}

/// Reads a JSON file. Returns `None` if it is missing or damaged.
pub(super) fn read_json<T: DeserializeOwned>(folder: &Path, name: &str) -> io::Result<Option<T>> {
    let Stored::Intact(value) = get(folder, name, json)? else { return Ok(None) };
    Ok(Some(value))
}

/// Removes a file, or whatever is in its place.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::IsADirectory => fs::remove_dir_all(path),
        removed => removed,
    }
}

fn parse_mark(text: &str) -> Option<AppliedMark> {
    let mut numbers = text.split_whitespace().map(str::parse::<u64>);
    let mut next = || numbers.next().and_then(Result::ok);
    Some(AppliedMark { applied: next()?, page_size: next()? as u32, checksum: next()? })
}

/// Removes all files other than `keep` and those about ownership and the path, and completes a reset.
pub(super) fn discard_log(folder: &Path, keep: &[StateFile]) -> io::Result<()> {
    for file in fs::read_dir(folder)? {
        let file = file?;
        let mut kept = keep.iter().copied().map(name).chain([OWNERSHIP, CREATED, LAST_PATH]);
        if kept.all(|name| file.file_name() != name) {
            remove(&file.path())?;
        }
    }
    drop(Storage::open(folder).map_err(io::Error::other)?);
    fs::rename(path(folder, StateFile::Reset), path(folder, StateFile::Promised))?;
    fs::open(folder)?.sync_all()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_state_file_never_gives_another_state() {
        let folder = tempfile::tempdir().unwrap();
        let (folder, file) = (folder.path(), StateFile::Applied);
        let state = State::Applied(AppliedMark { applied: 17, page_size: 4096, checksum: 12_345 });
        write(folder, &state).unwrap();
        let intact = fs::read(path(folder, file)).unwrap();
        let flipped = (0..intact.len() * 8).map(|bit| {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        });
        for bytes in flipped.chain((0..intact.len()).map(|end| intact[..end].to_vec())) {
            fs::write(path(folder, file), &bytes).unwrap();
            assert!(read(folder, file).unwrap().is_none_or(|read| read == state), "{bytes:?}");
        }
        assert!(restore(folder, file, Some(&state)).unwrap());
        assert!(!restore(folder, file, Some(&state)).unwrap());
    }

    #[test]
    fn state_files_are_compatible_with_earlier_versions() {
        let folder = tempfile::tempdir().unwrap();
        let (folder, file) = (folder.path(), StateFile::Promised);
        write(folder, &State::Promised(9)).unwrap();
        assert_eq!(fs::read_to_string(path(folder, file)).unwrap().trim(), "9");
        fs::write(path(folder, file), "7\n").unwrap();
        assert_eq!(read(folder, file).unwrap(), Some(State::Promised(7)));
    }
}
