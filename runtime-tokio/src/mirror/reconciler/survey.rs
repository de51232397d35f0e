//! Finds a mirror's stores at startup, on its disk and in its bucket.

use std::collections::BTreeSet;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use quorate_mirror::survey::{Contents, Directory, Verdict};
use quorate_mirror::{Command, Mirror};
use quorate_platform::fs::lookup;
use tokio::task::JoinSet;
use tracing::{info, warn};

use super::{LEAVING, MirrorReconciler, SurveyError, founding_at, prepare};
use crate::disk::files;
use crate::mirror::blobs::stored_bytes;
use crate::mirror::bucket::Bucket;
use crate::mirror::quota::{has_log, size_at};
use crate::task;

/// Name of the file that marks a disk as having a directory for each of the bucket's stores. It has the
/// bucket's location, or nothing if an earlier version wrote it.
const ADOPTED_FILE: &str = "adopted";
/// Number of concurrent reads from the bucket while its stores are adopted.
const CONCURRENT_READS: usize = 32;

/// Refuses to start a mirror without the bucket that has its blobs. `dir` has its stores.
pub(in crate::mirror) async fn check_bucket(dir: &Path, bucket: Option<&Bucket>) -> io::Result<()> {
    let marker = dir.join(ADOPTED_FILE);
    if lookup(&marker)?.is_none() {
        return Ok(());
    }
    // The bucket itself decides if the marker is damaged.
    let former = fs::read_to_string(&marker).unwrap_or_default();
    if let Some(bucket) = bucket {
        let location = bucket.status().location;
        if former.is_empty() || former == location {
            return Ok(());
        }
        if bucket.knows_me().await? {
            return files::replace(&marker, |_| Ok(location.into_bytes()));
        }
    }
    let former =
        if former.is_empty() { "a bucket".into() } else { former.escape_debug().to_string() };
    Err(io::Error::other(format!(
        "this mirror keeps its blobs in {former}: give that as `--bucket`. To do without it, and fetch \
         the blobs from the members again, delete the file `{ADOPTED_FILE}` here"
    )))
}

impl MirrorReconciler {
    /// Scans the stores on disk and reports them to the accounting.
    pub(in crate::mirror) async fn survey(&self) -> Result<(), SurveyError> {
        let dir = &self.context.dir;
        let at = |error| SurveyError::Io { dir: dir.clone(), error };
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(at)?;
        let known = |mirror: &Mirror| {
            let stores = mirror.accounting().into_iter().flat_map(|accounting| accounting.stores());
            stores.map(|(store, _)| store.to_string()).collect()
        };
        let known: BTreeSet<String> = self.accounting.query(move |mirror, _| known(mirror)).await?;
        let was_in_use = fs::read_dir(dir).map_err(at)?.next().is_some();
        match self.adopt_from_bucket().await {
            // A disk that was in use does not depend on the bucket. The next start tries again.
            Err(error) if was_in_use => {
                warn!(%error, "cannot look for stores in the bucket");
            }
            adopted => adopted.map_err(at)?,
        }
        let mut held_bytes = 0;
        for entry in fs::read_dir(dir).map_err(at)? {
            let path = entry.map_err(at)?.path();
            let (founding, name) = (founding_at(&path), path.file_stem().unwrap_or_default());
            let found = Directory {
                contents: match founding {
                    Some(_) => Contents::Store,
                    None if has_log(&path) => Contents::OnlyLog,
                    None => Contents::Nothing,
                },
                is_retired: path.extension().is_some_and(|extension| extension == LEAVING),
                is_accounted: known.contains(&*name.to_string_lossy()),
            };
            match (found.verdict(), founding) {
                (Verdict::Delete, _) if path.is_dir() => {
                    info!(path = %path.display(), "deleting the remains of a store");
                    fs::remove_dir_all(&path).map_err(at)?;
                }
                (Verdict::Report, Some(founding)) => {
                    let bytes = size_at(&path).map_err(at)?;
                    held_bytes += bytes;
                    self.accounting.command(Command::Found { founding, bytes }).await?;
                    if let bytes @ 1.. = stored_bytes(&path) {
                        let store = founding.store();
                        self.accounting
                            .command(Command::Blobs { store, bytes, is_request: false })
                            .await?;
                    }
                }
                _ => {}
            }
        }
        let lacking_bytes = self.disk.shortfall(held_bytes);
        if lacking_bytes > 0 {
            warn!(
                lacking_bytes,
                "the disk is too small for the whole quota: stores will be full before they reach it"
            );
        }
        Ok(self.accounting.command(Command::Surveyed).await?)
    }

    /// On a new disk, creates a directory for each store that this mirror has in its bucket. Their
    /// logs are downloaded on demand. A later start does not depend on the bucket.
    async fn adopt_from_bucket(&self) -> io::Result<()> {
        let marker = self.context.dir.join(ADOPTED_FILE);
        let Some(bucket) = self.context.bucket.as_ref().filter(|_| !marker.exists()) else {
            return Ok(());
        };
        let mut stores = bucket.stores().await?;
        stores.retain(|store| !self.store_dir(store).exists() && !self.retired_dir(store).exists());
        info!(stores = stores.len(), "found stores in the bucket");
        for some in stores.chunks(CONCURRENT_READS) {
            let mut reads = JoinSet::new();
            for &store in some {
                let bucket = Arc::clone(bucket);
                reads.spawn(task::boxed(async move { bucket.founding(&store).await }));
            }
            while let Some(read) = reads.join_next().await {
                if let Some(founding) = read.map_err(io::Error::other)?? {
                    let store = founding.store();
                    prepare(&self.store_dir(&store), &self.retired_dir(&store), &founding)?;
                }
            }
        }
        files::replace(&marker, |_| Ok(bucket.status().location.into_bytes()))
    }
}
