//! Copies a mirror's stores, blobs, trust and leases to a folder, in the layout of a bucket. A
//! repeated backup verifies what the folder has, and writes only what is new or damaged.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use bytes::Bytes;
use quorate_content::layout::Shape;
use quorate_mirror::Mirror as Machine;
use quorate_mirror::inventory::Inventory;
use quorate_store::hash::Hash;
use quorate_store::store::Founding;

use super::Mirror;
use super::blobs::{BlobStatus, MirroredBlobs, ReadOutcome};
use super::bucket::{Bucket, Folder, Reply, decode, encode};
use super::reconciler::{Maintenance, OpenStore};
use crate::disk::files;
use crate::host::handle::Stopped;
use crate::host::secret;

/// Name of the file with the ids of this data directory's backups, beside the control plane's log.
pub(super) const ORIGIN_FILE: &str = "backup-origin";
/// Number of ids that it retains. A folder whose last backup is older than these takes no more.
const MAX_ORIGINS: usize = 10_000;

/// What a backup of a mirror contains.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    pub stores: u64,
    pub blobs: u64,
    /// The blobs that the stores refer to, but that the mirror does not have.
    pub missing_blobs: u64,
}

/// Why a backup of a mirror is incomplete.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The other stores were copied.
    #[error("{failed} of the stores could not be copied. The first is {store}: {error}")]
    Stores { failed: u64, store: Hash, error: io::Error },
    #[error("cannot write the trust and the leases: {0}")]
    Grants(io::Error),
    /// An empty or rolled-back data directory must not overwrite what it still needs.
    #[error(
        "it has a backup that another data directory of this mirror has made, or a newer state of \
         this one. Restore that with `--bucket`, or back up to an empty folder"
    )]
    OtherOrigin,
    #[error("cannot compare the folder with this data directory: {0}")]
    Origin(io::Error),
    #[error("another backup of this mirror is running")]
    Running,
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

impl Mirror {
    /// Backs this mirror up into `folder`, which must exist.
    ///
    /// # Errors
    ///
    /// A store cannot be read, or the folder cannot be written.
    #[doc(hidden)]
    pub async fn back_up(&self, folder: PathBuf) -> Result<Backup, BackupError> {
        let origin_file = self.backup_origin.try_lock().map_err(|_| BackupError::Running)?;
        let target = Bucket::new(Arc::new(Folder::new(folder)), self.node.id());
        if !claim(&target, &origin_file).await.map_err(BackupError::Origin)? {
            return Err(BackupError::OtherOrigin);
        }
        let read = |machine: &Machine| {
            let stores =
                machine.accounting().into_iter().flat_map(|accounting| accounting.stores());
            let staying = stores.filter(|(_, it)| it.leaving.is_none()).map(|(_, it)| it.founding);
            (staying.collect::<Vec<_>>(), machine.admissions(), machine.leases())
        };
        let (stores, admissions, leases) = self.look(read).await?;
        let mut backup = Backup::default();
        let mut first_error = None;
        for founding in &stores {
            match self.copy_store(&target, *founding).await {
                Ok(BlobStatus { listed, stored, .. }) => {
                    backup.stores += 1;
                    backup.blobs += stored;
                    backup.missing_blobs += listed - stored;
                }
                Err(error) => drop(first_error.get_or_insert((founding.store(), error))),
            }
        }
        if let Some(shared) = &self.bucket {
            target.copy_admissions_of_others(shared).await.map_err(BackupError::Grants)?;
        }
        target.put_leases(&leases).await.map_err(BackupError::Grants)?;
        target.put_admissions(&admissions).await.map_err(BackupError::Grants)?;
        let failed = stores.len() as u64 - backup.stores;
        first_error
            .map_or(Ok(backup), |(store, error)| Err(BackupError::Stores { failed, store, error }))
    }

    async fn copy_store(&self, target: &Bucket, founding: Founding) -> io::Result<BlobStatus> {
        let store = founding.store();
        let open = self.maintain_open(store, Maintenance::Open).await;
        let open = open.ok_or_else(|| io::Error::other("it cannot be opened: see the log"))?;
        let copied = copy(target, founding, open).await;
        self.maintain(store, Maintenance::Close).await;
        copied
    }
}

/// The log goes first, so that the backup has each blob that it refers to.
async fn copy(target: &Bucket, founding: Founding, open: Arc<OpenStore>) -> io::Result<BlobStatus> {
    let OpenStore { node, blobs } = &*open;
    let store = founding.store();
    let status = node.quick_status().await.map_err(io::Error::other)?.node;
    if status.damaged > 0 && status.held == 0 {
        let message =
            "its log has lost its entries: repeat the backup once a member has supplied them again";
        return Err(io::Error::other(message));
    }
    target.discard_damaged_log(&store).await?;
    target.upload_log(node, founding, &mut None).await?;
    let (listed, items) = blobs.inventory(|it: &Inventory| (it.blobs(), encode(it.items())));
    target.put_inventory(&store, items).await?;
    let mut stored = blobs.stored();
    stored.retain(|content, _| listed.contains_key(content));
    for (content, bytes) in &stored {
        let blob = (&store, content, Shape::new(*bytes));
        if !target.has_blob(blob).await? {
            let read = |part| read_part(blobs, *content, part);
            target.upload_blob(blob, &read).await?;
        }
    }
    Ok(BlobStatus {
        listed: listed.len() as u64,
        stored: stored.len() as u64,
        ..BlobStatus::default()
    })
}

/// Gives the backup a new id, unless this data directory does not know its current one. Each run has
/// its own id, so that a directory that was rolled back is refused too.
async fn claim(target: &Bucket, file: &Path) -> io::Result<bool> {
    let mut origins: Vec<Hash> = match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => decode(read?).unwrap_or_default(),
    };
    if !target.has_origin(&origins).await? {
        return Ok(false);
    }
    let new = Hash(secret());
    origins.insert(0, new);
    origins.truncate(MAX_ORIGINS);
    files::replace(file, |_| Ok(encode(&origins)))?;
    target.put_origin(new).await.map(|()| true)
}

fn read_part(
    blobs: &MirroredBlobs,
    content: Hash,
    part: quorate_content::layout::Part,
) -> Reply<'_, Bytes> {
    Box::pin(async move {
        let why = match blobs.read(content, part).await {
            ReadOutcome::Part(bytes) => return Ok(bytes),
            ReadOutcome::NotStored => "was deleted meanwhile: repeat the backup",
            ReadOutcome::Lost => {
                "is damaged: repeat the backup once a member has supplied it again"
            }
            ReadOutcome::Unavailable => "is in the bucket, which cannot be reached",
        };
        Err(io::Error::other(format!("the blob {content} {why}")))
    })
}
