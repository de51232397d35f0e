//! Streams blobs over the control socket. A blob is too large for one line, so it follows its
//! request or reply in pieces.

use std::io::{self, Read};

use bytes::Bytes;
use quorate_app_host::secrets::artifacts::{Artifact, Writer};
use quorate_core::entry::Link;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::blobs::Upload;
use quorate_runtime_tokio::node::content::Reference;
use quorate_runtime_tokio::node::read::{Item, Value};
use tokio::io::{AsyncBufRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::artifacts::{self, artifact_failure};
use super::failures::node_failure;
use super::handles::{NodeHandles, Replies, send};
use super::lines::read_payload;
use super::protocol::{Blob, Failure, Reply, Request, WrittenDoc};
use super::writing::{change, is_open, may_write};

/// Maximum size of one piece, in bytes.
const PIECE_BYTES: usize = 128 << 10;

/// A stream of the pieces of a blob.
pub type Pieces = mpsc::Receiver<io::Result<Bytes>>;

/// An upload in progress.
enum Destination {
    Value(Upload),
    Artifact(Box<Writer>),
}

impl Destination {
    async fn write(&mut self, handles: &NodeHandles, piece: Bytes) -> Result<(), Failure> {
        match self {
            Destination::Value(upload) => {
                upload.write(piece).await.map_err(|error| node_failure(error.into()))
            }
            Destination::Artifact(writer) => {
                writer.write(&piece).await.map_err(|error| artifact_failure(handles, error))
            }
        }
    }
}

/// Receives the blob that follows a request and stores it at `key`. Returns an I/O error if the
/// sender disconnects.
pub(super) async fn receive_blob(
    handles: &NodeHandles,
    key: Blob,
    from: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<Result<WrittenDoc, Failure>> {
    let mut upload = match begin(handles, &key).await {
        Ok(upload) => upload,
        Err(failure) => return Ok(Err(failure)),
    };
    loop {
        let bytes = from.read_u32_le().await? as usize;
        if bytes == 0 {
            return Ok(finish(handles, key, upload).await);
        }
        if let Err(failure) = upload.write(handles, read_payload(from, bytes).await?.into()).await {
            return Ok(Err(failure));
        }
    }
}

/// Reads `source` on a blocking thread and returns its pieces. The stream ends with an empty piece
/// or an error.
pub fn pieces_of(mut source: impl Read + Send + 'static) -> Pieces {
    let (sender, receiver) = mpsc::channel(2);
    spawn_blocking(move || {
        loop {
            let mut piece = Vec::with_capacity(PIECE_BYTES);
            let read = (&mut source).take(PIECE_BYTES as u64).read_to_end(&mut piece);
            let is_last = !matches!(read, Ok(1..));
            let sent = Handle::current().block_on(sender.send(read.map(|_| piece.into())));
            if sent.is_err() || is_last {
                return;
            }
        }
    });
    receiver
}

/// Stores the blob from `source` at `key`, on a node that is open in this process.
pub(super) async fn put(
    handles: &NodeHandles,
    key: Blob,
    source: &mut Pieces,
) -> Result<WrittenDoc, Failure> {
    let mut upload = begin(handles, &key).await?;
    while let Some(piece) = next_piece(source).await? {
        upload.write(handles, piece).await?;
    }
    finish(handles, key, upload).await
}

/// Sends a blob after its request. Returns `false` if the node stopped accepting data, in which
/// case its reply gives the reason.
pub(super) async fn send_blob(
    source: &mut Pieces,
    to: &mut (impl AsyncWrite + Unpin),
) -> Result<bool, Failure> {
    loop {
        let piece = next_piece(source).await?.unwrap_or_default();
        let header = (piece.len() as u32).to_le_bytes();
        let sent = async {
            to.write_all(&header).await?;
            to.write_all(&piece).await
        };
        if sent.await.is_err() {
            return Ok(false);
        }
        if piece.is_empty() {
            return Ok(true);
        }
    }
}

async fn next_piece(source: &mut Pieces) -> Result<Option<Bytes>, Failure> {
    let unreadable = |error| Failure::failed(format!("cannot read the value: {error}"));
    let piece = source.recv().await.transpose().map_err(unreadable)?;
    Ok(piece.filter(|piece| !piece.is_empty()))
}

async fn begin(handles: &NodeHandles, key: &Blob) -> Result<Destination, Failure> {
    let request = Request::Put { key: key.clone(), value: Blob::default() };
    if let Some(artifact) = Artifact::at(&key.0) {
        is_open(handles, &request)?;
        let writer = Box::pin(artifacts::upload(handles, artifact)).await?;
        return Ok(Destination::Artifact(Box::new(writer)));
    }
    may_write(handles, &request)?;
    handles.node.upload().await.map(Destination::Value).map_err(node_failure)
}

async fn finish(
    handles: &NodeHandles,
    key: Blob,
    upload: Destination,
) -> Result<WrittenDoc, Failure> {
    match upload {
        Destination::Value(upload) => {
            let (reference, _pin) = upload.finish().await.map_err(NodeError::from)?;
            let value = Blob(reference.text().into_bytes());
            change(handles, Request::Put { key, value }, None).await
        }
        Destination::Artifact(writer) => {
            let written = Box::pin(writer.finish()).await;
            let Link { author, seq, hash } = written.map_err(|it| artifact_failure(handles, it))?;
            Ok(WrittenDoc {
                author: author.to_string(),
                seq,
                hash: hash.to_string(),
                reaches_nobody: false,
            })
        }
    }
}

/// Sends the byte range `from..to` of the blob that `reference` refers to, or the artifact that it names, in pieces.
pub(super) async fn read(
    handles: &NodeHandles,
    reference: Blob,
    (from, to): (u64, Option<u64>),
    replies: &Replies,
) -> Result<(), Failure> {
    if let Some(artifact) = Artifact::at(&reference.0).filter(|_| (from, to) == (0, None)) {
        return Box::pin(artifacts::read(handles, &artifact, replies)).await;
    }
    if Reference::read(&reference.0).is_none() {
        return Err(Failure::usage("this is not a blob reference"));
    }
    let value = Value::Register(reference.0.into());
    let item = Item { key: Vec::new(), value, conflict: false };
    let download = handles.node.download(&item, from..to.unwrap_or(u64::MAX));
    let Some(mut download) = download else { return Ok(()) };
    let failed = |error| node_failure(NodeError::from(error));
    while let Some(piece) = download.next().await.map_err(failed)? {
        send(replies, Reply::piece(piece)).await?;
    }
    Ok(())
}
