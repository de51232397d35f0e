//! Blobs: values of any length. A value that is too large for an entry is stored outside the record
//! log and fetched from any node that provides it.
//!
//! The entry contains a [`Reference`] to the blob. The state machine [`quorate_content`]
//! decides which part to request from which peer, and the [blob store](crate::node::content::blob_store)
//! defines the layout on disk. This module provides uploads and downloads, and automatic fetching
//! and garbage collection (`reconciler`).
//!
//! ```no_run
//! # async fn run(node: quorate_runtime_tokio::Node) -> Result<(), Box<dyn std::error::Error>> {
//! let film = tokio::net::TcpStream::connect("camera:9000").await?;
//! node.put_from(b"film", film).await?;
//! let mut end = node.read(b"film", 1_000_000..u64::MAX).await?.unwrap();
//! while let Some(bytes) = end.next().await? {
//!     println!("{} bytes", bytes.len());
//! }
//! # Ok(()) }
//! ```

mod copies;
mod fetching;
pub(crate) mod reconciler;

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_content::layout::{GROUP_BYTES, Part, RUN_GROUPS, Shape};
use quorate_mesh::providers;
use quorate_node::Command;
use quorate_store::entry::{Link, MAX_BODY_BYTES};
use quorate_store::store::Change;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::warn;

use super::read::{Item, Value};
use super::{Node, NodeError};
use crate::node::content::blob_store::{BlobStore, BlobWriter, Pin, StoredBlob};
use crate::node::content::{ContentError, Reference, is_blob_sized};
pub use copies::UncopiedBlobs;
use fetching::BlobFetch;

/// Maximum number of upload chunks queued for the disk.
const UPLOAD_QUEUE: usize = 8;
/// Maximum size of a chunk read from an upload's source, in bytes.
const PIECE_BYTES: usize = 128 << 10;
/// Number of runs of groups in one disk read.
const READ_RUNS: u32 = 2;

/// Runs `work` on a blocking thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ContentError> {
    match spawn_blocking(work).await {
        Ok(done) => Ok(done?),
        Err(_) => Err(ContentError::Stopped),
    }
}

/// A blob upload in progress. Write its bytes, then call [`finish`](Self::finish). Dropping it
/// earlier discards the data.
#[derive(Debug)]
pub struct Upload {
    node: Node,
    pieces: mpsc::Sender<Bytes>,
    writes: JoinHandle<io::Result<BlobWriter>>,
}

impl Upload {
    fn begin(node: Node, blob_store: Arc<BlobStore>, key: Option<[u8; 32]>) -> Upload {
        let (pieces, mut receiver) = mpsc::channel::<Bytes>(UPLOAD_QUEUE);
        let writes = spawn_blocking(move || {
            let mut deposit = BlobWriter::begin(blob_store, key)?;
            while let Some(piece) = tokio::runtime::Handle::current().block_on(receiver.recv()) {
                deposit.write(&piece)?;
            }
            Ok(deposit)
        });
        Upload { node, pieces, writes }
    }

    /// Appends bytes to the blob. Waits if the disk is behind.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, or if the disk is full.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), ContentError> {
        if self.pieces.send(bytes).await.is_ok() {
            return Ok(());
        }
        // The writer thread has exited early, so return its error.
        match (&mut self.writes).await {
            Ok(Err(error)) => Err(error.into()),
            _ => Err(ContentError::Stopped),
        }
    }

    /// Completes the upload. The blob is then durable, and is retained while the pin exists or an
    /// entry refers to it.
    ///
    /// # Errors
    ///
    /// See [`write`](Self::write).
    pub async fn finish(self) -> Result<(Reference, Pin), ContentError> {
        let Upload { node, pieces, writes } = self;
        drop(pieces);
        let deposit = writes.await.map_err(|_| ContentError::Stopped)??;
        let (reference, pin) = blocking(move || deposit.finish()).await?;
        // Start serving the blob now, since peers request it as soon as they receive the entry.
        reconciler::set_served(&node.handle, reference.content, true).await;
        let provide = providers::Command::Provide(reference.content);
        node.handle.command(Command::Providers(provide)).await?;
        Ok((reference, pin))
    }
}

/// A streaming read of a value. Every chunk is verified.
#[derive(Debug)]
pub struct Download {
    node: Node,
    reference: Reference,
    left: Range<u64>,
    source: Source,
}

/// The source from which a value is read.
#[derive(Debug)]
enum Source {
    /// Not determined yet.
    Unknown,
    Here(Arc<StoredBlob>),
    Peers(Box<BlobFetch>),
    /// The value is stored inline in its entry.
    Entry(Bytes),
}

impl Download {
    /// Returns the length of the whole value, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.reference.bytes
    }

    /// Returns whether the value is a blob, stored locally or remotely, rather than inline in its
    /// entry.
    #[must_use]
    pub fn is_long(&self) -> bool {
        !matches!(self.source, Source::Entry(_))
    }

    /// Returns the byte range that remains to be read.
    #[must_use]
    pub fn left(&self) -> Range<u64> {
        self.left.clone()
    }

    /// Returns the next chunk, or `None` after the last one.
    ///
    /// # Errors
    ///
    /// Fails if the blob is neither on this node nor on any reachable one.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ContentError> {
        if self.left.is_empty() {
            return Ok(None);
        }
        let (at, bytes) = loop {
            match &mut self.source {
                Source::Entry(value) => break (self.left.start, value.clone()),
                Source::Unknown => self.source = self.find_source().await?,
                Source::Here(blob) => match read_local(Arc::clone(blob), self.left.start).await {
                    Ok(found) => break found,
                    Err(error) => {
                        self.report_corrupt(&error);
                        self.source = Source::Peers(Box::new(self.fetch().await?));
                    }
                },
                Source::Peers(fetching) => match fetching.next().await? {
                    Some(found) => break found,
                    None => return Ok(None),
                },
            }
        };
        Ok(Some(self.take(at, bytes)))
    }

    /// Returns the requested part of `bytes`, which start at the offset `at`, decrypted if
    /// necessary.
    fn take(&mut self, at: u64, bytes: Bytes) -> Bytes {
        let wanted = self.left.start..self.left.end.min(at + bytes.len() as u64);
        self.left.start = wanted.end;
        let range = (wanted.start - at) as usize..(wanted.end - at) as usize;
        if self.reference.key.is_none() {
            return bytes.slice(range);
        }
        let mut plain = BytesMut::from(&bytes[..]);
        self.reference.cipher(at / GROUP_BYTES, &mut plain);
        plain.freeze().slice(range)
    }

    fn report_corrupt(&self, error: &ContentError) {
        let content = self.reference.content;
        warn!(%content, %error, "the local copy of a blob is corrupt");
        if let Some(blob_store) = self.node.blob_store() {
            blob_store.suspect(content, (self.left.start / GROUP_BYTES) as u32);
        }
    }

    async fn find_source(&self) -> Result<Source, ContentError> {
        let (content, blob_store) = (self.reference.content, self.node.blob_store());
        if let Some(blob_store) = blob_store {
            match blocking(move || blob_store.find(&content)).await {
                Ok(Some(blob)) if blob.shape().bytes() == self.reference.bytes => {
                    return Ok(Source::Here(blob));
                }
                Ok(_) => {}
                Err(error) => self.report_corrupt(&error),
            }
        }
        Ok(Source::Peers(Box::new(self.fetch().await?)))
    }

    async fn fetch(&self) -> Result<BlobFetch, ContentError> {
        let Reference { content, bytes, .. } = self.reference;
        let before = self.node.blob_store().and_then(|blob_store| blob_store.growing(&content));
        let (shape, cache) = (Shape::new(bytes), Some(self.node.blob_cache()));
        let handle = self.node.handle.clone();
        Ok(BlobFetch::begin(handle, (content, shape), self.left.clone(), before, cache)
            .await?
            .wide_search(true))
    }
}

/// Reads a chunk of a local blob that contains the offset `at`. Returns the chunk's offset and
/// bytes.
async fn read_local(blob: Arc<StoredBlob>, at: u64) -> Result<(u64, Bytes), ContentError> {
    blocking(move || {
        let shape = blob.shape();
        let first = (at / GROUP_BYTES) as u32;
        let end = shape.groups().min(first + READ_RUNS * RUN_GROUPS);
        let mut all = BytesMut::new();
        for first in (first..end).step_by(RUN_GROUPS as usize) {
            let count = RUN_GROUPS.min(end - first);
            all.extend_from_slice(&blob.read(Part::Bytes { first, count })?);
        }
        Ok((u64::from(first) * GROUP_BYTES, all.freeze()))
    })
    .await
}

impl Node {
    /// Starts uploading a blob. The value is not visible in the store until its reference is
    /// written to a key with an ordinary put.
    ///
    /// # Errors
    ///
    /// Fails if the node has stopped or has no blob store.
    pub async fn upload(&self) -> Result<Upload, NodeError> {
        let blob_store = self.blob_store().ok_or(ContentError::Nowhere)?;
        let key = self.sealing().await?.map(|_| {
            let mut key = [0; 32];
            getrandom::fill(&mut key)
                .expect("the operating system's random number generator failed");
            key
        });
        Ok(Upload::begin(self.clone(), blob_store, key))
    }

    /// Sets the register at `key` to the entire contents of `source`, which may be of any length.
    ///
    /// # Errors
    ///
    /// See [`put`](Self::put). Also fails if reading `source` fails or the disk is full.
    pub async fn put_from(
        &self,
        key: &[u8],
        mut source: impl AsyncRead + Send + Unpin,
    ) -> Result<Link, NodeError> {
        let mut first = Vec::new();
        let most = MAX_BODY_BYTES as u64 + 1;
        (&mut source).take(most).read_to_end(&mut first).await.map_err(ContentError::Disk)?;
        if (first.len() as u64) < most {
            return self.put(key, &first).await;
        }
        let (mut upload, mut next) = (self.upload().await?, Bytes::from(first));
        while !next.is_empty() {
            upload.write(next).await?;
            let mut piece = BytesMut::with_capacity(PIECE_BYTES);
            source.read_buf(&mut piece).await.map_err(ContentError::Disk)?;
            next = piece.freeze();
        }
        let (reference, _pin) = upload.finish().await?;
        self.put(key, reference.text().as_bytes()).await
    }

    /// Reads a byte range of the register at `key`, which may be of any length. Returns `None` if
    /// there is no such register.
    ///
    /// # Errors
    ///
    /// See [`get`](Self::get).
    pub async fn read(&self, key: &[u8], range: Range<u64>) -> Result<Option<Download>, NodeError> {
        let item = self.get(key).await?;
        Ok(item.and_then(|item| self.download(&item, range)))
    }

    /// Reads a byte range of the value of `item`, which may be of any length. Returns `None` if the
    /// item is not a register.
    #[must_use]
    pub fn download(&self, item: &Item, range: Range<u64>) -> Option<Download> {
        let Value::Register(value) = &item.value else { return None };
        let (reference, source) = match Reference::read(value) {
            Some(reference) => (reference, Source::Unknown),
            None => {
                let (content, bytes) = (quorate_store::hash::Hash::ZERO, value.len() as u64);
                (Reference { content, bytes, key: None }, Source::Entry(value.clone()))
            }
        };
        let end = range.end.min(reference.bytes);
        let left = range.start.min(end)..end;
        Some(Download { node: self.clone(), reference, left, source })
    }

    /// Stores the large values in `changes` as blobs and replaces them with references. The
    /// returned pins protect the blobs from deletion.
    pub(crate) async fn store_as_blobs(
        &self,
        mut changes: Vec<Change>,
    ) -> Result<(Vec<Change>, Vec<Pin>), NodeError> {
        let mut pins = Vec::new();
        for change in changes.iter_mut().filter(|change| is_blob_sized(change)) {
            let Change::Put { value, .. } = change else { continue };
            let mut upload = self.upload().await?;
            upload.write(value.clone()).await?;
            let (reference, pin) = upload.finish().await?;
            *value = reference.text().into();
            pins.push(pin);
        }
        Ok((changes, pins))
    }
}
