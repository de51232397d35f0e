//! Reads an image out of any node's engine for a backup, and loads it into this node's for a restore.
//!
//! Both directions stream, so memory does not grow with the image.

use std::env::consts::ARCH;

use bytes::Bytes;
use quorate_core::apps::image::{digest, is_pinned, reference};
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use quorate_runtime_tokio::{Node, task};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::transfer::{Identity, Request, STALL_TIMEOUT, TransferError, ask, next_piece};
use super::{Images, Need};
use crate::backend::images::{self as engine, EngineResponse, ImageError, Upload, Uploader};

/// Why an image cannot be read.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ReadError(#[from] TransferError);

/// Why an image cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(transparent)]
    Engine(#[from] ImageError),
    #[error("it has arrived as another image: use the container engine that the lost nodes had")]
    Altered,
}

/// What recognizes an image in any engine.
#[derive(Clone, Debug)]
pub struct Marks {
    /// Its ID in the engine that it came from.
    pub id: String,
    /// A hash of its layers and its time of creation, which unlike the ID is the same in every engine.
    pub fingerprint: String,
}

impl From<Identity> for Marks {
    fn from(Identity { id, created_us, layers }: Identity) -> Marks {
        let text = format!("{created_us} {}", layers.join(" "));
        Marks { id, fingerprint: blake3::hash(text.as_bytes()).to_string() }
    }
}

enum Source {
    Engine(EngineResponse),
    Peer(Stream),
}

/// The archive of an image, as its engine writes it.
#[expect(missing_debug_implementations, reason = "it holds a connection")]
pub struct Archive {
    pub marks: Marks,
    source: Source,
}

impl Archive {
    /// Begins to read the pinned `image` from `holder`, whose processor is `machine`. This node needs
    /// no engine, unless it is the holder.
    pub async fn open(
        (node, streams): (&Node, &Streams),
        holder: NodeId,
        image: &str,
        machine: &str,
    ) -> Result<Archive, ReadError> {
        if holder == node.id() {
            return Ok(Archive::open_here(image, holder).await?);
        }
        let request =
            Request { image: image.to_owned(), machine: machine.to_owned(), wants_archive: true };
        let (answer, stream) = ask(node, streams, holder, request).await?;
        Ok(Archive { marks: answer.into_identity()?.into(), source: Source::Peer(stream) })
    }

    async fn open_here(image: &str, me: NodeId) -> Result<Archive, TransferError> {
        let failed = |error: ImageError| TransferError::Sender(error.to_string());
        let found = engine::find(image, &me.to_string()).await.map_err(failed)?;
        let identity = found.as_ref().and_then(Identity::of).ok_or(TransferError::Gone)?;
        let response = timeout(STALL_TIMEOUT, engine::save(&identity.id)).await?.map_err(failed)?;
        Ok(Archive { marks: identity.into(), source: Source::Engine(response) })
    }

    /// Returns the next piece. The archive is whole only once this has returned `None`.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ReadError> {
        match &mut self.source {
            Source::Peer(stream) => Ok(next_piece(stream).await?),
            Source::Engine(response) => {
                let read = timeout(STALL_TIMEOUT, response.next_chunk()).await;
                let read = read.map_err(TransferError::from)?;
                Ok(read.map_err(|why| TransferError::Sender(why.to_string()))?)
            }
        }
    }
}

/// An archive on its way into the engine. Dropping it aborts the load.
#[expect(missing_debug_implementations, reason = "it holds a connection")]
pub struct Loader {
    images: Images,
    image: String,
    uploader: Uploader,
    load: AbortOnDropHandle<Result<Option<String>, ImageError>>,
}

impl Images {
    /// Returns whether this machine can run an image that was built for the processor `machine`.
    #[must_use]
    pub fn runs(machine: &str) -> bool {
        machine == ARCH
    }

    /// Begins to load a definition's `image`. Returns `None` if the engine has it, and then keeps it.
    pub async fn load(&self, image: &str) -> Result<Option<Loader>, ImageError> {
        let _lock = match digest(image) {
            Some(digest) => Some(self.locks.get(digest).lock_owned().await),
            None => None,
        };
        if let Some(found) = self.find(image).await? {
            if is_pinned(image) {
                self.keep(image, &found, Need::Pending).await;
            }
            return Ok(None);
        }

        let (uploader, archive) = Upload::new();
        let load = AbortOnDropHandle::new(task::spawn(engine::load(archive)));
        Ok(Some(Loader { images: self.clone(), image: image.to_owned(), uploader, load }))
    }
}

impl Loader {
    /// Appends a piece. Returns whether the engine is still reading: if not, [`finish`](Self::finish)
    /// has the cause.
    pub async fn write(&self, piece: Bytes) -> Result<bool, ImageError> {
        Ok(timeout(STALL_TIMEOUT, self.uploader.send(piece)).await?)
    }

    /// Ends the archive, and gives its image the name by which the definition finds it.
    pub async fn finish(self, marks: &Marks) -> Result<(), LoadError> {
        let Loader { images, image, uploader, load } = self;
        let end = async {
            uploader.finish().await;
            load.await?
        };
        let reported = timeout(STALL_TIMEOUT, end).await.map_err(ImageError::from)??;

        let mut loaded = engine::find_id(&marks.id).await?;
        if let (None, Some(id)) = (&loaded, reported) {
            let is_same = |it: Identity| Marks::from(it).fingerprint == marks.fingerprint;
            loaded = engine::find_id(&id).await?.filter(|it| Identity::of(it).is_some_and(is_same));
        }
        let loaded = loaded.ok_or(LoadError::Altered)?;

        images.ledger.add(&image, None, Need::Pending).await;
        let name = if is_pinned(&image) { images.own_tag(&image) } else { reference(&image) };
        Ok(engine::tag(&loaded, &name).await?)
    }
}
