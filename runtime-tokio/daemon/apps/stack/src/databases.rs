//! Recognizes the files of databases by their contents. A wrong answer only adds a question, or leaves a
//! conflict to be found file by file.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use quorate_apps::stack::delivery::COMPANIONS;

/// The offsets and marks in the files of SQLite, Redis, H2, DuckDB and bbolt.
const MARKS: [(usize, &[u8]); 5] = [
    (0, b"SQLite format 3\0"),
    (0, b"REDIS00"),
    (0, b"H:2,"),
    (8, b"DUCK"),
    (16, b"\xED\xDA\x0C\xED"),
];
const MAX_MARK_BYTES: u64 = 20;
/// The files in the directories of PostgreSQL, MySQL, MongoDB, Redis, and LevelDB or RocksDB.
const MARKER_FILES: [&str; 5] =
    ["PG_VERSION", "ibdata1", "WiredTiger", "appendonly.aof.manifest", "CURRENT"];

/// Fails if the entry cannot be read.
pub(crate) fn is_database(path: &Path, metadata: &Metadata) -> io::Result<bool> {
    if metadata.is_dir() {
        fs::read_dir(path)?;
        return Ok(MARKER_FILES.iter().any(|it| path.join(it).is_file()));
    }
    let mut start = Vec::new();
    if metadata.is_file() {
        File::open(path)?.take(MAX_MARK_BYTES).read_to_end(&mut start)?;
    }
    Ok(MARKS.iter().any(|(at, mark)| start.get(*at..).is_some_and(|it| it.starts_with(mark))))
}

/// Returns the regular files of a database.
pub(crate) fn files(database: &Path) -> io::Result<BTreeMap<PathBuf, Metadata>> {
    let companions = COMPANIONS.map(|it| PathBuf::from(format!("{}{it}", database.display())));
    let mut left: Vec<PathBuf> = companions.into_iter().filter(|it| it.exists()).collect();
    left.push(database.canonicalize()?);
    let mut all = BTreeMap::new();
    while let Some(path) = left.pop() {
        let metadata = fs::symlink_metadata(&path)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                left.push(entry?.path());
            }
        } else if metadata.is_file() {
            all.insert(path, metadata);
        }
    }
    Ok(all)
}

pub(crate) fn hash<'a>(files: impl Iterator<Item = &'a PathBuf>) -> io::Result<String> {
    let mut hasher = blake3::Hasher::new();
    for path in files {
        hasher.update_reader(File::open(path)?)?;
    }
    Ok(hasher.finalize().to_hex()[..16].to_owned())
}
