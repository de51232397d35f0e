//! Values of any length: what is too long for an entry lies beside the log, and comes from whoever has it.
//!
//! In the entry stands a [`Reference`]. Which part is asked of whom is the machine's to say ([`quorate_core::content`]), and
//! how it lies on the disk is the [shelf](crate::content::shelf)'s; here are the ways in and out, and what a node keeps by
//! itself (`keep`).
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

mod fetching;
pub(super) mod keep;

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate_core::content::shape::{GROUP_BYTES, Part, RUN_GROUPS, Shape};
use quorate_core::entry::{Link, MAX_BODY_BYTES};
use quorate_core::node::Command;
use quorate_core::providers;
use quorate_core::store::Change;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};
use tracing::warn;

use super::read::{Item, Value};
use super::{Node, NodeError};
use crate::content::shelf::{Deposit, Kept, Pin, Shelf};
use crate::content::{ContentError, Reference, is_long};
use fetching::Fetching;

/// Pieces of what is being put that may wait for the disk.
const WAITING: usize = 8;
/// What is put comes in pieces of so many bytes at most.
const PIECE_BYTES: usize = 128 << 10;
/// So many runs of groups are read from the disk at once.
const READ_RUNS: u32 = 2;

/// Has `work` done where it may wait for the disk.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ContentError> {
    match spawn_blocking(work).await {
        Ok(done) => Ok(done?),
        Err(_) => Err(ContentError::Stopped),
    }
}

/// A value on its way in: give it bytes, then [finish](Self::finish). Dropped before, it leaves nothing behind.
#[derive(Debug)]
pub struct Upload {
    node: Node,
    pieces: mpsc::Sender<Bytes>,
    writes: JoinHandle<io::Result<Deposit>>,
}

impl Upload {
    fn begin(node: Node, shelf: Arc<Shelf>, key: Option<[u8; 32]>) -> Upload {
        let (pieces, mut take) = mpsc::channel::<Bytes>(WAITING);
        let writes = spawn_blocking(move || {
            let mut deposit = Deposit::begin(shelf, key)?;
            while let Some(piece) = take.blocking_recv() {
                deposit.write(&piece)?;
            }
            Ok(deposit)
        });
        Upload { node, pieces, writes }
    }

    /// Adds bytes; waits while the disk is behind.
    ///
    /// # Errors
    ///
    /// Where the disk refuses, or has no room.
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), ContentError> {
        if self.pieces.send(bytes).await.is_ok() {
            return Ok(());
        }
        // It has ended by itself, for which there is a reason.
        match (&mut self.writes).await {
            Ok(Err(error)) => Err(error.into()),
            _ => Err(ContentError::Stopped),
        }
    }

    /// That was all. It is durable, and stays as long as the pin does, or something refers to it.
    ///
    /// # Errors
    ///
    /// As [`write`](Self::write).
    pub async fn finish(self) -> Result<(Reference, Pin), ContentError> {
        let Upload { node, pieces, writes } = self;
        drop(pieces);
        let deposit = writes.await.map_err(|_| ContentError::Stopped)??;
        let (reference, pin) = blocking(move || deposit.finish()).await?;
        // Whoever hears of the entry asks at once.
        keep::tell(&node.handle, reference.content, true).await;
        let provide = providers::Command::Provide(reference.content);
        node.handle.command(Command::Providers(provide)).await?;
        Ok((reference, pin))
    }
}

/// A value on its way out, piece by piece; each was checked.
#[derive(Debug)]
pub struct Download {
    node: Node,
    reference: Reference,
    left: Range<u64>,
    source: Source,
}

/// Where a value is read from.
#[derive(Debug)]
enum Source {
    /// That is to be seen.
    Unknown,
    Here(Arc<Kept>),
    Peers(Box<Fetching>),
    /// It was in its entry.
    Entry(Bytes),
}

impl Download {
    /// How many bytes the whole value has.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.reference.bytes
    }

    /// Whether it lies beside the log, here or elsewhere.
    #[must_use]
    pub fn is_long(&self) -> bool {
        !matches!(self.source, Source::Entry(_))
    }

    /// The bytes that are still to come.
    #[must_use]
    pub fn left(&self) -> Range<u64> {
        self.left.clone()
    }

    /// The next piece; `None` after the last.
    ///
    /// # Errors
    ///
    /// Where it is not on this node, and nobody has it who is there.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ContentError> {
        if self.left.is_empty() {
            return Ok(None);
        }
        let (at, bytes) = loop {
            match &mut self.source {
                Source::Entry(value) => break (self.left.start, value.clone()),
                Source::Unknown => self.source = self.look().await?,
                Source::Here(kept) => match read_on(Arc::clone(kept), self.left.start).await {
                    Ok(found) => break found,
                    Err(error) => {
                        warn!(content = %self.reference.content, %error, "a long value is damaged here");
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

    /// Of `bytes`, which begin at `at`, those that are wanted, as they were put.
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

    async fn look(&self) -> Result<Source, ContentError> {
        let (content, shelf) = (self.reference.content, self.node.shelf());
        if let Some(shelf) = shelf {
            match blocking(move || shelf.find(&content)).await {
                Ok(Some(kept)) if kept.shape().bytes() == self.reference.bytes => {
                    return Ok(Source::Here(kept));
                }
                Ok(_) => {}
                Err(error) => warn!(%content, %error, "a long value is damaged here"),
            }
        }
        Ok(Source::Peers(Box::new(self.fetch().await?)))
    }

    async fn fetch(&self) -> Result<Fetching, ContentError> {
        let Reference { content, bytes, .. } = self.reference;
        let before = self.node.shelf().and_then(|shelf| shelf.growing(&content));
        let (shape, cache) = (Shape::new(bytes), Some(self.node.read_lately()));
        let handle = self.node.handle.clone();
        Ok(Fetching::begin(handle, (content, shape), self.left.clone(), before, cache)
            .await?
            .afar(true))
    }
}

/// Some of what is here from `at` on, and where that begins.
async fn read_on(kept: Arc<Kept>, at: u64) -> Result<(u64, Bytes), ContentError> {
    blocking(move || {
        let shape = kept.shape();
        let first = (at / GROUP_BYTES) as u32;
        let end = shape.groups().min(first + READ_RUNS * RUN_GROUPS);
        let mut all = BytesMut::new();
        for first in (first..end).step_by(RUN_GROUPS as usize) {
            let count = RUN_GROUPS.min(end - first);
            all.extend_from_slice(&kept.read(Part::Bytes { first, count })?);
        }
        Ok((u64::from(first) * GROUP_BYTES, all.freeze()))
    })
    .await
}

impl Node {
    /// Begins to take a value that is too long for an entry. It stands nowhere before its reference is put at a key, as any
    /// value is.
    ///
    /// # Errors
    ///
    /// Where the node has stopped, or has no disk.
    pub async fn upload(&self) -> Result<Upload, NodeError> {
        let shelf = self.shelf().ok_or(ContentError::Nowhere)?;
        let key = self.sealing().await?.map(|_| {
            let mut key = [0; 32];
            getrandom::fill(&mut key).expect("the system has randomness");
            key
        });
        Ok(Upload::begin(self.clone(), shelf, key))
    }

    /// Sets the register at `key` to all that `source` has, however much that is.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put); and where `source` fails, or the disk has no room.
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

    /// Reads a part of the register at `key`, or all of it, however long it is; `None` if there is none.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    pub async fn read(&self, key: &[u8], range: Range<u64>) -> Result<Option<Download>, NodeError> {
        let item = self.get(key).await?;
        Ok(item.and_then(|item| self.download(&item, range)))
    }

    /// Reads a part of what stands at a key, however long it is; `None` if that is no register.
    #[must_use]
    pub fn download(&self, item: &Item, range: Range<u64>) -> Option<Download> {
        let Value::Register(value) = &item.value else { return None };
        let (reference, source) = match Reference::read(value) {
            Some(reference) => (reference, Source::Unknown),
            None => {
                let (content, bytes) = (quorate_core::hash::Hash::ZERO, value.len() as u64);
                (Reference { content, bytes, key: None }, Source::Entry(value.clone()))
            }
        };
        let end = range.end.min(reference.bytes);
        let left = range.start.min(end)..end;
        Some(Download { node: self.clone(), reference, left, source })
    }

    /// Has the long values among what is to be written lie beside the log; they stay as long as the pins do.
    pub(crate) async fn lay_beside(
        &self,
        mut changes: Vec<Change>,
    ) -> Result<(Vec<Change>, Vec<Pin>), NodeError> {
        let mut pins = Vec::new();
        for change in changes.iter_mut().filter(|change| is_long(change)) {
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
