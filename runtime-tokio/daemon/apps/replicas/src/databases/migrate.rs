//! Reads the state files in which versions 0.1 and 0.2 kept what is now the [record](super::record).
//!
//! They count only while the record's file does not exist, and its first write removes them. So an
//! interrupted migration leaves either all of them, or the record.

use std::io;
use std::path::Path;

use quorate_core::replication::local::{
    AppliedMark, LogStart, Phase, ReplicaRecord, Stored, Uncaptured,
};

use super::mark::{self, read_json};

/// How far the file is current. Absent if a program wrote last.
const APPLIED: &str = "applied";
/// Exists if the program's commits bypass the commit gate.
const UNSYNCED: &str = "unsynced";
/// The log must be discarded. Contains the lowest fencing token to accept afterwards.
const RESET: &str = "anew";
/// The lowest fencing token that the replica accepts since its last reset.
const PROMISED: &str = "promised";
const BEFORE_LOSS: &str = "before-loss";
const RECOVERED: &str = "recovered";
const CLOSED: &str = "closed";
const LENT: &str = "lent";
const OFFLINE: &str = "offline";
const UNLOGGED: &str = "unlogged";
const LAST_PATH: &str = "last-path";
const RESTORED: &str = "restored";

const STATE_FILES: [&str; 12] = [
    APPLIED,
    UNSYNCED,
    RESET,
    PROMISED,
    BEFORE_LOSS,
    RECOVERED,
    CLOSED,
    LENT,
    OFFLINE,
    UNLOGGED,
    LAST_PATH,
    RESTORED,
];

/// Assembles the record from the state files in `folder`. A damaged one counts as missing, unless its mere
/// existence restricts the replica.
pub(super) fn read_state_files(folder: &Path) -> io::Result<Stored<ReplicaRecord>> {
    let applied = mark::get(folder, APPLIED, parse_mark)?.intact();
    let closed = read_json(folder, CLOSED)?;
    let reset = read_token(folder, RESET)?;
    let promised = reset.max(read_token(folder, PROMISED)?);
    let recovered = read_json(folder, RECOVERED)?;

    let mut uncaptured = Uncaptured::default();
    uncaptured.is_unbounded = mark::read_bytes(&folder.join(UNSYNCED))? != Stored::Missing;
    uncaptured.found = read_json(folder, UNLOGGED)?;

    let mut record = ReplicaRecord::lost();
    record.before_loss = read_json(folder, BEFORE_LOSS)?;
    record.lent = read_json(folder, LENT)?;
    record.change = read_json(folder, OFFLINE)?;

    let has_state = applied.is_some()
        || closed.is_some()
        || promised.is_some()
        || recovered.is_some()
        || uncaptured != Uncaptured::default()
        || record != ReplicaRecord::lost();
    if !has_state {
        return Ok(Stored::Missing);
    }

    record.location = read_json(folder, LAST_PATH)?;
    record.seal = read_json(folder, RESTORED)?;
    record.promised = promised.unwrap_or(0);
    record.start = match promised {
        Some(_) => recovered.map_or(LogStart::Lost, LogStart::Recovered),
        None => LogStart::Empty,
    };
    record.phase = match (reset, applied, closed) {
        (Some(_), ..) => Phase::Resetting,
        (None, Some(applied), Some(closed)) => Phase::Closed(applied, closed),
        (None, Some(applied), None) => Phase::Following(applied),
        // The verdict on a change to the closed file was stored before the mark was removed.
        (None, None, _) => Phase::InUse(uncaptured),
    };
    Ok(Stored::Intact(record))
}

/// Removes the state files. That is not durable yet.
pub(super) fn remove_state_files(folder: &Path) -> io::Result<()> {
    STATE_FILES.into_iter().try_for_each(|name| mark::remove(&folder.join(name)))
}

/// Reads a fencing token, which is zero if its file is damaged.
fn read_token(folder: &Path, name: &str) -> io::Result<Option<u64>> {
    Ok(match mark::get(folder, name, |text| text.parse().ok())? {
        Stored::Missing => None,
        Stored::Damaged => Some(0),
        Stored::Intact(token) => Some(token),
    })
}

fn parse_mark(text: &str) -> Option<AppliedMark> {
    let mut numbers = text.split_whitespace().map(str::parse::<u64>);
    let mut next = || numbers.next().and_then(Result::ok);
    Some(AppliedMark { applied: next()?, page_size: next()? as u32, checksum: next()? })
}

#[cfg(test)]
mod tests {
    use quorate_core::replication::History;
    use quorate_core::replication::local::Disk;

    use super::*;
    use crate::databases::disk::DatabaseDisk;

    const MARK: AppliedMark = AppliedMark { applied: 17, page_size: 4096, checksum: 12_345 };
    const MARK_FILE: (&str, &str) = ("applied", "17 4096 12345");
    const FINGERPRINT: &str = r#"{"identity":[1,2],"version":[3,4],"counters":[5,6]}"#;

    fn write(folder: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            std::fs::write(folder.join(name), format!("{text}\n")).unwrap();
        }
    }

    fn read(files: &[(&str, &str)]) -> Option<ReplicaRecord> {
        let directory = tempfile::tempdir().unwrap();
        write(directory.path(), files);
        read_state_files(directory.path()).unwrap().intact()
    }

    #[test]
    fn the_state_files_give_the_phase() {
        let phase = |files: &[(&str, &str)]| read(files).map(|it| it.phase);
        let text =
            format!(r#"{{"file":{FINGERPRINT},"checksum":9,"stopped":true,"primary":true}}"#);
        let closed = Phase::Closed(MARK, serde_json::from_str(&text).unwrap());
        let mut uncaptured = Uncaptured::default();

        assert_eq!(phase(&[]), None);
        assert_eq!(phase(&[("last-path", "\"a.db\"")]), None);
        assert_eq!(phase(&[MARK_FILE]), Some(Phase::Following(MARK)));
        assert_eq!(phase(&[MARK_FILE, ("closed", text.as_str())]), Some(closed));
        assert_eq!(phase(&[MARK_FILE, ("anew", "3")]), Some(Phase::Resetting));
        assert_eq!(phase(&[("closed", text.as_str())]), Some(Phase::InUse(uncaptured)));
        assert_eq!(phase(&[("lent", FINGERPRINT)]), Some(Phase::InUse(uncaptured)));

        uncaptured.is_unbounded = true;
        uncaptured.found = Some((1, 2));
        let files = [("unsynced", ""), ("unlogged", "[1,2]")];
        assert_eq!(phase(&files), Some(Phase::InUse(uncaptured)));
    }

    #[test]
    fn a_replica_that_was_reset_keeps_its_highest_token_and_stays_lost_until_it_has_recovered() {
        let start = |files: &[(&str, &str)]| read(files).map(|it| (it.promised, it.start));
        let history = serde_json::to_string(&History::default()).unwrap();

        assert_eq!(start(&[MARK_FILE]), Some((0, LogStart::Empty)));
        assert_eq!(start(&[("promised", "7"), ("anew", "3")]), Some((7, LogStart::Lost)));
        assert_eq!(start(&[("promised", "7"), ("anew", "9")]), Some((9, LogStart::Lost)));
        let files = [("promised", "7"), ("recovered", history.as_str())];
        assert_eq!(start(&files), Some((7, LogStart::Recovered(History::default()))));
    }

    #[test]
    fn damage_to_a_state_file_lifts_no_restriction() {
        assert_eq!(read(&[("applied", "17 x")]), None);
        assert_eq!(read(&[MARK_FILE, ("anew", "x")]).unwrap().phase, Phase::Resetting);
        assert_eq!(read(&[MARK_FILE, ("promised", "x")]).unwrap().start, LogStart::Lost);
        let phase = read(&[("unsynced", "x\ny")]).unwrap().phase;
        assert!(matches!(phase, Phase::InUse(it) if it.is_unbounded));
    }

    #[test]
    fn a_migration_can_be_interrupted_while_it_removes_the_state_files() {
        let directory = tempfile::tempdir().unwrap();
        let folder = directory.path();
        let disk = || DatabaseDisk::new(folder, &folder.join("main.db"));
        let files = [MARK_FILE, ("promised", "7"), ("last-path", "\"a.db\"")];
        write(folder, &files);
        let record = disk().read_record().unwrap().intact().unwrap();
        assert_eq!((record.phase, record.promised), (Phase::Following(MARK), 7));
        assert_eq!(record.location.as_deref(), Some("a.db"));

        for left in 0..=files.len() {
            disk().write_record(&record).unwrap();
            assert_eq!(std::fs::read_dir(folder).unwrap().count(), 1);
            write(folder, &files[..left]);
            assert_eq!(disk().read_record().unwrap(), Stored::Intact(record.clone()));
        }
    }
}
