//! Local files that the archive never had, and that an extraction must get out of the way.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown, symlink};
use std::path::{Path, PathBuf};

use quorate_replication::quarantine::{Added, MAX_EXTRACTIONS, select_pruned};

use crate::root::Location;

const DIRECTORY: &str = "quarantine";
/// Marks files that a node had before their directory was replicated. They are never deleted.
const ORIGINAL: &str = "original";

/// Returns the quarantine directories, oldest first.
fn all(state: &Path) -> Vec<(u64, PathBuf)> {
    let paths =
        fs::read_dir(state.join(DIRECTORY)).into_iter().flatten().flatten().map(|it| it.path());
    let mut all: Vec<_> =
        paths.filter_map(|it| Some((it.file_stem()?.to_str()?.parse().ok()?, it))).collect();
    all.sort();
    all
}

/// Returns the newest directory with quarantined files.
#[must_use]
pub fn latest_quarantine(state: &Path) -> Option<PathBuf> {
    all(state).pop().map(|(_, path)| path)
}

/// The destination of one start's quarantined files.
pub(crate) struct Quarantine(PathBuf);

impl Quarantine {
    pub(crate) fn next(state: &Path) -> Quarantine {
        let all = all(state);
        let number = all.last().map_or(1, |(number, _)| number + 1);
        let all = all.into_iter().map(|(number, path)| match path.extension() {
            Some(_) => (Added::Original, path),
            None => (Added::At(number), path),
        });
        for path in select_pruned(all, MAX_EXTRACTIONS) {
            // The next start tries again.
            let _ = fs::remove_dir_all(path);
        }
        Quarantine(state.join(DIRECTORY).join(number.to_string()))
    }

    /// Moves a file or link here, under its absolute path `real`.
    pub(crate) fn add(&self, at: &Location, real: &Path, is_original: bool) -> io::Result<()> {
        let directory = self.0.with_extension(if is_original { ORIGINAL } else { "" });
        let to = directory.join(real.strip_prefix("/").unwrap_or(real));
        let parent = to.parent().unwrap_or(&directory);
        DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
        match fs::rename(&at.path, &to) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
            renamed => return renamed,
        }
        if let Ok(target) = at.path.read_link() {
            symlink(target, &to)?;
        } else {
            let (mut from, mut copy) = (at.open()?, File::create_new(&to)?);
            io::copy(&mut from, &mut copy).inspect_err(|_| drop(fs::remove_file(&to)))?;
            let metadata = from.metadata()?;
            let _ = fchown(&copy, Some(metadata.uid()), Some(metadata.gid()));
            copy.set_permissions(metadata.permissions())?;
            copy.sync_all()?;
        }
        File::open(parent)?.sync_all()?;
        fs::remove_file(&at.path)
    }
}
