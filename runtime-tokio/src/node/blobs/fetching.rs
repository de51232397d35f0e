//! Fetches a blob from peers. This is the host's half of a blob reader; the state machine is the
//! other half.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_content::Command as ContentCommand;
use quorate_content::layout::{Part, Shape};
use quorate_content::reading::Reading;
use quorate_node::Command;
use quorate_store::hash::Hash;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::host::handle::Handle;
use crate::node::NodeDelegate;
use crate::node::content::blob_store::PartialBlob;
use crate::node::content::{Cache, ContentError, FetchResponse};

/// Interval between reminders to the state machine to search beyond its neighbours. The machine
/// drops that request with the fetch whenever a reader pauses.
const WIDE_SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// A sequential read of a blob from peers. May be dropped at any time.
#[derive(Debug)]
pub(super) struct BlobFetch {
    handle: Handle<NodeDelegate>,
    reader: u64,
    answers: mpsc::UnboundedReceiver<FetchResponse>,
    content: Hash,
    bytes: u64,
    reading: Reading,
    /// A partial download, whose parts need not be fetched again.
    before: Option<Arc<PartialBlob>>,
    /// The cache of recently read parts, which need not be fetched again either.
    cache: Option<Cache>,
    /// When to next remind the state machine to search beyond its neighbours, or `None` if it
    /// should not.
    wide_search_at: Option<Instant>,
}

impl BlobFetch {
    pub(super) async fn begin(
        handle: Handle<NodeDelegate>,
        (content, shape): (Hash, Shape),
        range: Range<u64>,
        before: Option<Arc<PartialBlob>>,
        cache: Option<Cache>,
    ) -> Result<BlobFetch, ContentError> {
        // The channel can be unbounded: it receives only requested parts, and outstanding requests
        // are limited.
        let (sender, answers) = mpsc::unbounded_channel();
        let reader =
            handle.with_delegate(|delegate, _| delegate.register_blob_reader(sender)).await?;
        let (reading, bytes) = (Reading::new(content, shape, range), shape.bytes());
        Ok(BlobFetch {
            handle,
            reader,
            answers,
            content,
            bytes,
            reading,
            before,
            cache,
            wide_search_at: None,
        })
    }

    /// Sets whether to search for other providers if no neighbour has the blob.
    pub(super) fn wide_search(self, afar: bool) -> BlobFetch {
        BlobFetch { wide_search_at: afar.then(Instant::now), ..self }
    }

    /// Returns the offset and bytes of the next chunk as stored (not decrypted), or `None` after
    /// the last one.
    pub(super) async fn next(&mut self) -> Result<Option<(u64, Bytes)>, ContentError> {
        loop {
            while let Some((part, expected)) = self.reading.ask() {
                if let Some(bytes) = self.recall(part, &expected).await? {
                    self.reading.put(part, bytes);
                    continue;
                }
                let (reader, content, bytes) = (self.reader, self.content, self.bytes);
                let want = ContentCommand::Want { reader, content, bytes, part, expected };
                self.handle.command(Command::Content(want)).await?;
                if self.wide_search_at.is_some_and(|at| at <= Instant::now()) {
                    self.wide_search_at = Some(Instant::now() + WIDE_SEARCH_INTERVAL);
                    self.handle.command(Command::Content(ContentCommand::Afar(content))).await?;
                }
            }
            if let Some(next) = self.reading.take() {
                return Ok(Some(next));
            }
            if self.reading.is_done() {
                return Ok(None);
            }
            match self.answers.recv().await {
                Some(FetchResponse::Part(part, bytes)) => {
                    if let Some(cache) = &self.cache {
                        cache.put((self.content, self.bytes, part), bytes.clone());
                    }
                    self.reading.put(part, bytes);
                }
                Some(FetchResponse::Failed(why)) => return Err(why.into()),
                None => return Err(ContentError::Stopped),
            }
        }
    }

    async fn recall(&self, part: Part, expected: &[Hash]) -> Result<Option<Bytes>, ContentError> {
        let name = (self.content, self.bytes, part);
        if let Some(bytes) = self.cache.as_ref().and_then(|cache| cache.get(&name)) {
            return Ok(Some(bytes));
        }
        let Some(before) = self.before.clone() else { return Ok(None) };
        let expected = expected.to_vec();
        super::blocking(move || Ok(before.recall(part, &expected))).await
    }

    /// Returns the group hashes of the block that contains `at`, the offset of the most recently
    /// returned chunk.
    pub(super) fn groups_at(&self, at: u64) -> &[Hash] {
        self.reading.groups_at(at)
    }
}
