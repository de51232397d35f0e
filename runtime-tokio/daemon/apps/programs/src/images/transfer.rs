//! Copies an image from another node, by streaming one engine's `save` into the other's `load`.
//!
//! A stream begins with a [`Request`] and its [`Answer`]. An archive follows in pieces, each after its
//! length. An empty piece ends it, and is followed by the sender's verdict.
//!
//! Streaming needs no second copy on disk. As a blob of the store, an image would be on every
//! member and in every backup. The cost is that each copy sends all layers.

use std::env::consts::ARCH;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::apps::image::is_pinned;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::procedures::Registry;
use quorate_runtime_tokio::net::messages::{read_message, write_messages};
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use quorate_runtime_tokio::node::peers;
use quorate_runtime_tokio::{Node, task};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, info};

use super::Images;
use crate::backend::images::{self as engine, Image, ImageError, Upload, Uploader};

const ROOM: &str = "app-images";
/// Timeout for a request to arrive.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Time without progress after which a transfer is given up. An engine is silent while it writes or
/// unpacks a whole archive.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(600);
/// Number of times that the nodes are asked for an image that none offers. One that has only just joined
/// may not know the holder yet, or be known to it.
const SEARCHES: u32 = 3;
const SEARCH_PAUSE: Duration = Duration::from_secs(2);
/// Maximum size of a message, in bytes.
const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// Maximum size of a piece of an archive, in bytes.
const MAX_PIECE_BYTES: usize = 256 << 10;
/// Maximum number of streams that a node serves.
const MAX_STREAMS: usize = 256;
/// Maximum number of archives that a node sends at once. Its engine writes each to a temporary file.
const MAX_ARCHIVES: usize = 4;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) image: String,
    /// The receiver's processor architecture.
    pub(super) machine: String,
    /// Whether the archive is to follow the answer.
    pub(super) wants_archive: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer {
    Missing,
    /// The node has the image for this other processor architecture.
    OtherMachine(String),
    Failed(String),
    Has(Identity),
}

/// What a copy must have in common with its original.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) id: String,
    pub(super) created_us: i64,
    pub(super) layers: Vec<String>,
}

impl Identity {
    pub(super) fn of(image: &Image) -> Option<Identity> {
        let details = image.details()?;
        Some(Identity { id: details.id, created_us: details.created_us, layers: image.layers() })
    }
}

/// Why a transfer from one node failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("the connection has failed: {0}")]
    Connection(#[from] io::Error),
    #[error("the transfer has stalled")]
    Stalled(#[from] tokio::time::error::Elapsed),
    #[error("that node no longer has it")]
    Gone,
    #[error("that node has it for {0}, and this one is {ARCH}: use `place`, or a registry")]
    OtherMachine(String),
    #[error("that node cannot export it: {0}")]
    Sender(String),
    #[error("this node cannot import it: {0}")]
    Receiver(#[from] ImageError),
    #[error("it has arrived as another image: use the same container engine on all nodes")]
    Altered,
}

impl Answer {
    pub(super) fn into_identity(self) -> Result<Identity, TransferError> {
        match self {
            Answer::Missing => Err(TransferError::Gone),
            Answer::OtherMachine(machine) => Err(TransferError::OtherMachine(machine)),
            Answer::Failed(why) => Err(TransferError::Sender(why)),
            Answer::Has(identity) => Ok(identity),
        }
    }
}

impl Images {
    /// Copies a pinned image from the first node that has it, and tries the next after a failure.
    pub(super) async fn copy(&self, image: &str) -> Result<Image, ImageError> {
        for _ in 1..SEARCHES {
            match self.search(image).await {
                Err(ImageError::Nowhere(_)) => sleep(SEARCH_PAUSE).await,
                result => return result,
            }
        }
        self.search(image).await
    }

    async fn search(&self, image: &str) -> Result<Image, ImageError> {
        let view = Registry::new(self.node.cluster()).heard().await;
        let mut view = view.map_err(|error| ImageError::Peers(Box::new(error)))?;
        view.count_idle_nodes_as_up();
        let may_have = |it: &NodeId| *it != self.node.id() && view.is_up(*it);
        let mut answers = JoinSet::new();
        for peer in view.nodes().into_iter().filter(may_have) {
            let this = self.clone();
            let image = image.to_owned();
            answers.spawn(task::boxed(async move {
                (peer, this.ask(peer, &image, false).await.map(|(answer, _)| answer))
            }));
        }
        let mut failure = ImageError::Nowhere(image.to_owned());
        while let Some(Ok((peer, answer))) = answers.join_next().await {
            let copied = match answer {
                Ok(Answer::Has(_)) => self.copy_from(peer, image).await,
                Ok(Answer::OtherMachine(machine)) => Err(TransferError::OtherMachine(machine)),
                other => {
                    debug!(image, peer = %peer.short(), answer = ?other, "a node offers no image");
                    continue;
                }
            };
            match copied {
                Ok(copied) => {
                    info!(image, from = %peer.short(), "copied an image");
                    return Ok(copied);
                }
                Err(why) => failure = ImageError::Copy(image.to_owned(), peer, why.to_string()),
            }
        }
        Err(failure)
    }

    async fn ask(
        &self,
        peer: NodeId,
        image: &str,
        wants_archive: bool,
    ) -> Result<(Answer, Stream), TransferError> {
        let request = Request { image: image.to_owned(), machine: ARCH.to_owned(), wants_archive };
        ask(&self.node, &self.streams, peer, request).await
    }

    async fn copy_from(&self, peer: NodeId, image: &str) -> Result<Image, TransferError> {
        let (answer, mut stream) = self.ask(peer, image, true).await?;
        let original = answer.into_identity()?;
        let (uploader, archive) = Upload::new();
        let mut load = pin!(engine::load(archive));
        let loaded = tokio::select! {
            received = receive(&mut stream, uploader) => {
                received?;
                timeout(STALL_TIMEOUT, load).await??
            }
            loaded = &mut load => loaded?,
        };
        if let Some(copy) = engine::find_id(&original.id).await? {
            return Ok(copy);
        }
        // With containerd's image store an ID is the hash of the manifest, and otherwise of the configuration.
        let copy = engine::find_id(&loaded.ok_or(TransferError::Altered)?).await?;
        let is_same =
            |it: Identity| it.layers == original.layers && it.created_us == original.created_us;
        copy.filter(|it| Identity::of(it).is_some_and(is_same)).ok_or(TransferError::Altered)
    }

    /// Answers other nodes, until it is dropped.
    pub(super) async fn serve(&self) {
        let mut incoming = self.streams.listen(ROOM);
        let archives = Arc::new(Semaphore::new(MAX_ARCHIVES));
        let mut tasks = JoinSet::new();
        while let Some((peer, stream)) = incoming.next().await {
            while tasks.try_join_next().is_some() {}
            if tasks.len() >= MAX_STREAMS {
                continue;
            }
            let this = self.clone();
            let archives = Arc::clone(&archives);
            tasks.spawn(task::boxed(async move {
                if let Err(error) = this.answer(peer, stream, &archives).await {
                    debug!(peer = %peer.short(), %error, "cannot send an image");
                }
            }));
        }
    }

    async fn answer(
        &self,
        peer: NodeId,
        mut stream: Stream,
        archives: &Semaphore,
    ) -> io::Result<()> {
        let standing = self.node.standing(peer).await.map_err(io::Error::other)?;
        if standing != Some(State::Active) || !peers::may_run_commands(&self.node, peer).await {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let request: Request =
            timeout(TIMEOUT, read_message(&mut stream, MAX_MESSAGE_BYTES)).await??;
        let answer = self.offer(&request).await;
        write_messages(&mut stream, &[&answer]).await?;
        let (Answer::Has(identity), true) = (answer, request.wants_archive) else { return Ok(()) };
        let _permit = archives.acquire().await.map_err(io::Error::other)?;
        let verdict = match send(&mut stream, &identity.id).await {
            Err(TransferError::Connection(error)) => return Err(error),
            sent => sent.map_err(|error| match error {
                TransferError::Sender(why) => why,
                error => error.to_string(),
            }),
        };
        let end = async {
            stream.write_u32_le(0).await?;
            write_messages(&mut stream, &[verdict]).await
        };
        timeout(STALL_TIMEOUT, end).await?
    }

    async fn offer(&self, Request { image, machine, .. }: &Request) -> Answer {
        match self.find(image).await.map(|it| it.as_ref().and_then(Identity::of)) {
            Ok(Some(identity)) if is_pinned(image) && machine == ARCH => Answer::Has(identity),
            Ok(Some(_)) if is_pinned(image) => Answer::OtherMachine(ARCH.to_owned()),
            Ok(_) => Answer::Missing,
            Err(error) => Answer::Failed(error.to_string()),
        }
    }
}

pub(super) async fn ask(
    node: &Node,
    streams: &Streams,
    peer: NodeId,
    request: Request,
) -> Result<(Answer, Stream), TransferError> {
    let send = async {
        let mut stream = peers::open(node, streams, peer, ROOM).await?;
        write_messages(&mut stream, &[request]).await?;
        Ok::<_, TransferError>(stream)
    };
    let mut stream = timeout(TIMEOUT, send).await??;
    let answer = timeout(STALL_TIMEOUT, read_message(&mut stream, MAX_MESSAGE_BYTES)).await??;
    Ok((answer, stream))
}

/// Sends the pieces of the archive of the image `id`.
async fn send(stream: &mut Stream, id: &str) -> Result<(), TransferError> {
    let saved = timeout(STALL_TIMEOUT, engine::save(id)).await?;
    let mut archive = saved.map_err(|error| TransferError::Sender(error.to_string()))?;
    let broken = |why| TransferError::Sender(format!("its container engine has failed ({why})"));
    while let Some(chunk) = timeout(STALL_TIMEOUT, archive.next_chunk()).await?.map_err(broken)? {
        for piece in chunk.chunks(MAX_PIECE_BYTES) {
            let write = async {
                stream.write_u32_le(piece.len() as u32).await?;
                stream.write_all(piece).await
            };
            timeout(STALL_TIMEOUT, write).await.map_err(io::Error::from)??;
        }
    }
    Ok(())
}

/// Passes an archive on to the engine. If the engine stops reading, its response has the cause.
async fn receive(stream: &mut Stream, uploader: Uploader) -> Result<(), TransferError> {
    while let Some(piece) = next_piece(stream).await? {
        if !timeout(STALL_TIMEOUT, uploader.send(piece)).await? {
            return Ok(());
        }
    }
    Ok(timeout(STALL_TIMEOUT, uploader.finish()).await?)
}

/// Returns the next piece of an archive, or `None` once the sender has confirmed that it is whole.
pub(super) async fn next_piece(stream: &mut Stream) -> Result<Option<Bytes>, TransferError> {
    if let Some(piece) = timeout(STALL_TIMEOUT, read_piece(stream)).await?? {
        return Ok(Some(piece));
    }
    let verdict: Result<(), String> =
        timeout(TIMEOUT, read_message(stream, MAX_MESSAGE_BYTES)).await??;
    verdict.map(|()| None).map_err(TransferError::Sender)
}

async fn read_piece(stream: &mut Stream) -> io::Result<Option<Bytes>> {
    let length = stream.read_u32_le().await? as usize;
    if length > MAX_PIECE_BYTES {
        return Err(io::Error::other(format!("a piece of {length} bytes exceeds the size limit")));
    }
    let mut piece = vec![0; length];
    stream.read_exact(&mut piece).await?;
    Ok((length > 0).then(|| piece.into()))
}
