//! The connections between the replicas of a volume. Of two nodes, the one with the lower ID dials.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lz4_flex::block::{compress_into, decompress, get_maximum_output_size, uncompressed_size};
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::task;
use quorate_volume::Message;
use quorate_volume_host::{Failure, Volume};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, split};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::{OpenVolume, lock};

/// Maximum size of a message, in bytes. A change that is sent has at most 4 MiB.
const MAX_MESSAGE_BYTES: usize = 20 << 20;
/// Maximum number of messages that wait for a peer. The protocols limit their size.
const MAX_QUEUED: usize = 8_192;
/// Delay before a peer is dialled again.
const REDIAL: Duration = Duration::from_millis(200);
/// Timeout for a peer to accept a connection.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);

type Handler = fn(&Volume, NodeId, Message) -> Result<(), Failure>;

/// Counts the connections to other zones.
static ZONE_LINKS: AtomicU64 = AtomicU64::new(0);

/// Removes a link when its task ends or is aborted.
struct Registered<'a> {
    volume: &'a OpenVolume,
    peer: NodeId,
    queue: mpsc::Sender<Message>,
}

impl Registered<'_> {
    fn tell(&self, up: bool) {
        let peer = self.peer;
        if let Err(failure) =
            self.volume.volume.submit(move |replica, io| replica.on_link(io, peer, up))
        {
            self.volume.outputs.fail(failure.to_string());
        }
    }
}

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        let mut links = lock(&self.volume.outputs.links);
        // The peer may have connected again.
        if links.get(&self.peer).is_some_and(|current| current.same_channel(&self.queue)) {
            links.remove(&self.peer);
            self.tell(false);
        }
    }
}

impl OpenVolume {
    fn room(&self) -> String {
        format!("volume-{}", &Hash::of(self.spec.app.as_str().as_bytes()).to_string()[..32])
    }

    /// Keeps the replica connected to the others that the supervisor names.
    pub(super) async fn maintain_links(&self) {
        let me = self.node_context.node.id();
        let mut context = self.context.clone();
        let mut incoming = self.node_context.streams().listen(&self.room());
        let mut tasks = BTreeMap::<NodeId, AbortOnDropHandle<()>>::new();

        loop {
            let peers = context.borrow_and_update().others.peers.clone();
            tasks.retain(|peer, _| peers.contains(peer));
            for peer in peers.iter().filter(|peer| me < **peer) {
                let dial = || AbortOnDropHandle::new(task::spawn(self.clone().dial(*peer)));
                tasks.entry(*peer).or_insert_with(dial);
            }

            tokio::select! {
                Some((peer, mut stream)) = incoming.next() => if peer < me && peers.contains(&peer) {
                    let volume = self.clone();
                    let accept = async move {
                        if stream.write_u8(0).await.is_ok() {
                            volume.run_link(peer, stream).await;
                        }
                    };
                    tasks.insert(peer, AbortOnDropHandle::new(task::spawn(accept)));
                },
                Ok(()) = context.changed() => {}
                else => return std::future::pending().await,
            }
        }
    }

    async fn dial(self, peer: NodeId) {
        loop {
            let connect = async {
                let address = self.node_context.address_of(peer, &self.room()).await;
                let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
                let mut stream = self.node_context.streams().open(&address, peer).await?;
                // A node whose replica is closed resets the stream instead.
                stream.read_u8().await.map(|_| stream)
            };
            if let Ok(Ok(stream)) = timeout(ACCEPT_TIMEOUT, connect).await {
                self.run_link(peer, stream).await;
            }
            sleep(REDIAL).await;
        }
    }

    async fn run_link(&self, peer: NodeId, stream: Stream) {
        let (queue, queued) = mpsc::channel(MAX_QUEUED);
        let link = Registered { volume: self, peer, queue: queue.clone() };
        {
            let mut links = lock(&self.outputs.links);
            if links.insert(peer, queue).is_some() {
                link.tell(false);
            }
            link.tell(true);
        }
        let error = self.exchange(peer, stream, queued, Volume::deliver).await;
        debug!(app = %self.spec.app, peer = %peer.short(), %error, "a volume's link has ended");
    }

    /// Connects the replica to one in another zone. Returns the ID that stands for that, and the future
    /// that moves their messages until the connection ends.
    pub(super) fn link_zone(&self, stream: Stream) -> (NodeId, impl Future<Output = io::Error>) {
        // Its node's own ID could be that of a peer, and it may have several connections.
        let mut peer = NodeId([0; 32]);
        peer.0[..8].copy_from_slice(&ZONE_LINKS.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        let (queue, queued) = mpsc::channel(MAX_QUEUED);
        lock(&self.outputs.links).insert(peer, queue.clone());
        let link = Registered { volume: self, peer, queue };
        let run = async move {
            let _link = link;
            let handler: Handler = |volume, from, message| {
                volume.submit(move |replica, io| replica.on_zone_message(io, from, message))
            };
            self.exchange(peer, stream.in_bulk(), queued, handler).await
        };
        (peer, run)
    }

    /// Moves messages in both directions until that fails.
    async fn exchange(
        &self,
        peer: NodeId,
        stream: Stream,
        queued: mpsc::Receiver<Message>,
        handler: Handler,
    ) -> io::Error {
        let (reader, writer) = split(stream);
        let ended = tokio::select! {
            ended = self.receive(peer, reader, handler) => ended,
            ended = send(writer, queued) => ended,
        };
        ended.err().unwrap_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    async fn receive(
        &self,
        peer: NodeId,
        reader: impl AsyncRead + Unpin,
        handler: Handler,
    ) -> io::Result<()> {
        let mut reader = BufReader::with_capacity(64 << 10, reader);
        let mut frame = Vec::new();
        loop {
            let length = reader.read_u32_le().await? as usize;
            if length > MAX_MESSAGE_BYTES {
                return Err(io::ErrorKind::InvalidData.into());
            }

            if frame.len() < length {
                frame = vec![0; length];
            }
            reader.read_exact(&mut frame[..length]).await?;

            let message = decode(&frame[..length])?;
            handler(&self.volume, peer, message).map_err(io::Error::other)?;
        }
    }
}

async fn send(
    mut writer: impl AsyncWrite + Unpin,
    mut queued: mpsc::Receiver<Message>,
) -> io::Result<()> {
    while let Some(first) = queued.recv().await {
        // The buffers last while messages keep coming, so that an idle link has none.
        let mut encoder = Encoder::default();
        let mut next = Some(first);
        while let Some(message) = next {
            writer.write_all(encoder.encode(&message)?).await?;
            next = queued.try_recv().ok();
        }
    }
    Ok(())
}

#[derive(Default)]
struct Encoder {
    plain: Vec<u8>,
    frame: Vec<u8>,
}

impl Encoder {
    /// Returns a message's frame: its length, the length of the message, and the compressed message.
    fn encode(&mut self, message: &Message) -> io::Result<&[u8]> {
        let length = postcard::serialized_size(message).map_err(io::Error::other)?;
        if self.plain.len() < length {
            self.plain = vec![0; length];
            self.frame = vec![0; 8 + get_maximum_output_size(length)];
        }

        let plain = postcard::to_slice(message, &mut self.plain).map_err(io::Error::other)?;
        let packed = compress_into(plain, &mut self.frame[8..]).map_err(io::Error::other)?;
        self.frame[..4].copy_from_slice(&(4 + packed as u32).to_le_bytes());
        self.frame[4..8].copy_from_slice(&(length as u32).to_le_bytes());
        Ok(&self.frame[..8 + packed])
    }
}

/// Decodes a frame without its own length.
fn decode(frame: &[u8]) -> io::Result<Message> {
    let (length, packed) = uncompressed_size(frame).map_err(io::Error::other)?;
    if length > MAX_MESSAGE_BYTES {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let plain = decompress(packed, length).map_err(io::Error::other)?;
    postcard::from_bytes(&plain).map_err(io::Error::other)
}
