//! Provides pinned images on this node: from their registry, or else from another node (`transfer`).
//!
//! Each gets a tag of this node's own, which keeps it from being pruned when its name moves on. The
//! `ledger` lists them, and `sweep` gives up those that no application needs. Backups use `archives`.

mod archives;
mod ledger;
mod sweep;
mod transfer;

use std::path::Path;
use std::sync::Arc;

use quorate_core::apps::image::{digest, pinned_id};
use quorate_runtime_tokio::net::streams::Streams;
use quorate_runtime_tokio::{Node, task};
use tracing::warn;

use crate::backend::images::{self as engine, Image, ImageError};
use crate::digest_locks::DigestLocks;
pub use archives::{Archive, LoadError, Loader, Marks, ReadError};
use ledger::Ledger;

/// Why an image is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// A definition in the registry has it.
    Defined,
    /// A definition is about to be applied.
    Pending,
}

/// The images of a node's applications. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Images {
    node: Node,
    streams: Streams,
    ledger: Ledger,
    /// A lock for each digest whose image is being fetched or deleted.
    locks: Arc<DigestLocks>,
}

impl Images {
    /// `folder` is the directory of all applications.
    pub fn new(node: Node, streams: Streams, folder: &Path) -> Images {
        Images { node, streams, ledger: Ledger::new(folder), locks: Arc::default() }
    }

    /// Sends images to other nodes, and deletes old ones, until it is dropped.
    pub async fn run(self) {
        // A simulation has no container engine.
        if !cfg!(madsim) {
            tokio::join!(self.serve(), self.keep_sweeping());
        }
    }

    /// Returns what this machine has under a name or a pin.
    pub async fn find(&self, image: &str) -> Result<Option<Image>, ImageError> {
        engine::find(image, &self.node.id().to_string()).await
    }

    /// Fetches a pinned image unless this machine has it, and keeps it. Any other is left alone.
    pub async fn provide(&self, image: &str, need: Need) -> Result<(), ImageError> {
        let Some(digest) = digest(image).filter(|_| !cfg!(madsim)) else { return Ok(()) };
        let lock = self.locks.get(digest).lock_owned().await;
        let this = self.clone();
        let image = image.to_owned();
        // The work continues if the caller is cancelled, as a standby's is when it takes over.
        let work = task::spawn(async move {
            let _lock = lock;
            match this.find(&image).await? {
                Some(found) => this.keep(&image, &found, need).await,
                None => this.fetch(&image, need).await?,
            }
            Ok(())
        });
        work.await?
    }

    /// Pulls a tag. Unless the user had that tag here, it is removed with the image.
    pub async fn pull_tag(&self, name: &str) -> Result<(), ImageError> {
        let is_own = self.find(name).await?.is_none() || self.ledger.has_pulled(name).await;
        engine::pull(name).await?;
        let found = self.find(name).await?;
        if let Some(digest) = found.as_ref().and_then(|it| it.registry_digest(name)) {
            let pulled = is_own.then_some(name);
            self.ledger.add(&format!("{name}@{digest}"), pulled, Need::Pending).await;
        }
        Ok(())
    }

    async fn fetch(&self, image: &str, need: Need) -> Result<(), ImageError> {
        let mut pull_failure = None;
        if pinned_id(image).is_none() {
            pull_failure = engine::pull(image).await.err();
            if let Some(found) = self.find(image).await? {
                self.keep(image, &found, need).await;
                return Ok(());
            }
        }
        match (self.copy(image).await, pull_failure) {
            (Ok(copied), _) => {
                self.ledger.add(image, None, need).await;
                // A copy has no registry's digest, so it is found only by this tag.
                engine::tag(&copied, &self.own_tag(image)).await
            }
            (Err(ImageError::Nowhere(_)), Some(failure)) | (Err(failure), None) => Err(failure),
            (Err(copy), Some(pull)) => Err(ImageError::Both(Box::new(pull), Box::new(copy))),
        }
    }

    /// The program can start without the tag, so a failure is only logged.
    async fn keep(&self, image: &str, found: &Image, need: Need) {
        self.ledger.add(image, None, need).await;
        let tag = self.own_tag(image);
        if !found.tags().contains(&tag)
            && let Err(error) = engine::tag(found, &tag).await
        {
            warn!(image, %error, "cannot tag an image, so a prune may delete it");
        }
    }

    fn own_tag(&self, image: &str) -> String {
        quorate_core::apps::image::own_tag(image, &self.node.id().to_string())
    }
}
