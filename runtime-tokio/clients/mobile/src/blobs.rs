//! Streaming values of any size between a store and memory or a file.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quorate_core::entry::MAX_BODY_BYTES;
use quorate_core::reference::Reference;
use quorate_core::store::Change;
use quorate_runtime_tokio::node::Node;
use quorate_runtime_tokio::node::blobs::Download;
use quorate_runtime_tokio::node::content::ContentError;
use quorate_runtime_tokio::node::content::blob_store::Pin;
use quorate_runtime_tokio::node::read::{Item, Value};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout_at};

use crate::demand::Mode;
use crate::engine::Engine;
use crate::error::{QuorateError, Result};
use crate::sync::{POLL_INTERVAL, is_connected};
use crate::types::text;
use crate::writes;

/// Maximum size of a value that is returned in memory.
const MAX_IN_MEMORY_BYTES: u64 = 64 << 20;
/// Size of the chunks in which a file is read. A file that fills one does not fit into an entry.
const CHUNK_BYTES: usize = MAX_BODY_BYTES;

/// Distinguishes the temporary files of concurrent downloads.
static DOWNLOADS: AtomicU64 = AtomicU64::new(0);

pub(crate) async fn put_file(
    engine: &Arc<Engine>,
    name: &str,
    key: String,
    path: &Path,
) -> Result<()> {
    loop {
        let mut file = File::open(path).await.map_err(|error| QuorateError::file(path, &error))?;
        let first = read_chunk(&mut file, path).await?;
        if first.len() < CHUNK_BYTES {
            let put = Change::Put { key: key.into(), value: first.into() };
            return writes::write(engine, name, vec![put]).await;
        }
        let (session, store) = writes::prepare(engine, name, Mode::Local).await?;
        // Copying a large file must not delay a suspend, so it starts again in the next session.
        let upload = upload(&store.node, first, file, path);
        if let Some(uploaded) = session.closing.run_until_cancelled(upload).await {
            let (reference, _pin) = uploaded?;
            let put = Change::Put { key: key.into(), value: reference.text().into() };
            return writes::commit(engine, &session, &store, vec![put], true).await;
        }
    }
}

async fn upload(
    node: &Node,
    mut chunk: Vec<u8>,
    mut file: File,
    path: &Path,
) -> Result<(Reference, Pin)> {
    let mut upload = node.upload().await?;
    while !chunk.is_empty() {
        upload.write(chunk.into()).await?;
        chunk = read_chunk(&mut file, path).await?;
    }
    Ok(upload.finish().await?)
}

async fn read_chunk(file: &mut File, path: &Path) -> Result<Vec<u8>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    let read = file.take(CHUNK_BYTES as u64).read_to_end(&mut chunk).await;
    read.map_err(|error| QuorateError::file(path, &error))?;
    Ok(chunk)
}

/// A value of one store that is being read.
#[derive(Debug)]
pub(crate) struct Source<'a> {
    engine: &'a Arc<Engine>,
    store: &'a str,
    item: Item,
    blob: Option<Reference>,
    size: u64,
}

impl<'a> Source<'a> {
    pub(crate) fn new(engine: &'a Arc<Engine>, store: &'a str, item: Item) -> Result<Source<'a>> {
        let Value::Register(value) = &item.value else {
            let key = text(&item.key);
            return Err(QuorateError::WrongType(format!(
                "`{key}` holds a counter or a set, not bytes: read it with get()"
            )));
        };
        let blob = Reference::read(value);
        let size = blob.map_or(value.len() as u64, |blob| blob.bytes);
        Ok(Source { engine, store, item, blob, size })
    }

    pub(crate) async fn read(&self, range: Range<u64>) -> Result<Vec<u8>> {
        let range = range.start.min(self.size)..range.end.min(self.size);
        let length = range.end - range.start;
        if length > MAX_IN_MEMORY_BYTES {
            return Err(QuorateError::InvalidArgument(format!(
                "{length} bytes exceed the limit of {MAX_IN_MEMORY_BYTES} for one read: use \
                 getRange() or getFile()"
            )));
        }
        let mut bytes = Vec::new();
        self.copy(range, &mut bytes, Path::new("memory")).await?;
        Ok(bytes)
    }

    /// Replaces the file at `path` with the value, or leaves it unchanged on an error.
    pub(crate) async fn save(&self, path: &Path) -> Result<()> {
        let failed = |error| QuorateError::file(path, &error);
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".partial-{}", DOWNLOADS.fetch_add(1, Ordering::Relaxed)));
        let partial = RemoveOnDrop(name.into());
        let mut file = File::create(&partial.0).await.map_err(failed)?;
        self.copy(0..self.size, &mut file, path).await?;
        file.flush().await.map_err(failed)?;
        file.sync_all().await.map_err(failed)?;
        tokio::fs::rename(&partial.0, path).await.map_err(failed)
    }

    /// Copies `range` to `sink`. Goes online only for a blob that is not on this device, and
    /// continues at the same offset if the session or the connection ends.
    async fn copy(
        &self,
        mut range: Range<u64>,
        sink: &mut (impl AsyncWrite + Unpin),
        sink_name: &Path,
    ) -> Result<()> {
        let patience = self.engine.settings.network_timeout;
        let (mut mode, mut deadline) = (Mode::Local, Instant::now() + patience);
        while !range.is_empty() {
            let session = self.engine.acquire(mode).await?;
            let node = session.store(self.store).await?.node;
            let is_stored =
                |blob: Reference| node.blob_store().is_some_and(|it| it.has(&blob.content));
            let is_remote = !self.blob.is_none_or(is_stored);
            if is_remote && mode == Mode::Local {
                mode = Mode::Online;
                continue;
            }
            let download = node.download(&self.item, range.clone());
            let mut download = download.expect("`new` has checked that the item is a register");
            while !range.is_empty() {
                // A download starts the timer of the blob cache, which would wake an idle process.
                let next = session.scoped(next_chunk(&node, &mut download, is_remote, deadline));
                let Some(chunk) = session.closing.run_until_cancelled(next).await else { break };
                let Some(chunk) = chunk? else { break };
                let written = sink.write_all(&chunk).await;
                written.map_err(|error| QuorateError::file(sink_name, &error))?;
                range.start += chunk.len() as u64;
                deadline = Instant::now() + patience;
            }
        }
        Ok(())
    }
}

/// Returns the next chunk, or `None` if the connection was lost and the download should restart.
async fn next_chunk(
    node: &Node,
    download: &mut Download,
    is_remote: bool,
    deadline: Instant,
) -> Result<Option<Vec<u8>>> {
    let next = async {
        while is_remote && !is_connected(node).await? {
            sleep(POLL_INTERVAL).await;
        }
        match download.next().await {
            Ok(Some(chunk)) => Ok(Some(chunk.into())),
            Ok(None) => Err(QuorateError::Internal("a download ended early".to_owned())),
            Err(ContentError::Nobody(_)) if is_remote && !is_connected(node).await? => Ok(None),
            Err(error) => Err(error.into()),
        }
    };
    timeout_at(deadline, next).await.unwrap_or_else(|_| {
        let message = "the blob is not on this device, and no peer sent it in time: try again when \
                       a node that has it is reachable";
        Err(QuorateError::Unavailable(message.to_owned()))
    })
}

#[derive(Debug)]
struct RemoveOnDrop(PathBuf);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        // After a successful download the file has been renamed.
        let _ = std::fs::remove_file(&self.0);
    }
}
