//! Deletes what a node has provided.
//!
//! Deleting thousands of files can take several times as long as extracting them, for example on a disk
//! that is mounted with `discard`. So old artifacts are moved to a trash, whose deletion can wait until
//! the program has what it needs.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;
use quorate_programs::artifact::writes;

use super::ARTIFACTS;

/// The directory of the artifacts that are to be deleted, among the others.
const TRASH: &str = "trash";

/// Moves the artifacts in an application's `directory` to the trash, except for those with a `kept` digest.
pub(super) fn discard_artifacts(directory: &Path, kept: &[String]) -> io::Result<()> {
    empty_trash(directory)?;
    let all = fs::read_dir(directory.join(ARTIFACTS))?.map(|entry| Ok(entry?.path()));
    let mut all: Vec<PathBuf> = all.collect::<io::Result<_>>()?;
    all.retain(|path| !kept.iter().any(|it| path.file_stem().is_some_and(|stem| stem == &**it)));
    let (artifacts, files): (Vec<_>, Vec<_>) =
        all.iter().partition(|it| it.is_dir() && !it.is_symlink());
    for artifact in artifacts {
        if !geteuid().is_root() {
            make_writable(artifact)?;
        }
        writes::quarantine(artifact, directory)?;
        let trash = directory.join(ARTIFACTS).join(TRASH);
        let discarded = trash.join(artifact.file_name().unwrap_or_default());
        // Even these can fail on a full disk, where only a deletion helps.
        if let Err(error) = fs::create_dir_all(trash).and_then(|()| fs::rename(artifact, discarded))
        {
            let path = artifact.display();
            tracing::warn!(%path, %error, "cannot move an old artifact to the trash: deleting it now");
            remove(artifact)?;
        }
    }
    files.into_iter().try_for_each(|path| remove(path))
}

/// Deletes the discarded artifacts in an application's `directory`.
pub(super) fn empty_trash(directory: &Path) -> io::Result<()> {
    remove(&directory.join(ARTIFACTS).join(TRASH))
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        // Root needs no permission, and must not follow the program's links.
        Ok(found) if found.is_dir() && geteuid().is_root() => fs::remove_dir_all(path),
        Ok(found) if found.is_dir() => make_writable(path).and_then(|()| fs::remove_dir_all(path)),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    };
    let failed = |error: io::Error| {
        io::Error::new(error.kind(), format!("cannot delete {}: {error}", path.display()))
    };
    removed.map_err(failed)
}

/// A program may leave read-only directories, as Go's module cache is.
fn make_writable(directory: &Path) -> io::Result<()> {
    fs::set_permissions(directory, Permissions::from_mode(0o700))?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            make_writable(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extract(directory: &Path, digest: &str) {
        let artifact = directory.join(ARTIFACTS).join(digest);
        fs::create_dir_all(&artifact).unwrap();
        fs::write(artifact.join("serve"), digest).unwrap();
        writes::mark_extracted(&artifact).unwrap();
    }

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).unwrap();
        let mut names: Vec<String> =
            entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn an_old_artifact_is_deleted_only_with_the_trash() {
        let app = tempfile::tempdir().unwrap();
        let all = app.path().join(ARTIFACTS);
        extract(app.path(), "old");
        extract(app.path(), "running");
        discard_artifacts(app.path(), &["running".into()]).unwrap();
        assert_eq!(names(&all), ["running", "running.extracted", TRASH]);
        assert_eq!(names(&all.join(TRASH).join("old")), ["serve"]);
        empty_trash(app.path()).unwrap();
        assert_eq!(names(&all), ["running", "running.extracted"]);
    }

    #[test]
    fn the_trash_that_a_crash_has_left_is_deleted_and_not_quarantined() {
        let app = tempfile::tempdir().unwrap();
        for digest in ["first", "second", "second"] {
            extract(app.path(), digest);
            discard_artifacts(app.path(), &[]).unwrap();
        }
        assert_eq!(names(&app.path().join(ARTIFACTS).join(TRASH)), ["second"]);
        assert_eq!(names(app.path()), [ARTIFACTS]);
    }
}
