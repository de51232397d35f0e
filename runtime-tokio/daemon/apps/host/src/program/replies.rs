//! Holds a program's replies until its volumes and its `files` are replicated.

use quorate_core::procedures::barrier::{self, FileSystem};
use quorate_replica_host::databases::errors::VolumeError;
use quorate_runtime_tokio::task;
use tokio::sync::{mpsc, oneshot};

use super::Program;
use super::commands::Request;

/// Maximum number of replies that one capture serves. Further ones wait for the next.
const MAX_WAITING: usize = 16_384;

/// Why a reply must not leave.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotReplicated {
    #[error(transparent)]
    Volumes(#[from] VolumeError),
    #[error("the program's last files have not reached the replicas")]
    Files,
}

/// The queue of the replies that wait for a capture of the program's directories.
#[derive(Clone, Debug)]
pub(super) struct Captures(mpsc::Sender<oneshot::Sender<()>>);

impl Captures {
    /// Serves the queue until the watchdog has exited.
    pub(super) fn start(watchdog: mpsc::Sender<Request>) -> Captures {
        let (sender, replies) = mpsc::channel(MAX_WAITING);
        task::spawn(async move { barrier::serve(&mut Directories { replies, watchdog }).await });
        Captures(sender)
    }

    async fn pass(&self) -> Option<()> {
        let (reply, passed) = oneshot::channel();
        self.0.send(reply).await.ok()?;
        passed.await.ok()
    }
}

struct Directories {
    replies: mpsc::Receiver<oneshot::Sender<()>>,
    watchdog: mpsc::Sender<Request>,
}

impl FileSystem for Directories {
    type Error = NotReplicated;
    type Reply = oneshot::Sender<()>;

    /// The watchdog makes the regular captures by itself.
    async fn take_replies(&mut self) -> Vec<Self::Reply> {
        let mut waiting = Vec::new();
        tokio::select! {
            biased;
            () = self.watchdog.closed() => {}
            1.. = self.replies.recv_many(&mut waiting, MAX_WAITING) => {}
        }
        waiting
    }

    async fn sync(&mut self) -> Result<(), NotReplicated> {
        let (reply, captured) = oneshot::channel();
        self.watchdog.send(Request::Capture(reply)).await.map_err(|_| NotReplicated::Files)?;
        captured.await.map_err(|_| NotReplicated::Files)
    }

    fn release(&mut self, reply: Self::Reply) {
        // Its connection may have closed.
        let _ = reply.send(());
    }
}

impl Program {
    /// Completes once the replicas have all that the program had written at the first poll.
    pub(super) async fn replicated(self) -> Result<(), NotReplicated> {
        if let Some(barrier) = &self.barrier {
            barrier.pass().await?;
        }
        let Some(captures) = &self.captures else { return Ok(()) };
        if captures.pass().await.is_some() {
            return Ok(());
        }
        // A program may exit right after its reply, which the last capture then covers.
        self.ended().await;
        let status = self.status.borrow();
        let is_saved = status.ended.is_some() && status.stop.unsaved.is_none();
        is_saved.then_some(()).ok_or(NotReplicated::Files)
    }
}
