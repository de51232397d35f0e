//! Quarantined databases, which are stored next to the database that replaced them as
//! `main.db.aside-…`.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use quorate_core::replication::quarantine::{Added, MAX_DATABASES, select_pruned};
use quorate_platform::fs::{self, DirEntry};

/// Follows the database's name in a quarantined file's name, and precedes a distinguishing number.
const ASIDE: &str = ".aside-";

/// Returns `path` with the suffix `end` appended to its file name.
pub(crate) fn with_suffix(path: &Path, end: &str) -> PathBuf {
    let mut name = path.to_owned().into_os_string();
    name.push(end);
    name.into()
}

/// Returns the path of the quarantined file with the given number.
pub(crate) fn name(path: &Path, number: u64) -> PathBuf {
    with_suffix(path, &format!("{ASIDE}{number:016x}"))
}

/// Quarantines a file that is in the way of a new replica, because it was unreadable or has just
/// appeared. Returns its new path.
pub(crate) fn quarantine_existing(path: &Path) -> io::Result<Option<PathBuf>> {
    if !fs::has_contents(path)? {
        return Ok(None);
    }
    let quarantined = name(path, quorate_runtime_tokio::host::wall().0);
    fs::rename(path, &quarantined)?;
    // The file may have come with a WAL.
    for end in ["-wal", "-shm"] {
        let _ = fs::rename(with_suffix(path, end), with_suffix(&quarantined, end));
    }
    Ok(Some(quarantined))
}

/// Replaces the database at `path` with the file `new`. An existing database is quarantined
/// together with its WAL, and its new path is returned.
pub(crate) fn replace(path: &Path, new: &Path) -> io::Result<Option<PathBuf>> {
    let quarantined = name(path, quorate_runtime_tokio::host::wall().0);
    let exists = fs::has_contents(path)?;
    if exists {
        // Use a hard link, so that a database exists at `path` at all times.
        fs::hard_link(path, &quarantined)?;
    }

    let log = with_suffix(path, "-wal");
    let index = with_suffix(path, "-shm");
    if fs::lookup(&log)?.is_some() {
        fs::rename(
            &log,
            if exists {
                with_suffix(&quarantined, "-wal")
            } else {
                with_suffix(path, ".log-of-before")
            },
        )?;
        if exists {
            let _ = fs::rename(&index, with_suffix(&quarantined, "-shm"));
        }
    }
    let _ = fs::remove_file(&index);

    if let Err(error) = fs::rename(new, path) {
        let _ = fs::rename(with_suffix(&quarantined, "-wal"), log);
        let _ = fs::rename(with_suffix(&quarantined, "-shm"), index);
        let _ = fs::remove_file(quarantined);
        return Err(error);
    }

    fs::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()?;
    Ok(exists.then_some(quarantined))
}

/// Lists the quarantined files of the database at `path`, oldest first.
pub(crate) fn all(path: &Path) -> Vec<PathBuf> {
    let begin = with_suffix(Path::new(path.file_name().unwrap_or_default()), ASIDE);
    let begin = begin.to_string_lossy();
    let is_one = |file: &DirEntry| {
        let name = file.file_name().to_string_lossy().into_owned();
        name.starts_with(&*begin)
            && ["-wal", "-shm", ".unfinished"].iter().all(|end| !name.ends_with(end))
    };

    let above = path.parent().unwrap_or(Path::new("/"));
    let files = fs::read_dir(above).into_iter().flatten().flatten().filter(is_one);
    // Unlike the modification time, the change time is set when a file is renamed or linked.
    let when = |file: DirEntry| {
        let metadata = file.metadata().ok()?;
        Some(((metadata.ctime(), metadata.ctime_nsec()), file.path()))
    };

    let mut all: Vec<_> = files.filter_map(when).collect();
    all.sort();
    all.into_iter().map(|(_, path)| path).collect()
}

/// Deletes all but the newest `MAX_DATABASES` quarantined files.
pub(crate) fn prune(path: &Path) {
    let all = all(path).into_iter().enumerate().map(|(index, file)| (Added::At(index), file));
    for oldest in select_pruned(all, MAX_DATABASES) {
        // A file that cannot be removed does no harm.
        for end in ["", "-wal", "-shm"] {
            let _ = fs::remove_file(with_suffix(&oldest, end));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_that_was_quarantined_last_is_kept_however_old_it_is() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("main.db");
        for number in 0..MAX_DATABASES as u64 {
            std::fs::write(name(&path, number), "earlier").unwrap();
        }
        std::fs::write(&path, "copied with its times").unwrap();
        std::fs::File::open(&path).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        let last = quarantine_existing(&path).unwrap().unwrap();
        prune(&path);
        assert!(last.exists() && !name(&path, 0).exists());
    }
}
