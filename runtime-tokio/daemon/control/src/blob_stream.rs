//! Uploads blobs over the control socket. A blob is too large for one line, so it follows its
//! request in pieces.

use std::io::{self, Read};

use bytes::Bytes;
use quorate_app_host::secrets::artifacts::{Artifact, Writer};
use quorate_core::entry::Link;
use quorate_core::store::Change;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::blobs::Upload;
use tokio::io::{AsyncBufRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::artifacts::{self, artifact_failure};
use super::failures::node_failure;
use super::handles::NodeHandles;
use super::lines::read_payload;
use super::protocol::{Blob, Failure, WrittenDoc};
use super::token::{is_reserved, reserved};
use super::writing::{change, check_writable};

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
    check_writable(handles)?;
    if let Some(artifact) = Artifact::at(&key.0) {
        let writer = Box::pin(artifacts::upload(handles, artifact)).await?;
        return Ok(Destination::Artifact(Box::new(writer)));
    }

    if is_reserved(&key.0) {
        return Err(reserved(&key.0));
    }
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
            let put = Change::Put { key: key.0.into(), value: reference.text().into() };
            change(handles, vec![put], None).await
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
