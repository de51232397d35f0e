//! A node's data directory: its key, its record log, and detection of a restored or copied log.
//!
//! ```text
//! identity.key        the node's secret keys; readable only by the owner
//! peer-keys           the newest keys of peers outside the mesh
//! log.redb            the record log
//! sources             the store's identity and other members, for rebuilding the log
//! journal/            the consensus log and votes, if the node is in a cluster
//! instance            fingerprints of the last trusted log file and of this file itself
//! old-journal         exists while the journal may be rolled back or was corrupt
//! restored            exists while secondary stores may be missing after a restore
//! journal.started     exists from the journal's first record until the next startup
//! journal.damaged-N   a quarantined corrupt journal
//! damaged/            other damaged files
//! spare/              copies of the key and of other files that no peer has
//! reserve/            space for the logs on a full disk
//! content/            blobs
//! control.sock        the control socket of the running node
//! reception/          mirror control state: mirrors in use, and stores held for others
//! mirrored/           the stores that this node holds as a mirror
//! stores/             secondary stores, each laid out like this directory, with a link to this key
//! ```
//!
//! **A restored directory is dangerous.** A node that continues from an old copy of its log signs a
//! second entry with a sequence number that it has already used. That fork makes its key unusable.
//! The state machine cannot detect a restore, but the file system usually can: a copied or restored
//! file has a new inode number and a new birth time, and backup tools can set neither. `instance`
//! records both values for the log and for itself. It needs its own fingerprint because a backup
//! may be written *over* the existing files, which preserves their identities. `instance` is
//! recreated at every startup and clean shutdown, so the fingerprint in an older copy does not
//! match the file that it overwrote. On any mismatch the node starts as *suspect*, under the write
//! fence: it serves reads, but refuses writes until every member has confirmed that it has no newer
//! entries from this node, or the operator confirms that none exist. A corrupt log is treated the
//! same way. When compaction replaces the log file, `instance` first lists both files, so that a
//! crash before or after the rename leaves a known one.
//!
//! **A restored journal is dangerous too**, and peers cannot repair it, because they do not know
//! which votes this node has cast. A restore is therefore recorded separately for the journal, in
//! `old-journal`, before anything else is done. While that file exists, the node does not
//! participate in a cluster. The file is removed when the operator confirms that no newer journal
//! exists, or when the node is removed from its cluster and added again. Confirming that the record
//! log is complete does not remove it.
//!
//! **Secondary stores and database replicas are restored with the directory**: if it is a copy,
//! each of them is suspect too.
//!
//! Some file systems do not record birth times. The file system's ID is used instead, which differs
//! for a copy on another disk. The device number is unsuitable, because it depends on the order in
//! which disks are detected.
//!
//! These cases are not detected: a rollback of a whole disk image; a copy of a directory in use
//! that is written over the existing files after a crash and before the next start; and, without
//! birth times, a copy that receives the inode numbers of the files that it replaces.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::UNIX_EPOCH;

use nix::sys::statvfs::{FsFlags, statvfs};
use quorate_machine::NodeId;
use quorate_node::data_dir::{Instance, Mismatch, Role, Step};
use quorate_store::identity::Identity;
use tracing::{info, warn};

use super::Node;
use crate::disk::damage::{self, Finding, Repair};
use crate::disk::journal::Journal;
use crate::disk::storage::{
    FILE_NAME, Storage, StorageError, Succession, check_not_emptied, discard_half_made,
};
use crate::disk::{files, reserve};
use crate::keys::file::{KeyFile, KeyFileError};
use crate::keys::spare;
use crate::node::content::blob_store::{self, BlobStore};
pub use old_journal::{OldJournal, has_lost_journal};
pub use old_replicas::{OLD_REPLICA_FILE, trust_replicas};
pub use rebuild::awaits_rebuild;
pub use secondary::home_of;
use sources::Sources;

mod migrate;
mod old_journal;
mod old_replicas;
mod ownership;
pub(crate) mod rebuild;
pub(crate) mod secondary;
pub(crate) mod sources;

/// Name of the file that contains the node's secret keys.
pub const IDENTITY_FILE: &str = crate::keys::file::NAME;
pub(crate) const INSTANCE_FILE: &str = "instance";
/// A second `instance` file, which tells damage to the first from a copy of the directory.
const SPARE_INSTANCE_FILE: &str = "spare/instance";
/// The start of every fingerprint.
const INODE: &str = "inode ";
/// Prefix of the file system ID in a fingerprint.
const DISK: &str = " disk ";
/// Separates the two fingerprints in a line of `instance`.
const MARKED_BY: &str = ", marked by ";
/// Name of the marker file that exists while the journal may be rolled back or was corrupt.
pub const OLD_JOURNAL_FILE: &str = "old-journal";
/// Prefix of a line in `instance` for a log that is the expected file but is missing records.
const DISTRUSTED: &str = "distrusted ";
/// Name of the directory of journal segments. It is also the metadata key under which the record
/// log notes that a journal exists.
pub const JOURNAL_DIR: &str = "journal";
const SEED_BYTES: usize = 32;

/// Locked while `instance` is written, so that compaction cannot replace the log file at the same
/// time.
static INSTANCE_LOCK: Mutex<()> = Mutex::new(());

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The directory does not contain a node.
    #[error("no node in {0}; create one with `quorate up`")]
    Missing(PathBuf),
    /// The key file is accessible to other users.
    #[error(
        "{path} can be read by other users (mode {mode:o}); anyone who has read it can write as \
         this node. If the key is not compromised: chmod 600 {path}"
    )]
    Exposed {
        /// Path of the key file.
        path: PathBuf,
        /// The file's permission bits.
        mode: u32,
    },
    /// The key file is corrupt.
    #[error(
        "{path} has {bytes} bytes, and is not a valid key file. Put back your own copy of the key; \
         Quorate's backups contain none. Without a copy, start a new node in an empty directory, \
         and `quorate remove` this one"
    )]
    NotAKey {
        /// Path of the key file.
        path: PathBuf,
        /// The file's length, in bytes.
        bytes: usize,
    },
    /// The directory has a record log but not the key that wrote it.
    #[error(
        "{0} contains a log or a journal but no identity.key; restore the key, or start with an empty directory"
    )]
    NoKey(PathBuf),
    /// A file system operation failed.
    #[error("{path}: {error}")]
    Io {
        /// The path of the failed operation.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The record log cannot be opened.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// An open data directory. The lock on its record log gives this process exclusive access.
#[derive(Debug)]
pub struct DataDir {
    /// The seed of the node's first key, or zeros if an external signer holds it. After a rotation,
    /// the node connects and writes with a later key.
    pub seed: [u8; SEED_BYTES],
    /// The record log. No other process can open the directory while it is open.
    pub storage: Storage,
    /// The journal, which holds the node's consensus state.
    pub journal: Journal,
    /// Whether the record log may have been rolled back, which activates the write fence.
    pub suspect: bool,
    /// Whether the journal may have been rolled back or lost.
    pub old_journal: OldJournal,
    /// The blob store.
    pub blob_store: Option<BlobStore>,
}

impl DataDir {
    /// Opens the data directory at `path`. If it contains no node and `create` is true, creates
    /// one.
    ///
    /// # Errors
    ///
    /// Fails if there is no node and `create` is false, if the key is missing or readable by other
    /// users, or on an error of the file system or the record log.
    pub fn open(path: &Path, create: bool) -> Result<DataDir, DataDirError> {
        ownership::check(path)?;
        if let Some(home) = home_of(path) {
            restore_key(&home);
            let keys = unlock(&home)?;
            secondary::inherit_suspicion(&home, path, &keys)?;
            return DataDir::open_secondary(path, keys);
        }
        restore_key(path);
        let key = path.join(IDENTITY_FILE);
        if exists(&key)? {
            return DataDir::open_existing(path, Role::Main, unlock(path)?);
        }
        discard_unfinished(path)?;
        if !create {
            return Err(DataDirError::Missing(path.to_owned()));
        }
        let mut seed = [0; SEED_BYTES];
        getrandom::fill(&mut seed).expect("the operating system's random number generator failed");
        DataDir::make(path, (Identity::from_seed(seed), seed), || replace(&key, &seed))
    }

    /// Opens or creates the data directory of a node whose keys the caller supplies, usually from
    /// [`Identity::from_signer`]. No secret is written to the directory.
    ///
    /// # Errors
    ///
    /// Fails if the directory belongs to another node, and like [`open`](DataDir::open).
    pub fn open_with_keys(path: &Path, identity: Identity) -> Result<DataDir, DataDirError> {
        let (key, id) = (path.join(IDENTITY_FILE), identity.id());
        let keys = (identity, [0; SEED_BYTES]);
        if !exists(&key)? {
            discard_unfinished(path)?;
            let marker = || KeyFile::external(id).write(&key).map_err(|error| io_at(&key, error));
            return DataDir::make(path, keys, marker);
        }
        match node_id(path)? {
            found if found == id => DataDir::open_existing(path, Role::Main, keys),
            found => {
                let why = format!("this is the directory of node {found}, but the signer has {id}");
                Err(io_at(path, io::Error::new(io::ErrorKind::InvalidInput, why)))
            }
        }
    }

    /// Opens a directory that already has a key.
    fn open_existing(
        path: &Path,
        role: Role,
        (keys, seed): Unlocked,
    ) -> Result<DataDir, DataDirError> {
        discard_unfinished(path)?;

        let (storage, had_log) = match Sources::read(path) {
            Some(sources) => (open_or_rebuild(path, &sources)?, true),
            None => {
                if exists(&path.join(INSTANCE_FILE))? {
                    check_not_emptied(path)?;
                }
                let had_log = exists(&path.join(FILE_NAME))?;
                (open_log(path)?, had_log)
            }
        };
        let storage = storage.signed_by(keys);
        let instance = if had_log {
            repair_instance(path)?
        } else {
            restrict(&path.join(FILE_NAME), 0o600)?;
            Instance::Other
        };
        let mut old_journal = OldJournal::of(path)?;
        let journal = old_journal.open(path, &storage)?;
        for step in instance.opening_steps(role) {
            match step {
                Step::DistrustJournal => old_journal.note()?,
                Step::DistrustReplicas => old_replicas::mark(path)?,
                Step::NoteRestored => secondary::note_restored(path)?,
                Step::DistrustSecondaryStores => secondary::distrust_stores(path, &[])?,
                Step::DistrustLog => distrust_log(path)?,
                Step::OutdateCopies => outdate_copies(path),
            }
        }
        let suspect = instance.is_suspect();
        let blob_store = Some(open_blob_store(path)?);
        Ok(DataDir { seed, storage, journal, suspect, old_journal, blob_store })
    }

    /// Creates a data directory at `path`. The key is written last, so a directory with a key is
    /// complete.
    fn make(
        path: &Path,
        (keys, seed): Unlocked,
        key: impl FnOnce() -> Result<(), DataDirError>,
    ) -> Result<DataDir, DataDirError> {
        make_private(path)?;
        let storage = open_log(path)?.signed_by(keys);
        if storage.next_position() > 0 {
            return Err(DataDirError::NoKey(path.to_owned()));
        }
        let mut old_journal = OldJournal::of(path)?;
        let journal = old_journal.open(path, &storage)?;
        if journal.next_position() > 0 {
            return Err(DataDirError::NoKey(path.to_owned()));
        }
        restrict(&path.join(FILE_NAME), 0o600)?;
        Sources::save(None, path).map_err(|error| io_at(path, error))?;
        trust_log(path)?;
        key()?;
        let blob_store = Some(open_blob_store(path)?);
        Ok(DataDir { seed, storage, journal, suspect: false, old_journal, blob_store })
    }
}

/// Removes a log whose creation was interrupted.
fn discard_unfinished(path: &Path) -> Result<(), DataDirError> {
    let file = path.join(INSTANCE_FILE);
    match file.symlink_metadata() {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(discard_half_made(path)?),
        Err(error) => Err(io_at(&file, error)),
    }
}

/// The state of a file system that determines whether it accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Disk {
    /// Bytes available to an unprivileged user, if the file system reports its size.
    pub free_bytes: Option<u64>,
    /// Whether it is mounted read-only, as happens after I/O errors.
    pub is_read_only: bool,
}

/// Returns the state of the file system that contains `path`.
///
/// # Errors
///
/// Fails if the directory does not exist, or on a file system error.
pub fn disk(path: &Path) -> io::Result<Disk> {
    let disk = statvfs(path)?;
    let free_bytes = (disk.blocks() > 0).then(|| files::free_bytes(path)).transpose()?;
    Ok(Disk { free_bytes, is_read_only: disk.flags().contains(FsFlags::ST_RDONLY) })
}

/// Opens the record log, with a hook that updates `instance` when compaction replaces the file.
fn open_log(path: &Path) -> Result<Storage, StorageError> {
    let dir = path.to_owned();
    let succession = Succession(Box::new(move |new, rename| replace_log_file(&dir, new, rename)));
    Ok(Storage::open(path)?.succeeded_by(succession))
}

/// Opens the log of a store that other nodes have too, and rebuilds it if it is damaged.
fn open_or_rebuild(path: &Path, sources: &Sources) -> Result<Storage, DataDirError> {
    let problem = match rebuild::open_intact(path, sources, || open_log(path))? {
        Ok(storage) if storage.has_short_wal() => {
            let found = instance(path)?;
            if found.after_loss() != found {
                distrust_log(path)?;
            }
            let problem = "its WAL has lost some of its contents";
            Finding::new(&path.join(FILE_NAME), problem, Repair::Pending, rebuild::FETCHING)
                .report();
            return Ok(storage);
        }
        Ok(storage) => return Ok(storage),
        Err(damage) => damage.to_string(),
    };
    let found = match path.join(FILE_NAME).is_file() {
        true => instance(path)?,
        false if has_original_instance(path)? => Instance::Distrusted,
        false => Instance::Other,
    };
    let adopt = || match found.after_loss() {
        Instance::Distrusted => distrust_log(path),
        _ => Ok(()),
    };
    rebuild::rebuild(path, sources, &problem, adopt)??;
    Ok(open_log(path)?)
}

/// Restores a damaged key file from its spare copy, if it has one.
pub fn restore_key(path: &Path) {
    // Reading the key then fails with the better message.
    if let Err(error) = spare::reconcile(path, Sources::read(path).is_some(), false) {
        warn!(%error, "cannot compare the key file with its spare copy");
    }
}

fn open_blob_store(path: &Path) -> Result<BlobStore, DataDirError> {
    BlobStore::open(path).map_err(|error| io_at(&path.join(blob_store::DIR), error))
}

/// Returns the ID of the node in the directory at `path`. Works while another process has the
/// directory open.
///
/// # Errors
///
/// Fails if there is no node, if its key is invalid or readable by other users, or on a file system
/// error.
pub fn node_id(path: &Path) -> Result<NodeId, DataDirError> {
    let key = path.join(IDENTITY_FILE);
    if !exists(&key)? {
        return Err(DataDirError::Missing(path.to_owned()));
    }
    KeyFile::read(&key).map(|file| file.node()).map_err(|error| key_error(key, error))
}

/// Marks the record log in the directory at `path` as up to date, so that later startups trust it.
///
/// # Errors
///
/// Fails on a file system error.
pub fn trust_log(path: &Path) -> Result<(), DataDirError> {
    write_instance(path, "")
}

/// Recreates `instance` in the directory at `path` if its log is trusted. All earlier copies of the
/// directory are then detected as copies, even if they are written over the existing files. Errors
/// are only logged, so that a full disk does not prevent startup or shutdown.
pub fn outdate_copies(path: &Path) {
    let marked = match instance(path) {
        Ok(Instance::Trusted) => trust_log(path),
        Ok(Instance::Distrusted | Instance::Other) => Ok(()),
        Err(error) => Err(error),
    };
    if let Err(error) = marked {
        warn!(%error, "cannot update the instance file: a backup restored over this directory would not be detected");
    }
}

/// Marks the record log in the directory at `path` as missing records, until [`trust_log`] is
/// called.
///
/// # Errors
///
/// Fails on a file system error.
pub fn distrust_log(path: &Path) -> Result<(), DataDirError> {
    write_instance(path, DISTRUSTED)
}

/// Writes `instance` again if it does not describe the log, which must be open. Returns whether it
/// did. `is_whole` says whether the log can be trusted.
pub(crate) fn renew_instance(path: &Path, is_whole: bool) -> Result<bool, DataDirError> {
    let _alone = INSTANCE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    let is_wrong = instance(path)? == Instance::Other;
    if is_wrong {
        let distrusted = if is_whole { "" } else { DISTRUSTED };
        write_instance_for(path, distrusted, &[&metadata(&path.join(FILE_NAME))?])?;
    }
    Ok(is_wrong)
}

/// Writes a new `instance` file with the fingerprint of the current log file.
fn write_instance(path: &Path, distrusted: &str) -> Result<(), DataDirError> {
    let _alone = INSTANCE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    write_instance_for(path, distrusted, &[&metadata(&path.join(FILE_NAME))?])
}

/// Writes a new `instance` file that accepts any of `logs` as the log file.
fn write_instance_for(
    path: &Path,
    distrusted: &str,
    logs: &[&Metadata],
) -> Result<(), DataDirError> {
    let disk = files::disk_id(path).map_err(|error| io_at(path, error))?;
    let contents = |file: &File| -> io::Result<Vec<u8>> {
        let itself = file.metadata()?;
        let line = |log| format!("{distrusted}{}\n", instance_line(Some(disk), log, &itself));
        Ok(logs.iter().copied().map(line).collect::<String>().into_bytes())
    };
    // Only the directory of a node that has run has spares.
    let files = [INSTANCE_FILE, SPARE_INSTANCE_FILE].map(|name| path.join(name));
    for file in files.iter().filter(|file| file.parent().is_some_and(Path::is_dir)) {
        damage::clear_obstacle(file).map_err(|error| io_at(file, error))?;
        replace_with(file, contents)?;
    }
    Ok(())
}

/// Like [`instance`], but first replaces a damaged file if its spare shows that the directory is no
/// copy.
fn repair_instance(path: &Path) -> Result<Instance, DataDirError> {
    let file = path.join(INSTANCE_FILE);
    let found = instance(path)?;
    let mismatch = (found == Instance::Other).then(|| Mismatch {
        exists: file.symlink_metadata().is_ok(),
        is_garbled: fs::read(&file).is_ok_and(|it| !String::from_utf8_lossy(&it).contains(INODE)),
        has_sources: Sources::read(path).is_some(),
    });
    if !mismatch.is_some_and(Mismatch::defers_to_spare)
        || instance_in(path, SPARE_INSTANCE_FILE)? == Instance::Other
    {
        return Ok(found);
    }
    distrust_log(path)?;
    Finding::new(&file, "it differs from its spare copy", Repair::Done, "written again").report();
    Ok(Instance::Distrusted)
}

/// Calls `rename` to replace the log with the file `new`, and transfers the log's trust state to
/// that file.
fn replace_log_file(
    path: &Path,
    new: &Metadata,
    rename: &dyn Fn() -> io::Result<()>,
) -> io::Result<()> {
    let _alone = INSTANCE_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    if !path.join(FILE_NAME).try_exists()? {
        return rename();
    }
    let distrusted = match instance(path).map_err(io::Error::other)? {
        Instance::Trusted => "",
        Instance::Distrusted => DISTRUSTED,
        Instance::Other => return rename(),
    };
    let old = fs::metadata(path.join(FILE_NAME))?;
    write_instance_for(path, distrusted, &[&old, new]).map_err(io::Error::other)?;
    rename()?;
    // Drop the old fingerprint, since another file may reuse its inode number.
    if let Err(error) = write_instance_for(path, distrusted, &[new]) {
        warn!(%error, "cannot update the instance file: it still accepts the replaced log file");
    }
    Ok(())
}

/// Persists the node's write fence. Marks the log as incomplete if the node becomes suspect, and as
/// trusted again once every member has confirmed that no entries are missing.
pub async fn trust_once_whole(node: Node, data: PathBuf) {
    node.suspected().await;
    if let Err(error) = distrust_log(&data) {
        warn!(%error, "cannot record that the log is incomplete");
    }
    warn!(
        "the data directory is a copy, an old backup, or corrupt: writes are refused until every \
         member has confirmed that no entries are missing (run quorate doctor --trust-disk if \
         nothing newer exists)"
    );
    if node.writable().await.is_ok() {
        match trust_log(&data) {
            Ok(()) => info!("no entries are missing: this node accepts writes again"),
            Err(error) => warn!(%error, "cannot record that the log is complete"),
        }
    }
}

/// Marks the journal in the directory at `path` as up to date, so that later startups trust it.
///
/// # Errors
///
/// Fails on a file system error.
pub fn trust_journal(path: &Path) -> Result<(), DataDirError> {
    old_journal::accept_seal(path)?;
    OldJournal::of(path)?.clear()
}

/// Creates the directory at `path` with owner-only permissions. A directory that is not empty keeps
/// its permissions, because other users may depend on them.
fn make_private(path: &Path) -> Result<(), DataDirError> {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(|error| io_at(path, error))?;
    let mut inside = fs::read_dir(path).map_err(|error| io_at(path, error))?;
    if inside.next().is_some() {
        return Ok(());
    }
    match fs::set_permissions(path, Permissions::from_mode(0o700)) {
        // A container's volume belongs to root.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(path = %path.display(), "the data directory belongs to another user, and keeps its permissions");
            Ok(())
        }
        restricted => restricted.map_err(|error| io_at(path, error)),
    }
}

fn restrict(path: &Path, mode: u32) -> Result<(), DataDirError> {
    fs::set_permissions(path, Permissions::from_mode(mode)).map_err(|error| io_at(path, error))
}

fn instance(path: &Path) -> Result<Instance, DataDirError> {
    instance_in(path, INSTANCE_FILE)
}

fn instance_in(path: &Path, name: &str) -> Result<Instance, DataDirError> {
    let file = path.join(name);
    let contents = match fs::read_to_string(&file) {
        Ok(contents) => contents,
        Err(error) => match error.kind() {
            io::ErrorKind::NotFound => return Ok(Instance::Other),
            _ if damage::is_unreadable(&error) => return Ok(Instance::Other),
            _ => return Err(io_at(&file, error)),
        },
    };
    let (log, itself) = (metadata(&path.join(FILE_NAME))?, metadata(&file)?);
    let disk = files::disk_id(path).map_err(|error| io_at(path, error))?;
    let here = instance_line(contents.contains(DISK).then_some(disk), &log, &itself);
    let line = contents.lines().find(|line| line.strip_prefix(DISTRUSTED).unwrap_or(line) == here);
    Ok(match line {
        Some(line) if line.starts_with(DISTRUSTED) => Instance::Distrusted,
        Some(_) => Instance::Trusted,
        None => Instance::Other,
    })
}

/// Returns whether `instance` is the file that this node wrote, whichever log it names.
fn has_original_instance(path: &Path) -> Result<bool, DataDirError> {
    let file = path.join(INSTANCE_FILE);
    let Ok(contents) = fs::read_to_string(&file) else { return Ok(false) };
    let disk = files::disk_id(path).map_err(|error| io_at(path, error))?;
    let itself = fingerprint(&metadata(&file)?, contents.contains(DISK).then_some(disk));
    Ok(contents.lines().any(|line| line.ends_with(&format!("{MARKED_BY}{itself}"))))
}

/// Formats a line of `instance`: the fingerprints of the log and of `instance` itself. `disk` is
/// used if there are no birth times.
fn instance_line(disk: Option<u32>, log: &Metadata, itself: &Metadata) -> String {
    format!("{}{MARKED_BY}{}", fingerprint(log, disk), fingerprint(itself, disk))
}

/// Returns a fingerprint that distinguishes a file from a copy of it.
fn fingerprint(file: &Metadata, disk: Option<u32>) -> String {
    let born = file.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let inode = file.ino();
    match (born, disk) {
        (Some(born), _) => format!("{INODE}{inode} born {}", born.as_nanos()),
        (None, Some(disk)) => format!("{INODE}{inode}{DISK}{disk:08x}"),
        (None, None) => migrate::fingerprint(file),
    }
}

fn metadata(path: &Path) -> Result<Metadata, DataDirError> {
    fs::metadata(path).map_err(|error| io_at(path, error))
}

/// A node's keys, and the seed of the first.
pub(crate) type Unlocked = (Identity, [u8; SEED_BYTES]);

/// Reads the keys in the data directory `dir`, which may need its TPM or keychain.
fn unlock(dir: &Path) -> Result<Unlocked, DataDirError> {
    let path = dir.join(IDENTITY_FILE);
    KeyFile::read(&path).and_then(|file| file.unlock(dir)).map_err(|error| key_error(path, error))
}

fn key_error(path: PathBuf, error: KeyFileError) -> DataDirError {
    match error {
        KeyFileError::Io(error) => io_at(&path, error),
        KeyFileError::Exposed(mode) => DataDirError::Exposed { path, mode },
        KeyFileError::Corrupt(bytes) => DataDirError::NotAKey { path, bytes },
        other => DataDirError::Io { path, error: io::Error::other(other) },
    }
}

/// Atomically and durably writes a file that only its owner can read.
fn replace(path: &Path, bytes: &[u8]) -> Result<(), DataDirError> {
    replace_with(path, |_| Ok(bytes.to_vec()))
}

/// Like `replace`, for contents that depend on the newly created file.
fn replace_with(
    path: &Path,
    bytes: impl Fn(&File) -> io::Result<Vec<u8>>,
) -> Result<(), DataDirError> {
    files::replace(path, &bytes)
        .or_else(|error| reserve::rescue(path, error, &bytes))
        .map_err(|error| io_at(path, error))
}

fn remove_durably(file: &Path) -> Result<(), DataDirError> {
    files::remove(file)
        .and_then(|()| files::sync_parent_dir(file))
        .map_err(|error| io_at(file, error))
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
