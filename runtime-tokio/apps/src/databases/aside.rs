//! Databases that are set aside beside the one that takes their place: `main.db.aside-…`.

use std::fs::{self, DirEntry, File};
use std::io;
use std::path::{Path, PathBuf};

/// So many are kept beside a database; then the oldest goes.
const MAX_ASIDE: usize = 4;

/// What stands behind a database's name in theirs, before a number that tells them apart.
const ASIDE: &str = ".aside-";

/// A path with something behind its name.
pub(crate) fn with(path: &Path, end: &str) -> PathBuf {
    let mut name = path.to_owned().into_os_string();
    name.push(end);
    name.into()
}

/// The name of one.
pub(crate) fn name(path: &Path, number: u64) -> PathBuf {
    with(path, &format!("{ASIDE}{number:016x}"))
}

/// A file that nobody could read, or that has just come, is in the way of a copy that begins: it is moved. Where it is now.
pub(crate) fn make_way(path: &Path) -> io::Result<Option<PathBuf>> {
    if fs::metadata(path).map_or(0, |file| file.len()) == 0 {
        return Ok(None);
    }
    let aside = name(path, quorate_runtime_tokio::host::wall().0);
    fs::rename(path, &aside)?;
    // Whoever has put it there may have left that too.
    let _ = fs::rename(with(path, "-wal"), with(&aside, "-wal"));
    Ok(Some(aside))
}

/// Puts the file `new` in a database's place. Returns where the database was set aside, if there was one. Its WAL goes with it.
pub(crate) fn replace(path: &Path, new: &Path) -> io::Result<Option<PathBuf>> {
    let aside = name(path, quorate_runtime_tokio::host::wall().0);
    let exists = fs::metadata(path).is_ok_and(|file| file.len() > 0);
    if exists {
        // A link, so that the path never lacks a database.
        fs::hard_link(path, &aside)?;
    }
    let (log, index) = (with(path, "-wal"), with(path, "-shm"));
    if log.exists() {
        fs::rename(&log, if exists { with(&aside, "-wal") } else { with(path, ".log-of-before") })?;
        if exists {
            let _ = fs::rename(&index, with(&aside, "-shm"));
        }
    }
    let _ = fs::remove_file(&index);
    if let Err(error) = fs::rename(new, path) {
        let _ = fs::rename(with(&aside, "-wal"), log);
        let _ = fs::rename(with(&aside, "-shm"), index);
        let _ = fs::remove_file(aside);
        return Err(error);
    }
    File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()?;
    Ok(exists.then_some(aside))
}

/// All that there are, the oldest first.
pub(crate) fn all(path: &Path) -> Vec<PathBuf> {
    let begin = with(Path::new(path.file_name().unwrap_or_default()), ASIDE);
    let begin = begin.to_string_lossy();
    let is_one = |file: &DirEntry| {
        let name = file.file_name().to_string_lossy().into_owned();
        name.starts_with(&*begin)
            && ["-wal", "-shm", ".unfinished"].iter().all(|end| !name.ends_with(end))
    };
    let above = path.parent().unwrap_or(Path::new("/"));
    let files = fs::read_dir(above).into_iter().flatten().flatten().filter(is_one);
    let when = |file: DirEntry| Some((file.metadata().ok()?.modified().ok()?, file.path()));
    let mut all: Vec<_> = files.filter_map(when).collect();
    all.sort();
    all.into_iter().map(|(_, path)| path).collect()
}

/// Removes the oldest of many.
pub(crate) fn keep_few(path: &Path) {
    for oldest in all(path).iter().rev().skip(MAX_ASIDE) {
        // What cannot be removed is in nobody's way.
        for end in ["", "-wal", "-shm"] {
            let _ = fs::remove_file(with(oldest, end));
        }
    }
}
