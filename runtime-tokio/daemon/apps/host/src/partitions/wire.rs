//! Sends a partition's directory to another node. A thread reads or writes the files at each end.

use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::{Buf, Bytes};
use quorate_core::apps::definition::partition_data::{DirectoryId, Location, Progress};
use quorate_core::apps::values::Name;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::messages::{read_message, write_messages};
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::archive::{self, Digest};
use super::disk::Root;

pub(super) const ROOM: &str = "ring-data";
/// Maximum size of the data in a frame, in bytes.
const CHUNK_BYTES: usize = 128 << 10;
/// Number of frames that are queued at each end.
const QUEUE: usize = 8;
/// Interval between heartbeats, and between reports of progress.
const INTERVAL: Duration = Duration::from_secs(1);
/// A sender that is silent for this long counts as unreachable.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that the receiver's disk may stall.
const WRITE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Serialize, Deserialize)]
enum Frame {
    Size(u64),
    /// A part of the archive. An empty one is a heartbeat.
    Data(Bytes),
    /// The digest of the sender's directory, read again after it was sent.
    End(Digest),
    Missing,
    Failed(String),
}

struct FrameWriter(mpsc::Sender<Frame>);

impl FrameWriter {
    fn send(&self, frame: Frame) -> io::Result<()> {
        self.0.blocking_send(frame).map_err(|_| ErrorKind::BrokenPipe.into())
    }

    /// Sends a directory, and returns the last frame.
    fn send_directory(&mut self, path: &Path) -> io::Result<Frame> {
        if !path.try_exists()? {
            return Ok(Frame::Missing);
        }
        self.send(Frame::Size(archive::size(path)?))?;
        archive::pack(path, BufWriter::with_capacity(CHUNK_BYTES, self))?;
        archive::digest(path).map(Frame::End)
    }
}

impl Write for FrameWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let data = &data[..data.len().min(CHUNK_BYTES)];
        self.send(Frame::Data(Bytes::copy_from_slice(data))).map(|()| data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct FrameReader {
    frames: mpsc::Receiver<Frame>,
    data: Bytes,
    digest: Option<Digest>,
}

impl Read for FrameReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.data.is_empty() && self.digest.is_none() {
            match self.frames.blocking_recv().ok_or(ErrorKind::ConnectionAborted)? {
                Frame::Data(data) => self.data = data,
                Frame::End(digest) => self.digest = Some(digest),
                Frame::Size(_) | Frame::Missing | Frame::Failed(_) => {}
            }
        }
        (&mut self.data).reader().read(out)
    }
}

/// Answers a request with the directory at the path that `locate` returns.
pub(super) async fn send(
    mut stream: Stream,
    locate: impl FnOnce(&Name, DirectoryId) -> io::Result<PathBuf>,
) -> io::Result<()> {
    let (app, directory) = timeout(READ_TIMEOUT, read_message(&mut stream, CHUNK_BYTES)).await??;
    let (path, (sender, mut frames)) = (locate(&app, directory), mpsc::channel(QUEUE));
    spawn_blocking(move || {
        let mut writer = FrameWriter(sender);
        let last = path.and_then(|path| writer.send_directory(&path));
        writer.send(last.unwrap_or_else(|error| Frame::Failed(error.to_string())))
    });
    while let Some(frame) =
        timeout(INTERVAL, frames.recv()).await.unwrap_or(Some(Frame::Data(Bytes::new())))
    {
        timeout(WRITE_TIMEOUT, write_messages(&mut stream, &[frame])).await??;
    }
    stream.shutdown().await
}

/// Requests a directory from the node that has it.
pub(super) async fn request(
    node: &Node,
    streams: &Streams,
    app: &Name,
    from: Location,
) -> Result<Stream, Progress> {
    let request = async {
        let contacts = node.contacts().await.map_err(io::Error::other)?;
        let contact = contacts
            .into_iter()
            .find(|it| it.node == from.node.0)
            .ok_or(ErrorKind::HostUnreachable)?;
        let mut stream = streams.open(&format!("{}/{ROOM}", contact.address), contact.node).await?;
        write_messages(&mut stream, &[(app, from.directory)]).await.map(|()| stream)
    };
    let requested = timeout(READ_TIMEOUT, request).await.unwrap_or_else(|late| Err(late.into()));
    requested.map_err(|error| {
        Progress::Unavailable(format!("cannot reach node {}: {error}", from.node.0.short()))
    })
}

/// Stores the answer to a [`request`] as `directory`.
pub(super) async fn receive(
    mut stream: Stream,
    root: Root,
    directory: DirectoryId,
    report: impl Fn(Progress),
) -> Result<(), Progress> {
    let ((sender, frames), path) = (mpsc::channel(QUEUE), root.0.clone());
    let fill = |draft: &Path| {
        let mut reader = FrameReader { frames, data: Bytes::new(), digest: None };
        let copy = archive::unpack(&mut reader, draft)?;
        match Some(archive::digest(&copy)?) == reader.digest {
            true => Ok(copy),
            false => Err(io::Error::other(
                "the copy differs from the original: is the previous owner still writing?",
            )),
        }
    };
    let stored = spawn_blocking(move || root.store(directory, fill));
    let (mut done, mut total, mut reported_at) = (0, 0, Instant::now());
    loop {
        let frame = timeout(READ_TIMEOUT, read_message(&mut stream, 2 * CHUNK_BYTES)).await;
        let frame = frame.unwrap_or_else(|late| Err(late.into()));
        let frame = frame.map_err(|error| {
            Progress::Unavailable(format!("the transfer was interrupted: {error}"))
        })?;
        match &frame {
            Frame::Missing => {
                return Err(Progress::Unavailable("the previous owner no longer has it".into()));
            }
            Frame::Failed(why) => {
                return Err(Progress::Failed(format!("the previous owner cannot send it: {why}")));
            }
            Frame::Size(size) => total = *size,
            Frame::Data(data) => done += data.len() as u64,
            Frame::End(_) => {}
        }
        let is_last = matches!(frame, Frame::End(_));
        if sender.send(frame).await.is_err() || is_last {
            let stored =
                stored.await.unwrap_or_else(|error| Err(io::Error::other(error.to_string())));
            return stored.map_err(|error| {
                Progress::Failed(format!("cannot store it in {}: {error}", path.display()))
            });
        }
        if reported_at.elapsed() >= INTERVAL {
            reported_at = Instant::now();
            report(Progress::Received(done, total.max(done)));
        }
    }
}
