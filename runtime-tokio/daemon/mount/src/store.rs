//! Blocking requests to the node. A lost connection is reopened, so a mount outlives its node's
//! restarts.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use fuser::Errno;
use quorate_control::blob_stream::pieces_of;
use quorate_control::declaration::Request;
use quorate_control::operations::keys::{Batch, Get, GetLong, Heads, List};
use quorate_control::operations::node::Ping;
use quorate_control::protocol::{
    BatchChange, Blob, Code, Failure, ItemDoc, Reply, ValueDoc, VersionDoc,
};
use quorate_control::session::Session;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use crate::Result;

/// A request that fails after this long has timed out.
const SLOW: Duration = Duration::from_secs(5);

/// Time within which an unresponsive node must answer a ping. Requests are served one at a time, so
/// each program would otherwise wait for all timeouts before its own.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

/// The new value of each key that one entry changes. `None` deletes the key.
pub(crate) type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A read of a blob in the background.
pub(crate) type Prefetch = AbortOnDropHandle<Option<Vec<u8>>>;

pub(crate) struct Store {
    data: PathBuf,
    runtime: Handle,
    session: Option<Session>,
    /// The last failure that was logged, so that an outage does not flood the log.
    reported: String,
    /// Whether the node has let a request time out, and has not answered since.
    is_unresponsive: bool,
}

impl Store {
    pub(crate) fn new(data: PathBuf, runtime: Handle, session: Session) -> Store {
        Store {
            data,
            runtime,
            session: Some(session),
            reported: String::new(),
            is_unresponsive: false,
        }
    }

    /// Returns the store's directory.
    pub(crate) fn data(&self) -> &Path {
        &self.data
    }

    /// Passes each reply to `receive`. A missing key has none.
    fn exchange(
        &mut self,
        request: Request,
        receive: &mut impl FnMut(Reply),
    ) -> Result<(), Failure> {
        if self.is_unresponsive {
            self.probe()?;
        }
        let (is_read, started_at) = (!request.changes(), Instant::now());
        let result = self.runtime.block_on(async {
            let mut session = match self.session.take() {
                Some(session) => session,
                None => Session::open(&self.data, true).await?,
            };
            session.ask(request).await?;
            loop {
                match session.next().await {
                    Ok(Some(reply)) => receive(reply),
                    Ok(None) => break,
                    Err(failure) if is_read && failure.code == Code::NotFound => break,
                    Err(failure) => return Err(failure),
                }
            }
            self.session = Some(session);
            Ok(())
        });
        self.is_unresponsive = result.is_err() && started_at.elapsed() >= SLOW;
        result
    }

    fn probe(&self) -> Result<(), Failure> {
        let ping = async {
            let mut session = Session::open(&self.data, true).await?;
            session.ask(Ping).await?;
            session.next().await.map(drop)
        };
        let answered =
            self.runtime.block_on(async { tokio::time::timeout(PROBE_TIMEOUT, ping).await });
        answered.unwrap_or_else(|_| {
            Err(Failure::new(Code::Unreachable, "the node still does not answer"))
        })
    }

    /// Logs the reason, which an error number cannot carry.
    fn errno(&mut self, failure: Failure) -> Errno {
        let is_full = failure.detail.contains_key(quorate_control::failures::DISK_FULL);
        if self.reported != failure.message {
            warn!("a file operation has failed: {}", failure.message);
            self.reported = failure.message;
        }
        match failure.code {
            Code::Refused => Errno::EPERM,
            Code::Usage => Errno::EINVAL,
            Code::Storage if is_full => Errno::ENOSPC,
            _ => Errno::EIO,
        }
    }

    fn read<T>(&mut self, request: Request, select: impl Fn(Reply) -> Option<T>) -> Result<Vec<T>> {
        let mut found = Vec::new();
        let mut result = self.exchange(request.clone(), &mut |it| found.extend(select(it)));
        // The connection may be from before a restart of the node.
        if result.as_ref().is_err_and(|failure| failure.unanswered) {
            found.clear();
            result = self.exchange(request, &mut |it| found.extend(select(it)));
        }
        if result.is_ok() {
            self.reported.clear();
        }
        result.map(|()| found).map_err(|failure| self.errno(failure))
    }

    /// Makes sure of the connection before a write, which must not be repeated.
    fn connect(&mut self) -> Result<()> {
        self.read(Ping.into(), |_| None::<()>).map(drop)
    }

    pub(crate) fn get(&mut self, key: &[u8]) -> Result<Option<ItemDoc>> {
        Ok(self.read(Get { key: key.into() }.into(), Reply::take)?.pop())
    }

    /// Returns up to `limit` items that start with `prefix`, from the key `from` on.
    pub(crate) fn list(
        &mut self,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<ItemDoc>> {
        let request = List {
            prefix: prefix.into(),
            from: (from > prefix).then(|| from.into()),
            to: None,
            limit: Some(limit as u64),
            lines: false,
            plain: false,
        };
        self.read(request.into(), Reply::take)
    }

    /// Returns the writes to `key` that no other write has superseded.
    pub(crate) fn heads(&mut self, key: &[u8]) -> Result<Vec<VersionDoc>> {
        self.read(Heads { key: key.into() }.into(), Reply::take)
    }

    /// Returns a range that is within the blob.
    pub(crate) fn read_blob(&mut self, reference: &[u8], range: Range<u64>) -> Result<Vec<u8>> {
        let pieces = self.read(blob_request(reference, &range), |reply| match reply {
            Reply::Piece(piece) => Some(piece),
            _ => None,
        })?;
        whole(pieces.concat(), &range).ok_or(Errno::EIO)
    }

    /// Starts reading a range that is within the blob, over a connection of its own.
    pub(crate) fn prefetch(&self, reference: &[u8], range: Range<u64>) -> Prefetch {
        let (data, request) = (self.data.clone(), blob_request(reference, &range));
        AbortOnDropHandle::new(self.runtime.spawn(async move {
            let mut session = Session::open(&data, true).await.ok()?;
            session.ask(request).await.ok()?;
            let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
            while let Some(Reply::Piece(piece)) = session.next().await.ok()? {
                bytes.extend_from_slice(&piece);
            }
            whole(bytes, &range)
        }))
    }

    /// Waits for a prefetch. After a failure, [`read_blob`](Self::read_blob) reports the reason.
    pub(crate) fn finish(&self, prefetch: Prefetch) -> Option<Vec<u8>> {
        self.runtime.block_on(prefetch).ok()?
    }

    /// Makes all of the changes or none, and returns when they are durable on the node.
    pub(crate) fn write(&mut self, changes: Changes) -> Result<()> {
        let change = |(key, value): (Vec<u8>, Option<Vec<u8>>)| match value {
            Some(value) => BatchChange::Put { key: Blob(key), value: Blob(value) },
            None => BatchChange::Delete { key: Blob(key) },
        };
        self.connect()?;
        let request = Batch { changes: changes.into_iter().map(change).collect() };
        self.exchange(request.into(), &mut drop).map_err(|failure| self.errno(failure))
    }

    /// Stores `source` as a blob at `key`. Returns its reference, unless another write has already
    /// superseded it.
    pub(crate) fn write_blob(
        &mut self,
        key: &[u8],
        source: impl Read + Send + 'static,
    ) -> Result<Option<Vec<u8>>> {
        self.connect()?;
        let mut session = self.session.take().expect("the node has just answered");
        let put = async { session.put_long(key.into(), &mut pieces_of(source)).await };
        let written = self.runtime.block_on(put).map_err(|failure| self.errno(failure))?;
        self.session = Some(session);
        let own = self.heads(key)?.into_iter().find(|head| head.hash == written.hash);
        Ok(own.and_then(|head| register(head.value?)))
    }
}

fn blob_request(reference: &[u8], range: &Range<u64>) -> Request {
    GetLong { reference: reference.into(), from: range.start, to: Some(range.end) }.into()
}

/// Rejects a short read, which would pass for the end of the file.
fn whole(bytes: Vec<u8>, range: &Range<u64>) -> Option<Vec<u8>> {
    (bytes.len() as u64 == range.end - range.start).then_some(bytes)
}

/// Returns the bytes of a value, unless it is a counter or a set.
pub(crate) fn register(value: ValueDoc) -> Option<Vec<u8>> {
    if let ValueDoc::Register(bytes) = value { Some(bytes.0) } else { None }
}
