//! Syncs the mounted file system: for the replies that wait, and regularly for everything else.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::procedures::barrier::{self, FileSystem};
use quorate_volume_host::Live;
use quorate_volume_host::helper::{Synced, Task};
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

/// Waits until the writes to a mounted file system are durable on its replicas.
#[derive(Clone, Debug)]
pub struct Barrier {
    requests: mpsc::Sender<oneshot::Sender<()>>,
    device: Arc<Live>,
}

impl Barrier {
    /// Completes after a `syncfs` that begins after the first poll.
    pub fn pass(&self) -> impl Future<Output = Result<()>> + Send + use<> {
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
    helper: Option<(Child, BufReader<ChildStdout>)>,
    requests: mpsc::Receiver<oneshot::Sender<()>>,
}

impl Syncer {
    pub(super) fn new(binary: PathBuf, task: Task, device: Arc<Live>) -> (Syncer, Barrier) {
        let (sender, requests) = mpsc::channel(MAX_WAITING);
        (Syncer { binary, task, helper: None, requests }, Barrier { requests: sender, device })
    }

    pub(super) async fn sync(&mut self) -> Result<Synced> {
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
                child.stdin.as_mut().expect("its input is a pipe").write_all(&[0]).await?;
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
        barrier::serve(&mut Serving { syncer: self, latest, due: Instant::now() }).await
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
}

impl FileSystem for Serving<'_> {
    type Error = VolumeError;
    type Reply = oneshot::Sender<()>;

    async fn take_replies(&mut self) -> Vec<Self::Reply> {
        let mut waiting = Vec::new();
        // A timeout only means that no caller is waiting.
        let _ =
            timeout_at(self.due, self.syncer.requests.recv_many(&mut waiting, MAX_WAITING)).await;
        waiting
    }

    async fn sync(&mut self) -> Result<()> {
        self.due = Instant::now() + INTERVAL;
        self.latest.send_replace(Some(self.syncer.sync().await?));
        Ok(())
    }

    fn release(&mut self, reply: Self::Reply) {
        // Its connection may have closed.
        let _ = reply.send(());
    }
}
