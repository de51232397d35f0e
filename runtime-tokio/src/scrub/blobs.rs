//! Scrubs a store's blobs. A damaged blob stays in use until its replacement is complete, because
//! its other parts may be the only intact ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_content::layout::Shape;
use quorate_store::hash::Hash;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::step::{Cursor, Owner, RESTORE, Step, blocking};
use crate::disk::damage::{self, Finding, Repair};
use crate::mirror::Maintenance;
use crate::node::Node;
use crate::node::blobs::reconciler::fetch;
use crate::node::content::ContentError;
use crate::node::content::blob_store::{StoredBlob, parse_hash};
use crate::task;

/// A longer fetch continues in the background, and its blob is reported as being repaired.
const FETCH_PATIENCE: Duration = Duration::from_millis(250);
/// Maximum number of such fetches that run at once. Beyond it, a step waits for its own.
const MAX_RUNNING: usize = 16;
/// The same, including those whose result has not been reported yet.
const MAX_FETCHES: usize = 48;

/// This is shown during the fetch and after it.
const FROM_PEER: &str = "a peer supplies a new copy";
const NO_PROVIDER: &str =
    "no connected node has supplied it: start one that has it, or restore its key from a backup";

/// What consecutive steps share.
#[derive(Debug, Default)]
pub(super) struct BlobScan {
    /// A directory, and the blobs that it should have.
    listing: Option<(PathBuf, BTreeSet<Hash>)>,
    /// A blob that is partly verified, and the group at which to continue.
    open: Option<(Hash, u32, StoredBlob)>,
    /// The fetches that were still running at the end of their step, by the blob's file.
    fetches: BTreeMap<PathBuf, AbortOnDropHandle<Result<(), ContentError>>>,
}

impl BlobScan {
    /// Verifies part of the blob that the cursor names, or of the first one after it.
    pub(super) async fn step(
        &mut self,
        dir: &Path,
        owner: &Owner,
        cursor: &Cursor,
        budget: u64,
    ) -> io::Result<Step> {
        let from = parse_hash(&cursor.item);
        let known = self.listing.take().filter(|(listed, blobs)| {
            listed == dir && from.is_some_and(|from| blobs.contains(&from))
        });
        let listing = match known {
            Some(listing) => listing,
            None => (dir.to_owned(), list(dir, owner).await?),
        };
        let mut rest = self.listing.insert(listing).1.range(from.unwrap_or(Hash::ZERO)..).copied();
        let Some(content) = rest.next() else { return Ok(Step::default()) };
        let following = rest.next().map(|it| Cursor { item: it.to_string(), offset: 0 });
        let first =
            u32::try_from(cursor.offset).ok().filter(|_| from == Some(content)).unwrap_or(0);
        let open = self.open.take().filter(|(open, at, _)| (*open, *at) == (content, first));
        let folder = dir.to_owned();
        let verified = blocking(move || {
            let blob =
                open.map_or_else(|| StoredBlob::open_on_disk(&folder, &content), |it| Ok(it.2))?;
            Ok((blob.verify(first, budget)?, blob))
        });
        let verified = verified.await;
        let file = dir.join(content.to_string());
        // A fetch that has succeeded meanwhile says nothing about later damage.
        if verified.is_ok() && self.fetches.get(&file).is_some_and(AbortOnDropHandle::is_finished) {
            self.fetches.remove(&file);
        }
        match verified {
            Ok(((bytes, None), _)) => Ok(Step { bytes, next: following, ..Step::default() }),
            Ok(((bytes, Some(group)), blob)) => {
                self.open = Some((content, group, blob));
                let next = Some(Cursor { item: content.to_string(), offset: group.into() });
                Ok(Step { bytes, next, ..Step::default() })
            }
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(Step {
                next: following,
                findings: vec![reopen(&file, &error)],
                ..Step::default()
            }),
            Err(error)
                if error.kind() == io::ErrorKind::NotFound || damage::is_unreadable(&error) =>
            {
                let repaired = self.repair(&file, content, owner).await?;
                let problem = error.to_string();
                let finding =
                    repaired.map(|(it, remedy)| Finding::new(&file, &problem, it, remedy));
                Ok(Step {
                    next: following,
                    findings: finding.into_iter().collect(),
                    ..Step::default()
                })
            }
            Err(error) => Err(error),
        }
    }

    /// Repairs the blob in `file`. Returns `None` if it is no longer needed.
    async fn repair(
        &mut self,
        file: &Path,
        content: Hash,
        owner: &Owner,
    ) -> io::Result<Option<(Repair, &'static str)>> {
        if let Some(fetching) = self.fetches.remove(file) {
            return self.await_fetch(file, fetching).await.map(Some);
        }
        let blob_store = owner.node().and_then(Node::blob_store);
        // It may have been collected, or moved to a bucket, since it was listed.
        if !blob_store
            .as_ref()
            .map_or_else(|| file.symlink_metadata().is_ok(), |it| it.has(&content))
        {
            return Ok(None);
        }
        let (node, blob_store) = match (owner, blob_store) {
            (Owner::Mirrored { mirror, store, .. }, _) => {
                let file = file.to_owned();
                blocking(move || set_aside(&file)).await?;
                mirror.maintain(*store, Maintenance::FetchBlob(content)).await;
                return Ok(Some((Repair::Pending, "fetched from the store's members")));
            }
            (Owner::Main(node) | Owner::Secondary(node, _), Some(blob_store)) => (node, blob_store),
            _ => return Ok(Some((Repair::Impossible, RESTORE))),
        };
        let snapshot = node.snapshot().await.map_err(io::Error::other)?;
        let references = snapshot.references().await.map_err(io::Error::other)?;
        let Some(bytes) = references.get(&content).map(|it| it.bytes) else { return Ok(None) };
        let damaged = file.to_owned();
        let scrubbed = Arc::clone(&blob_store);
        if blocking(move || set_aside(&damaged).and_then(|()| scrubbed.salvage(&content, bytes)))
            .await?
        {
            return Ok(Some((Repair::Done, "its list of hashes was computed again")));
        }
        if !node.has_open_peer().await.map_err(io::Error::other)? {
            return Ok(Some((Repair::Impossible, NO_PROVIDER)));
        }
        let fetching = fetch(node.handle.clone(), blob_store, (content, Shape::new(bytes)), true);
        self.await_fetch(file, AbortOnDropHandle::new(task::spawn(fetching))).await.map(Some)
    }

    async fn await_fetch(
        &mut self,
        file: &Path,
        mut fetching: AbortOnDropHandle<Result<(), ContentError>>,
    ) -> io::Result<(Repair, &'static str)> {
        let running = self.fetches.values().filter(|it| !it.is_finished()).count();
        // The others show that the link is slow.
        let patience = if running == 0 { FETCH_PATIENCE } else { Duration::ZERO };
        let fetched = match timeout(patience, &mut fetching).await {
            Ok(fetched) => fetched,
            Err(_) if running >= MAX_RUNNING || self.fetches.len() >= MAX_FETCHES => fetching.await,
            Err(_) => {
                self.fetches.insert(file.to_owned(), fetching);
                return Ok((Repair::Pending, FROM_PEER));
            }
        };
        Ok(match fetched.map_err(io::Error::other)? {
            Ok(()) => (Repair::Done, "fetched from a peer"),
            Err(ContentError::Busy) => (Repair::Pending, FROM_PEER),
            Err(ContentError::Full) => {
                (Repair::Impossible, "the disk is too full for a new copy: free some space")
            }
            Err(ContentError::Disk(error)) => {
                warn!(%error, file = %file.display(), "cannot store a new copy of a blob");
                (
                    Repair::Impossible,
                    "a new copy cannot be written: check the disk, and the node's log",
                )
            }
            Err(_) => (Repair::Impossible, NO_PROVIDER),
        })
    }
}

/// Returns the blobs that are in `dir`, or that its owner believes to be there.
async fn list(dir: &Path, owner: &Owner) -> io::Result<BTreeSet<Hash>> {
    let (dir, blob_store) = (dir.to_owned(), owner.node().and_then(Node::blob_store));
    blocking(move || {
        if let Some(blob_store) = blob_store {
            return Ok(blob_store.kept().into_keys().collect());
        }
        let files = fs::read_dir(dir).into_iter().flatten().flatten();
        Ok(files.filter_map(|file| parse_hash(file.file_name().to_str()?)).collect())
    })
    .await
}

/// Makes a blob that this user may not read readable again. Its contents may well be intact.
fn reopen(file: &Path, error: &io::Error) -> Finding {
    let files = [file.to_owned(), file.with_extension("groups")];
    let mut existing = files.iter().filter(|it| it.exists());
    let reopened =
        existing.try_for_each(|it| fs::set_permissions(it, fs::Permissions::from_mode(0o600)));
    let (repair, remedy) = match reopened.and_then(|()| fs::File::open(file)) {
        Ok(_) => (Repair::Done, "its mode was set to 600"),
        Err(_) => (
            Repair::Impossible,
            "it belongs to another user: `chown -R` the data directory to the node's",
        ),
    };
    Finding::new(file, &error.to_string(), repair, remedy)
}

/// Keeps the damaged blob, and makes way for the files of its replacement.
fn set_aside(file: &Path) -> io::Result<()> {
    damage::clear_obstacle(&file.with_extension("groups"))?;
    damage::preserve(file)
}
