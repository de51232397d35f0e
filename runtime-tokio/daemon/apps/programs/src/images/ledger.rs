//! The images that this node's applications have used. No other image is ever deleted, so a lost or
//! damaged ledger only leaves some behind.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use quorate_core::apps::deploy::image_retention::PENDING_MS;
use quorate_core::apps::image::digest;
use serde::{Deserialize, Serialize};
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tracing::warn;

use super::Need;
use crate::private;

/// The ledger's file, in the directory of all applications. No application can have this name.
const FILE: &str = ".images";

/// One image.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    /// A pin of it.
    pub(super) image: String,
    /// The tags that exist only because the node has pulled them.
    pub(super) pulled: BTreeSet<String>,
    /// Until when it is kept for a definition that may not be in the registry yet.
    #[serde(skip, default = "pending")]
    pending_until: Option<Instant>,
}

/// The entries by their digests.
type Entries = BTreeMap<String, Entry>;

/// The ledger, which is read at its first use. Clones share the same state.
#[derive(Clone, Debug)]
pub(super) struct Ledger {
    path: PathBuf,
    entries: Arc<Mutex<Option<Entries>>>,
}

#[allow(clippy::unnecessary_wraps, reason = "it is the default of an optional field")]
fn pending() -> Option<Instant> {
    Some(Instant::now() + Duration::from_millis(PENDING_MS))
}

impl Ledger {
    pub(super) fn new(folder: &Path) -> Ledger {
        Ledger { path: folder.join(FILE), entries: Arc::default() }
    }

    /// Records a pinned image, and the tag by which the node has `pulled` it.
    pub(super) async fn add(&self, image: &str, pulled: Option<&str>, need: Need) {
        let Some(digest) = digest(image) else { return };
        let mut entries = self.entries().await;
        let is_new = !entries.contains_key(digest);
        let entry = entries.entry(digest.to_owned()).or_insert_with(|| Entry {
            image: image.to_owned(),
            pulled: BTreeSet::new(),
            pending_until: None,
        });
        entry.pending_until = pending().filter(|_| need == Need::Pending);
        let has_new_tag = pulled.is_some_and(|it| entry.pulled.insert(it.to_owned()));
        if is_new || has_new_tag {
            self.save(&entries).await;
        }
    }

    pub(super) async fn remove(&self, digest: &str) {
        let mut entries = self.entries().await;
        entries.remove(digest);
        self.save(&entries).await;
    }

    pub(super) async fn is_empty(&self) -> bool {
        self.entries().await.is_empty()
    }

    pub(super) async fn has_pulled(&self, tag: &str) -> bool {
        self.entries().await.values().any(|it| it.pulled.contains(tag))
    }

    /// Returns the entries that are neither `needed` nor pending. One that is needed stops being pending.
    pub(super) async fn unneeded(&self, needed: &BTreeSet<&str>) -> Entries {
        let mut unneeded = Entries::new();
        for (digest, entry) in self.entries().await.iter_mut() {
            if needed.contains(digest.as_str()) {
                entry.pending_until = None;
            } else if entry.pending_until.is_none_or(|until| until <= Instant::now()) {
                unneeded.insert(digest.clone(), entry.clone());
            }
        }
        unneeded
    }

    async fn entries(&self) -> MappedMutexGuard<'_, Entries> {
        let mut entries = self.entries.lock().await;
        if entries.is_none() {
            let path = self.path.clone();
            let read = spawn_blocking(move || read(&path)).await;
            match read.unwrap_or_else(|error| Err(io::Error::other(error))) {
                Ok(read) => *entries = Some(read),
                Err(error) => {
                    warn!(path = %self.path.display(), %error, "cannot read the list of images: delete old ones by hand");
                }
            }
        }
        MutexGuard::map(entries, Option::get_or_insert_default)
    }

    async fn save(&self, entries: &Entries) {
        let path = self.path.clone();
        let entries = entries.clone();
        let written = spawn_blocking(move || write(&path, &entries)).await;
        if let Err(error) = written.unwrap_or_else(|error| Err(io::Error::other(error))) {
            warn!(path = %self.path.display(), %error, "cannot write the list of images, so old ones may stay");
        }
    }
}

fn read(path: &Path) -> io::Result<Entries> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Entries::new()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

fn write(path: &Path, entries: &Entries) -> io::Result<()> {
    path.parent().map_or(Ok(()), private::create_passable)?;
    let next = path.with_extension("new");
    quorate_platform::fs::write(&next, serde_json::to_vec(entries)?)?;
    fs::File::open(&next)?.sync_data()?;
    fs::rename(next, path)
}
