//! The file that stores a [`ReplicaRecord`], and the state files of versions 0.1 and 0.2 that it replaces.
//!
//! It has the same line twice, so that it outlasts damage to either: a checksum, the format's version, and the
//! record in JSON. State files count only while it does not exist, and each first write removes them. So an
//! interrupted migration leaves either all of them, or the record.

use std::io;
use std::path::Path;

use quorate_core::replication::local::{AppliedMark, ReplicaRecord, State, StateFile, Stored};

use super::mark::{self, json};

pub(super) const FILE: &str = "replica";
const VERSION: &str = "1";
/// The state files that [`StateFile`] does not name: those of the record's location and of its seal.
const LAST_PATH: &str = "last-path";
const RESTORED: &str = "restored";

fn checksum(text: &[u8]) -> String {
    blake3::hash(text).to_hex()[..16].to_owned()
}

pub(super) fn encode(record: &ReplicaRecord) -> io::Result<String> {
    let text = format!("{VERSION} {}", serde_json::to_string(record)?);
    Ok(format!("{} {text}\n", checksum(text.as_bytes())).repeat(2))
}

fn decode(bytes: &[u8]) -> io::Result<Stored<ReplicaRecord>> {
    fn checked(line: &[u8]) -> Option<(&str, &str)> {
        let (sum, text) = str::from_utf8(line).ok()?.trim_end().split_once(' ')?;
        text.split_once(' ').filter(|_| sum == checksum(text.as_bytes()))
    }
    // The first line's end may be what is damaged, and its length may have changed by truncation.
    let first = bytes.split(|it| *it == b'\n').next().unwrap_or_default();
    match checked(first).or_else(|| checked(&bytes[bytes.len() / 2..])) {
        None => Ok(Stored::Damaged),
        Some((VERSION, text)) => Ok(Stored::Intact(serde_json::from_str(text)?)),
        Some((version, _)) => Err(io::Error::other(format!(
            "the file `{FILE}` has version {version}, from a later version of Quorate: upgrade this node"
        ))),
    }
}

/// Reads the record in the directory `folder`. `older` assembles it from the state files.
pub(super) fn read(
    folder: &Path,
    older: impl FnOnce() -> io::Result<Stored<ReplicaRecord>>,
) -> io::Result<Stored<ReplicaRecord>> {
    match mark::read_bytes(&folder.join(FILE))? {
        Stored::Intact(bytes) => decode(&bytes),
        Stored::Damaged => Ok(Stored::Damaged),
        Stored::Missing => {
            let Stored::Intact(mut record) = older()? else { return Ok(Stored::Missing) };
            record.location = mark::read_json(folder, LAST_PATH)?;
            record.seal = mark::read_json(folder, RESTORED)?;
            Ok(Stored::Intact(record))
        }
    }
}

pub(super) fn remove_state_files(folder: &Path) -> io::Result<()> {
    let mut names = StateFile::ALL.map(name).into_iter().chain([LAST_PATH, RESTORED]);
    names.try_for_each(|name| mark::remove(&folder.join(name)))
}

pub(super) fn name(file: StateFile) -> &'static str {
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

/// Reads a state file. A damaged one counts as missing, or as the token zero.
pub(super) fn read_state_file(folder: &Path, file: StateFile) -> io::Result<Option<State>> {
    let stored = mark::get(folder, name(file), |text| match file {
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
    })?;
    Ok(match (stored, file) {
        (Stored::Damaged, StateFile::Reset) => Some(State::Reset(0)),
        (Stored::Damaged, StateFile::Promised) => Some(State::Promised(0)),
        (Stored::Damaged, StateFile::Unsynced) => Some(State::Unsynced),
        (stored, _) => stored.intact(),
    })
}

fn parse_mark(text: &str) -> Option<AppliedMark> {
    let mut numbers = text.split_whitespace().map(str::parse::<u64>);
    let mut next = || numbers.next().and_then(Result::ok);
    Some(AppliedMark { applied: next()?, page_size: next()? as u32, checksum: next()? })
}

#[cfg(test)]
mod tests {
    use quorate_core::replication::local::{Disk, Phase};

    use super::*;
    use crate::databases::disk::DatabaseDisk;

    const MARK: AppliedMark = AppliedMark { applied: 17, page_size: 4096, checksum: 12_345 };

    #[test]
    fn the_record_outlasts_any_flipped_bit_and_never_becomes_another() {
        let record = ReplicaRecord::following(MARK);
        let intact = encode(&record).unwrap().into_bytes();
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bytes).unwrap(), Stored::Intact(record.clone()), "bit {bit}");
        }
        for end in 0..intact.len() {
            let read = decode(&intact[..end]).unwrap().intact();
            assert_eq!(read, (end + 1 >= intact.len() / 2).then_some(record.clone()));
        }
        let later = format!("{} 2 {{}}\n", checksum(b"2 {}"));
        assert!(decode(later.as_bytes()).unwrap_err().to_string().contains("upgrade this node"));
    }

    #[test]
    fn a_migration_can_be_interrupted_while_it_removes_the_state_files() {
        let directory = tempfile::tempdir().unwrap();
        let folder = directory.path();
        let disk = || DatabaseDisk::new(folder, &folder.join("main.db"));
        let files = [("applied", "17 4096 12345"), ("promised", "7"), ("last-path", "\"a.db\"")];
        let write =
            |(name, text): &(&str, &str)| std::fs::write(folder.join(name), format!("{text}\n"));
        files.iter().try_for_each(write).unwrap();
        let record = disk().read_record().unwrap().intact().unwrap();
        assert_eq!((record.phase, record.promised), (Phase::Following(MARK), 7));
        assert_eq!(record.location.as_deref(), Some("a.db"));
        for left in 0..=files.len() {
            disk().write_record(&record).unwrap();
            assert_eq!(std::fs::read_dir(folder).unwrap().count(), 1);
            files[..left].iter().try_for_each(write).unwrap();
            assert_eq!(disk().read_record().unwrap(), Stored::Intact(record.clone()));
        }
    }
}
