//! The directories of secondary stores, which are suspect whenever the node's data directory is.
//!
//! Each has its own `instance` file, but an operator who restores a disk deletes only the node's.
//! So whenever the node's directory turns out to be a copy, the `instance` file of every secondary
//! store is removed before anything else is done. The file `restored` extends this to stores whose
//! directories are missing, until the node knows again which stores exist.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use quorate_node::data_dir::{HomeOpening, Inheritance, Instance, Role};

use super::sources::Sources;
use super::{
    DataDir, DataDirError, IDENTITY_FILE, INSTANCE_FILE, Unlocked, exists, instance, io_at,
    remove_durably, replace,
};
use crate::disk::storage::{FILE_NAME, StorageError};
use crate::disk::{damage, files};

/// Name of the directory of secondary stores inside the node's data directory.
pub(crate) const STORES_DIR: &str = "stores";
const RESTORED_FILE: &str = "restored";
const RESTORED_NOTE: &[u8] =
    b"this directory was restored and may lack secondary stores; see quorate doctor\n";

/// Returns the node's data directory if `path` is the directory of one of its secondary stores.
#[must_use]
pub fn home_of(path: &Path) -> Option<PathBuf> {
    let path = path.canonicalize().ok()?;
    let home = path.parent().filter(|stores| stores.ends_with(STORES_DIR))?.parent()?;
    home.join(IDENTITY_FILE).exists().then(|| home.to_owned())
}

/// Makes the store at `path` suspect if the node's directory `home` is a copy, for a command that opens only the store.
pub(super) fn inherit_suspicion(
    home: &Path,
    path: &Path,
    keys: &Unlocked,
) -> Result<(), DataDirError> {
    if home_instance(home)? != Instance::Other {
        return Ok(());
    }
    let opened = DataDir::open_existing(home, Role::Main, keys.clone()).map(drop);
    let opening = match &opened {
        Ok(()) => HomeOpening::Opened,
        Err(DataDirError::Storage(StorageError::Locked { .. })) => {
            HomeOpening::Locked(home_instance(home)?)
        }
        Err(_) => HomeOpening::Failed,
    };
    match opening.inheritance() {
        Inheritance::Proceed => Ok(()),
        Inheritance::DistrustStore => remove_durably(&path.join(INSTANCE_FILE)),
        Inheritance::Refuse => opened,
    }
}

fn home_instance(home: &Path) -> Result<Instance, DataDirError> {
    if exists(&home.join(FILE_NAME))? { instance(home) } else { Ok(Instance::Other) }
}

/// Makes every secondary store below `home` suspect when it is next opened, except those in the directories `open`.
pub(crate) fn mark_restored(home: &Path, open: &[&Path]) -> Result<(), DataDirError> {
    note_restored(home)?;
    distrust_stores(home, open)
}

pub(super) fn note_restored(home: &Path) -> Result<(), DataDirError> {
    if is_restored(home)? { Ok(()) } else { replace(&home.join(RESTORED_FILE), RESTORED_NOTE) }
}

pub(super) fn distrust_stores(home: &Path, open: &[&Path]) -> Result<(), DataDirError> {
    let dir = home.join(STORES_DIR);
    let entries = match fs::read_dir(&dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(|error| io_at(&dir, error))?,
    };
    for entry in entries {
        let entry = entry.map_err(|error| io_at(&dir, error))?;
        let path = entry.path();
        // Store directories are named by ID, with a leading dot. The other entries are symlinks to
        // them.
        let is_by_id = entry.file_name().as_encoded_bytes().starts_with(b".");
        if is_by_id && path.is_dir() && !open.contains(&path.as_path()) {
            remove_durably(&path.join(INSTANCE_FILE))?;
        }
    }
    Ok(())
}

/// Returns whether `home` may be missing both the directory and every record of a store that this
/// node has written to.
pub(crate) fn is_restored(home: &Path) -> Result<bool, DataDirError> {
    exists(&home.join(RESTORED_FILE))
}

/// Records that the node knows again of every store that it may have written to.
pub(crate) fn clear_restored(home: &Path) -> Result<(), DataDirError> {
    remove_durably(&home.join(RESTORED_FILE))
}

/// Links the node's key into the directory of a secondary store, unless it is there. Some backup tools drop links.
pub(crate) fn link_key(path: &Path) -> Result<(), DataDirError> {
    let key = path.join(IDENTITY_FILE);
    if key.is_file() {
        return Ok(());
    }
    damage::clear_obstacle(&key)
        .and_then(|_| files::remove(&key))
        .and_then(|()| symlink(Path::new("../..").join(IDENTITY_FILE), &key))
        .and_then(|()| files::sync_parent_dir(&key))
        .map_err(|error| io_at(&key, error))
}

impl DataDir {
    /// Whether the directory of a secondary store exists at `path`, whatever its state.
    pub(crate) fn has_secondary(path: &Path) -> Result<bool, DataDirError> {
        Ok(exists(&path.join(IDENTITY_FILE))? || exists(&path.join(FILE_NAME))?)
    }

    /// Creates the directory of a secondary store that this node has never written to.
    pub(crate) fn create_secondary(path: &Path, keys: Unlocked) -> Result<DataDir, DataDirError> {
        DataDir::make(path, keys, || link_key(path))
    }

    /// Creates the lost directory of a store with a log that counts as damaged, so that the store does not
    /// pass for empty.
    pub(crate) fn rebuild_secondary(
        path: &Path,
        keys: Unlocked,
        sources: &Sources,
    ) -> Result<DataDir, DataDirError> {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
        made.and_then(|()| Sources::save(Some(sources), path))
            .map_err(|error| io_at(path, error))?;
        DataDir::open_secondary(path, keys)
    }

    /// Opens the directory of a secondary store while the node's own is open. A missing one is created as a key without
    /// a log, which is suspect at whatever point the process dies.
    pub(crate) fn open_secondary(path: &Path, keys: Unlocked) -> Result<DataDir, DataDirError> {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
        made.map_err(|error| io_at(path, error))?;
        link_key(path)?;
        DataDir::open_existing(path, Role::Secondary, keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::data_dir::trust_log;

    fn keys() -> Unlocked {
        (quorate_store::identity::Identity::from_seed([1; 32]), [1; 32])
    }

    fn node_with_store() -> (tempfile::TempDir, PathBuf) {
        let home = tempfile::tempdir().unwrap();
        drop(DataDir::open(home.path(), true).unwrap());
        let store = home.path().join(STORES_DIR).join(".id");
        drop(DataDir::create_secondary(&store, keys()).unwrap());
        assert!(!is_suspect(&store) && !is_restored(home.path()).unwrap());
        (home, store)
    }

    fn is_suspect(path: &Path) -> bool {
        DataDir::open(path, false).unwrap().suspect
    }

    #[test]
    fn deleting_the_instance_file_makes_every_store_suspect_whichever_is_opened_first() {
        for home_first in [true, false] {
            let (home, store) = node_with_store();
            fs::remove_file(home.path().join(INSTANCE_FILE)).unwrap();
            if home_first {
                assert!(is_suspect(home.path()));
                trust_log(home.path()).unwrap();
            }
            assert!(is_suspect(&store) && is_restored(home.path()).unwrap());
            trust_log(&store).unwrap();
            assert_eq!(is_suspect(home.path()), !home_first);
            assert!(!is_suspect(&store), "each store should be trusted independently");
        }
    }

    #[test]
    fn a_recreated_directory_stays_suspect() {
        let (_home, store) = node_with_store();
        fs::remove_dir_all(&store).unwrap();
        assert!(DataDir::open_secondary(&store, keys()).unwrap().suspect);
        assert!(is_suspect(&store));
    }

    #[test]
    fn a_lost_link_to_the_key_is_recreated() {
        let (_home, store) = node_with_store();
        fs::remove_file(store.join(IDENTITY_FILE)).unwrap();
        assert!(!is_suspect(&store));
    }
}
