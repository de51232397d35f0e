//! Syncs the mounted file system: for the replies that wait, for writers at the limit, and regularly for everything else.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_core::machine::Time;
use quorate_core::procedures::barrier::{self, FileSystem};
use quorate_platform::clock::boot_ns;
use quorate_volume::throttle::Pace;
use quorate_volume_host::Live;
use quorate_volume_host::helper::{Request, Synced, Task, limit_dirty_pages};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdout};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use super::{Result, VolumeError, helper};

/// Maximum time from the start of one sync to the start of the next, unless that takes longer.
const INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of callers that one sync serves. Further ones wait for the next.
const MAX_WAITING: usize = 16_384;
/// Maximum number of helpers that may be killed in a row before the volumes count as failed.
const MAX_RESTARTS: u32 = 3;

fn now() -> Time {
    Time(boot_ns() / 1_000)
}

/// Waits until the writes to a mounted file system are durable on its replicas.
#[derive(Clone, Debug)]
pub struct Barrier {
    requests: mpsc::Sender<oneshot::Sender<()>>,
    device: Arc<Live>,
    /// Whether a client has waited since the syncer last looked.
    has_replies: Arc<AtomicBool>,
}

impl Barrier {
    /// Completes after a sync that begins after the first poll. Large writes are then slowed for a while, so
    /// that the next client waits little.
    pub fn pass(&self) -> impl Future<Output = Result<()>> + Send + use<> {
        self.has_replies.store(true, Ordering::Relaxed);
        self.sync()
    }

    /// Like [`pass`](Self::pass), for the node's own work, which can wait.
    pub(super) fn sync(&self) -> impl Future<Output = Result<()>> + Send + use<> {
        let requests = self.requests.clone();
        async move {
            let (reply, passed) = oneshot::channel();
            requests.send(reply).await.map_err(|_| VolumeError::Unmounted)?;
            passed.await.map_err(|_| VolumeError::Unmounted)
        }
    }

    /// Returns for how long the device has kept the program waiting since it was mounted.
    pub fn waited(&self) -> Duration {
        self.device.busy_time()
    }
}

/// The other end of a [`Barrier`].
#[derive(Debug)]
pub(super) struct Syncer {
    binary: PathBuf,
    task: Task,
    /// The helper process and its output. Invariant: there is at most one, and it has exited before the next starts.
    helper: Option<(Child, BufReader<ChildStdout>)>,
    requests: mpsc::Receiver<oneshot::Sender<()>>,
    device: Arc<Live>,
    has_replies: Arc<AtomicBool>,
    pace: Pace,
    /// The limit that the kernel has been given.
    limit: Option<u64>,
    /// The file system's used bytes at the last sync.
    used: u64,
}

impl Syncer {
    pub(super) fn new(binary: PathBuf, task: Task, device: Arc<Live>) -> (Syncer, Barrier) {
        let (sender, requests) = mpsc::channel(MAX_WAITING);
        let has_replies = Arc::<AtomicBool>::default();
        let barrier = Barrier {
            requests: sender,
            device: Arc::clone(&device),
            has_replies: Arc::clone(&has_replies),
        };
        let pace = Pace::default();
        (
            Syncer {
                binary,
                task,
                helper: None,
                requests,
                device,
                has_replies,
                pace,
                limit: None,
                used: 0,
            },
            barrier,
        )
    }

    pub(super) async fn sync(&mut self) -> Result<Synced> {
        self.sync_by(Request::Commit).await
    }

    /// Syncs, and adjusts the limit on unflushed data to how long that has taken.
    async fn sync_by(&mut self, request: Request) -> Result<Synced> {
        if self.has_replies.swap(false, Ordering::Relaxed) {
            self.pace.on_reply(now());
        }

        let began = Instant::now();
        let synced = self.ask(request).await?;
        self.pace.on_synced(now(), began.elapsed().as_micros() as u64, self.device.take_sample());
        self.used = synced.usage().used;
        if self.limit.replace(self.pace.limit()) != self.limit {
            limit_dirty_pages(synced.device, self.pace.limit());
        }
        Ok(synced)
    }

    /// Returns whether a writer may be waiting for a sync. The kernel does not report when one reaches the limit.
    async fn has_writer(&mut self) -> Result<bool> {
        if self.pace.is_due(0) {
            return Ok(true);
        }
        let used = self.ask(Request::Examine).await?.usage().used;
        Ok(self.pace.is_due(used.abs_diff(self.used)))
    }

    async fn ask(&mut self, request: Request) -> Result<Synced> {
        for _ in 0..MAX_RESTARTS {
            if self.helper.is_none() {
                let mut child = helper::spawn(&self.binary, &self.task)?;
                let output = BufReader::new(child.stdout.take().expect("its output is a pipe"));
                self.helper = Some((child, output));
            }

            let (child, output) = self.helper.as_mut().expect("it has been started");
            let id = child.id();
            let mut line = String::new();
            let exchange = async {
                child
                    .stdin
                    .as_mut()
                    .expect("its input is a pipe")
                    .write_all(&[request as u8])
                    .await?;
                output.read_line(&mut line).await
            };
            if helper::attend(id, exchange).await.is_ok()
                && let Ok(synced) = serde_json::from_str(&line)
            {
                return Ok(synced);
            }

            self.stop().await?;
        }
        Err(VolumeError::Helper("the volumes' helper process is killed again and again".to_owned()))
    }

    /// Runs until a sync fails. `latest` receives the result of each.
    pub(super) async fn serve(&mut self, latest: &watch::Sender<Option<Synced>>) -> VolumeError {
        let next = Ok(Request::Commit);
        barrier::serve(&mut Serving { syncer: self, latest, due: Instant::now(), next }).await
    }

    /// Waits until the helper has exited, and so no longer uses the mount.
    pub(super) async fn stop(&mut self) -> Result<()> {
        let Some((child, _output)) = self.helper.take() else { return Ok(()) };
        helper::finish(child).await.map(drop)
    }
}

struct Serving<'a> {
    syncer: &'a mut Syncer,
    latest: &'a watch::Sender<Option<Synced>>,
    /// When the next regular sync begins.
    due: Instant,
    /// What the next sync does, unless the file system has failed since the last.
    next: Result<Request>,
}

impl FileSystem for Serving<'_> {
    type Error = VolumeError;
    type Reply = oneshot::Sender<()>;

    async fn take_replies(&mut self) -> Vec<Self::Reply> {
        let mut waiting = Vec::new();
        self.next = loop {
            let pause = Duration::from_micros(self.syncer.pace.pause_us());
            let until = self.due.min(Instant::now() + pause);
            let arrival = self.syncer.requests.recv_many(&mut waiting, MAX_WAITING);
            if timeout_at(until, arrival).await.is_ok() {
                break Ok(Request::Commit);
            }
            match self.syncer.has_writer().await {
                Ok(false) if until < self.due => {}
                // No reply is waiting, so there is time for a full write-back.
                Ok(false) => break Ok(Request::WriteBack),
                found => break found.map(|_| Request::Commit),
            }
        };
        waiting
    }

    async fn sync(&mut self) -> Result<()> {
        let request = std::mem::replace(&mut self.next, Ok(Request::Commit))?;
        self.due = Instant::now() + INTERVAL;
        self.latest.send_replace(Some(self.syncer.sync_by(request).await?));
        Ok(())
    }

    fn release(&mut self, reply: Self::Reply) {
        // Its connection may have closed.
        let _ = reply.send(());
    }
}
