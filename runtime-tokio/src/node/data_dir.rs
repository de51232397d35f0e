//! A node's data directory: its key, its log, and whether the log is where it was written.
//!
//! ```text
//! identity.key   the Ed25519 seed, 32 bytes; only the owner may read it
//! log.redb       the log
//! journal/       what this node has promised to its cluster, if it is in one
//! instance       which file the log was when this node last trusted it, and which file this is itself
//! old-journal    there while the journal may be an old copy, or was damaged
//! restored       there while secondary stores may be missing from a restored directory
//! journal.damaged-1   a journal that could not be read, set aside; and so on
//! content/       values that are too long for an entry
//! control.sock   where a running node listens for commands of its owner
//! reception/     which mirrors keep its store, and what it keeps for others as one
//! mirrored/      the stores that it keeps for others
//! stores/        further stores of its mesh, each in a directory as this one, whose key is a link to this one's
//! ```
//!
//! **A restored directory is dangerous.** A node that goes on from an old copy of its log signs a second
//! entry for a place that it has signed before, and its key is lost for that. The machine cannot see
//! it; the file system can, mostly: a file that was copied or restored is another file, with another
//! inode number and another time of birth, and neither is something a backup program can set. `instance`
//! keeps both, of the log and of itself. Of itself, because a copy may be written *over* the log, whose
//! marks then stay: `instance` is made anew at every start and orderly stop, so that what an older copy of
//! it says is not true of the file that it was written over. Where anything differs, the node starts
//! *suspect*: it reads, and writes nothing until every member has been found to hold no more, or its owner
//! says that nothing newer exists. A log that was found damaged is treated alike. When a smaller file takes the
//! log's place, `instance` names both before, so that a crash on either side finds one that it knows.
//!
//! **So is a restored journal**, and peers cannot make up for it: nobody can tell a node what it has
//! promised. That the file was another one is therefore noted for the journal by itself, in `old-journal`,
//! before anything else is done. While that file is there the node takes no part in a cluster; it goes
//! when the owner says that nothing newer exists, or when the node was removed from its cluster and added
//! again. That the log turns out to be whole does not remove it.
//!
//! **Secondary stores are restored with the directory**: when it is a copy, each of them is suspect too.
//!
//! Some disks keep no times of birth. There the id of the file system stands in for them, which a copy on another
//! disk does not have. The number of the device would not do: it changes with the order in which disks are found.
//!
//! (What is not noticed: a disk image that is rolled back as a whole; a copy of a directory in use that is written
//! over the files there after a crash, before the next start; and without times of birth, one that got the inode
//! numbers of the files that it replaces.)

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::UNIX_EPOCH;

use nix::sys::statvfs::{FsFlags, statvfs};
use quorate_core::machine::NodeId;
use tracing::{info, warn};

use super::Node;
use crate::content::shelf::{self, Shelf};
use crate::files;
use crate::journal::Journal;
use crate::storage::{FILE_NAME, Storage, StorageError, Succession, discard_half_made};
pub use old_journal::OldJournal;
pub use secondary::home_of;

mod old_journal;
pub(crate) mod secondary;

/// The file with the node's secret seed.
pub const IDENTITY_FILE: &str = "identity.key";
const INSTANCE_FILE: &str = "instance";
/// What stands before the id of a file system.
const DISK: &str = " disk ";
/// The file that is there while the journal may be an old copy, or was damaged.
pub const OLD_JOURNAL_FILE: &str = "old-journal";
/// What stands before the mark of a log that lacks something, though it is the same file.
const DISTRUSTED: &str = "distrusted ";
/// The folder with the journal's segments, and the name under which the log remembers it.
pub const JOURNAL_DIR: &str = "journal";
const SEED_BYTES: usize = 32;

/// Held while it is noted which file the log is, so that it is none other by then.
static MARKING: Mutex<()> = Mutex::new(());

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// There is no node in it.
    #[error("no node in {0}; `quorate up` makes one")]
    Missing(PathBuf),
    /// Others may read the key.
    #[error(
        "{path} can be read by others (mode {mode:o}); whoever read it can write in this node's \
         name. If nobody did: chmod 600 {path}"
    )]
    Exposed {
        /// The key's file.
        path: PathBuf,
        /// Its permissions.
        mode: u32,
    },
    /// The key's file is not one.
    #[error("{path} has {bytes} bytes where a key has {SEED_BYTES}; restore it from a backup")]
    NotAKey {
        /// The key's file.
        path: PathBuf,
        /// Its length.
        bytes: usize,
    },
    /// A log without the key that wrote it.
    #[error(
        "{0} holds a log and no identity.key; restore the key, or start with an empty directory"
    )]
    NoKey(PathBuf),
    /// The file system refused.
    #[error("{path}: {error}")]
    Io {
        /// What was touched.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// The log cannot be opened.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A data directory, locked for this process through its log.
#[derive(Debug)]
pub struct DataDir {
    /// The node's secret.
    pub seed: [u8; SEED_BYTES],
    /// The log; as long as it lives nobody else can open the directory.
    pub storage: Storage,
    /// The journal of what concerns its cluster.
    pub journal: Journal,
    /// Whether the log may be an old copy.
    pub suspect: bool,
    /// Whether the journal may be.
    pub old_journal: OldJournal,
    /// What is kept beside the log.
    pub shelf: Option<Shelf>,
}

impl DataDir {
    /// Opens the directory at `path`; where there is no node yet, makes one if `create`.
    ///
    /// # Errors
    ///
    /// Where there is no node and none was to be made, the key is missing or exposed, or the file system
    /// or the log refuses.
    pub fn open(path: &Path, create: bool) -> Result<DataDir, DataDirError> {
        if let Some(home) = home_of(path) {
            secondary::inherit_suspicion(&home, path)?;
            return DataDir::open_secondary(path);
        }
        let key = path.join(IDENTITY_FILE);
        if exists(&key)? {
            return DataDir::open_existing(path, Role::Main);
        }
        discard_unfinished(path)?;
        if !create {
            return Err(DataDirError::Missing(path.to_owned()));
        }
        let mut seed = [0; SEED_BYTES];
        getrandom::fill(&mut seed).expect("the system has randomness");
        DataDir::make(path, seed, || replace(&key, &seed))
    }

    /// Opens a directory that has a key.
    fn open_existing(path: &Path, role: Role) -> Result<DataDir, DataDirError> {
        discard_unfinished(path)?;
        let seed = read_seed(&path.join(IDENTITY_FILE))?;
        let had_log = exists(&path.join(FILE_NAME))?;
        let storage = open_log(path)?;
        let instance = if had_log {
            instance(path)?
        } else {
            restrict(&path.join(FILE_NAME), 0o600)?;
            Instance::Other
        };
        let mut old_journal = OldJournal::of(path)?;
        let journal = old_journal.open(path, &storage)?;
        match instance {
            Instance::Other => {
                if role == Role::Main {
                    old_journal.note()?;
                    secondary::mark_restored(path, &[])?;
                }
                // Last: until this is written, the next start repeats the above.
                distrust_log(path)?;
            }
            Instance::Trusted => outdate_copies(path),
            Instance::Distrusted => {}
        }
        let (suspect, shelf) = (instance != Instance::Trusted, Some(open_shelf(path)?));
        Ok(DataDir { seed, storage, journal, suspect, old_journal, shelf })
    }

    /// Makes the directory at `path`. The key comes last: one with a key is complete.
    fn make(
        path: &Path,
        seed: [u8; SEED_BYTES],
        key: impl FnOnce() -> Result<(), DataDirError>,
    ) -> Result<DataDir, DataDirError> {
        make_private(path)?;
        let storage = open_log(path)?;
        if storage.next_position() > 0 {
            return Err(DataDirError::NoKey(path.to_owned()));
        }
        let mut old_journal = OldJournal::of(path)?;
        let journal = old_journal.open(path, &storage)?;
        restrict(&path.join(FILE_NAME), 0o600)?;
        trust_log(path)?;
        key()?;
        let shelf = Some(open_shelf(path)?);
        Ok(DataDir { seed, storage, journal, suspect: false, old_journal, shelf })
    }
}

/// Which store a directory holds. Only the main one has a cluster and secondary stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Main,
    Secondary,
}

/// Removes a log whose creation was interrupted.
fn discard_unfinished(path: &Path) -> Result<(), DataDirError> {
    if !exists(&path.join(INSTANCE_FILE))? {
        discard_half_made(path)?;
    }
    Ok(())
}

/// Whether a file system takes writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Disk {
    /// Bytes available to an unprivileged user, if the file system reports its size.
    pub free_bytes: Option<u64>,
    /// Whether it is mounted read-only, as happens after I/O errors.
    pub is_read_only: bool,
}

/// The state of the file system that holds `path`.
///
/// # Errors
///
/// Where the directory is gone, or the file system fails.
pub fn disk(path: &Path) -> io::Result<Disk> {
    let disk = statvfs(path)?;
    let free_bytes = (disk.blocks() > 0).then(|| files::free_bytes(path)).transpose()?;
    Ok(Disk { free_bytes, is_read_only: disk.flags().contains(FsFlags::ST_RDONLY) })
}

/// Opens the log, whose place another file may take from then on.
fn open_log(path: &Path) -> Result<Storage, StorageError> {
    let dir = path.to_owned();
    let succession = Succession(Box::new(move |new, rename| succeed(&dir, new, rename)));
    Ok(Storage::open(path)?.succeeded_by(succession))
}

fn open_shelf(path: &Path) -> Result<Shelf, DataDirError> {
    Shelf::open(path).map_err(|error| io_at(&path.join(shelf::DIR), error))
}

/// The id of the node in the directory at `path`, which need not be free.
///
/// # Errors
///
/// Where there is no node, its key is exposed or is none, or the file system refuses.
pub fn node_id(path: &Path) -> Result<NodeId, DataDirError> {
    let key = path.join(IDENTITY_FILE);
    if !exists(&key)? {
        return Err(DataDirError::Missing(path.to_owned()));
    }
    Ok(quorate_core::identity::Identity::from_seed(read_seed(&key)?).id())
}

/// Takes the log in the directory at `path` for the latest one from now on.
///
/// # Errors
///
/// Where the file system refuses.
pub fn trust_log(path: &Path) -> Result<(), DataDirError> {
    mark(path, "")
}

/// Has every copy of the directory at `path` that was made until now be known for one, even where it is
/// written over the files that are here; if the log is trusted. A disk that takes no more does not keep
/// a node from starting or stopping.
pub fn outdate_copies(path: &Path) {
    let marked = match instance(path) {
        Ok(Instance::Trusted) => trust_log(path),
        Ok(Instance::Distrusted | Instance::Other) => Ok(()),
        Err(error) => Err(error),
    };
    if let Err(error) = marked {
        warn!(%error, "a copy of this directory that is written over it would not be noticed");
    }
}

/// Takes the log in the directory at `path` for one that lacks something, until
/// [`trust_log`].
///
/// # Errors
///
/// Where the file system refuses.
pub fn distrust_log(path: &Path) -> Result<(), DataDirError> {
    mark(path, DISTRUSTED)
}

/// Notes which file the log is, in a file that is new.
fn mark(path: &Path, distrusted: &str) -> Result<(), DataDirError> {
    let _alone = MARKING.lock().unwrap_or_else(PoisonError::into_inner);
    mark_as(path, distrusted, &[&metadata(&path.join(FILE_NAME))?])
}

/// Notes that the log is one of these files.
fn mark_as(path: &Path, distrusted: &str, logs: &[&Metadata]) -> Result<(), DataDirError> {
    let disk = files::disk_id(path).map_err(|error| io_at(path, error))?;
    replace_with(&path.join(INSTANCE_FILE), |file| {
        let itself = file.metadata()?;
        let line = |log, disk| format!("{distrusted}{}\n", mark_on(disk, log, &itself));
        // Versions before know the first kind only.
        let lines = logs.iter().flat_map(|log| [line(log, None), line(log, Some(disk))]);
        let mut lines: Vec<String> = lines.collect();
        lines.dedup();
        Ok(lines.concat().into_bytes())
    })
}

/// Has `rename` put the file `new` in the log's place, and what is thought of the log go over to it.
fn succeed(path: &Path, new: &Metadata, rename: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
    let _alone = MARKING.lock().unwrap_or_else(PoisonError::into_inner);
    let distrusted = match instance(path).map_err(io::Error::other)? {
        Instance::Trusted => "",
        Instance::Distrusted => DISTRUSTED,
        Instance::Other => return rename(),
    };
    let old = fs::metadata(path.join(FILE_NAME))?;
    mark_as(path, distrusted, &[&old, new]).map_err(io::Error::other)?;
    rename()?;
    // The number of the old file may become another's.
    if let Err(error) = mark_as(path, distrusted, &[new]) {
        warn!(%error, "the log's file before is still taken for the log");
    }
    Ok(())
}

/// Notes in the directory that the log lacks something, should that show; and that it is the latest one again
/// once every member has shown that nothing is lacking.
pub async fn trust_once_whole(node: Node, data: PathBuf) {
    node.suspected().await;
    if let Err(error) = distrust_log(&data) {
        warn!(%error, "cannot note that the log is not whole");
    }
    warn!(
        "the data directory is a copy or an old backup, or damaged: nothing is written until every member \
         has shown that nothing is lacking (quorate doctor --trust-disk, if nothing newer exists)"
    );
    if node.writable().await.is_ok() {
        match trust_log(&data) {
            Ok(()) => info!("nothing is lacking: this node writes again"),
            Err(error) => warn!(%error, "cannot note that the log is whole"),
        }
    }
}

/// Takes the journal in the directory at `path` for the latest one from now on.
///
/// # Errors
///
/// Where the file system refuses.
pub fn trust_journal(path: &Path) -> Result<(), DataDirError> {
    OldJournal::of(path)?.forget()
}

/// Makes the directory at `path` its owner's alone; unless it holds something already, for then it may
/// be one that others use.
fn make_private(path: &Path) -> Result<(), DataDirError> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(|error| io_at(path, error))?;
    let mut inside = fs::read_dir(path).map_err(|error| io_at(path, error))?;
    if inside.next().is_none() { restrict(path, 0o700) } else { Ok(()) }
}

fn restrict(path: &Path, mode: u32) -> Result<(), DataDirError> {
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(|error| io_at(path, error))
}

/// What the log is, by its file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Instance {
    /// The file that this node has been writing to.
    Trusted,
    /// That file, and something was lacking in it when it was last looked at.
    Distrusted,
    /// Another file, or one of which nothing is known.
    Other,
}

fn instance(path: &Path) -> Result<Instance, DataDirError> {
    let file = path.join(INSTANCE_FILE);
    let kept = match fs::read_to_string(&file) {
        Ok(kept) => kept,
        Err(error) => match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::InvalidData => return Ok(Instance::Other),
            _ => return Err(io_at(&file, error)),
        },
    };
    let (log, itself) = (metadata(&path.join(FILE_NAME))?, metadata(&file)?);
    let disk = files::disk_id(path).map_err(|error| io_at(path, error))?;
    let here = mark_on(kept.contains(DISK).then_some(disk), &log, &itself);
    let line = kept.lines().find(|line| line.strip_prefix(DISTRUSTED).unwrap_or(line) == here);
    Ok(match line {
        Some(line) if line.starts_with(DISTRUSTED) => Instance::Distrusted,
        Some(_) => Instance::Trusted,
        None => Instance::Other,
    })
}

/// That the log is this file, and who says so. `disk` stands in for times of birth.
fn mark_on(disk: Option<u32>, log: &Metadata, itself: &Metadata) -> String {
    format!("{}, marked by {}", fingerprint(log, disk), fingerprint(itself, disk))
}

/// What tells a file from a copy of it.
fn fingerprint(file: &Metadata, disk: Option<u32>) -> String {
    let born = file.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let inode = file.ino();
    match (born, disk) {
        (Some(born), _) => format!("inode {inode} born {}", born.as_nanos()),
        (None, Some(disk)) => format!("inode {inode}{DISK}{disk:08x}"),
        (None, None) => format!("inode {inode} device {}", file.dev()),
    }
}

fn metadata(path: &Path) -> Result<Metadata, DataDirError> {
    fs::metadata(path).map_err(|error| io_at(path, error))
}

fn read_seed(path: &Path) -> Result<[u8; SEED_BYTES], DataDirError> {
    let mut file = File::open(path).map_err(|error| io_at(path, error))?;
    if let Some(mode) = files::exposed(&file).map_err(|error| io_at(path, error))? {
        return Err(DataDirError::Exposed { path: path.to_owned(), mode });
    }
    let mut bytes = Vec::new();
    let read = (&mut file).take(SEED_BYTES as u64 + 1).read_to_end(&mut bytes);
    read.map_err(|error| io_at(path, error))?;
    let not_a_key = DataDirError::NotAKey { path: path.to_owned(), bytes: bytes.len() };
    bytes.try_into().map_err(|_| not_a_key)
}

/// Writes a file that only its owner may read, whole or not at all, and durably.
fn replace(path: &Path, bytes: &[u8]) -> Result<(), DataDirError> {
    replace_with(path, |_| Ok(bytes.to_vec()))
}

/// The same, of what depends on the new file.
fn replace_with(
    path: &Path,
    bytes: impl FnOnce(&File) -> io::Result<Vec<u8>>,
) -> Result<(), DataDirError> {
    files::replace(path, bytes).map_err(|error| io_at(path, error))
}

fn exists(path: &Path) -> Result<bool, DataDirError> {
    path.try_exists().map_err(|error| io_at(path, error))
}

fn io_at(path: &Path, error: io::Error) -> DataDirError {
    match error.kind() {
        io::ErrorKind::StorageFull => StorageError::DiskFull(error).into(),
        _ => DataDirError::Io { path: path.to_owned(), error },
    }
}

#[cfg(test)]
mod tests;
