//! The file that stores a [`ReplicaRecord`].
//!
//! It has the same line twice, so that it outlasts damage to either: a checksum, the format's version, and the
//! record in JSON.

use std::io;
use std::path::Path;

use quorate_core::replication::local::{ReplicaRecord, Stored};

use super::{mark, migrate};

pub(super) const FILE: &str = "replica";
const VERSION: &str = "1";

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

/// Reads the record in the directory `folder`.
pub(super) fn read(folder: &Path) -> io::Result<Stored<ReplicaRecord>> {
    match mark::read_bytes(&folder.join(FILE))? {
        Stored::Intact(bytes) => decode(&bytes),
        Stored::Damaged => Ok(Stored::Damaged),
        Stored::Missing => migrate::read_state_files(folder),
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::replication::local::AppliedMark;

    use super::*;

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
}
