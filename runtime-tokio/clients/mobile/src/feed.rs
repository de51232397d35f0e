//! A watch's updates during one session. A task owns the reader, so that the store's files are
//! released with the session even if the app is not reading the watch.

use std::sync::Arc;

use quorate_core::watch::Pattern;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::reader::{Position, Reader, ReaderUpdate};
use quorate_runtime_tokio::node::watch::Update;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::demand::Mode;
use crate::engine::Engine;
use crate::error::{QuorateError, Result};

/// Number of updates read ahead. With more, a slow app would get values that are already replaced.
const READ_AHEAD: usize = 1;

/// Reads a store without keeping the session running.
#[derive(Debug)]
pub(crate) struct Feed {
    updates: mpsc::Receiver<ReaderUpdate>,
    task: AbortOnDropHandle<Result<FeedEnd>>,
}

#[derive(Debug)]
pub(crate) enum FeedItem {
    Update(ReaderUpdate),
    End(FeedEnd),
}

#[derive(Debug)]
pub(crate) struct FeedEnd {
    pub(crate) session: u64,
    /// A position that also covers the changes to keys that are not watched.
    pub(crate) position: Option<Position>,
    /// Whether the session may have had changes that were not delivered.
    pub(crate) may_have_missed: bool,
}

impl Feed {
    pub(crate) async fn start(
        engine: &Arc<Engine>,
        store: &str,
        pattern: Pattern,
        position: Option<Position>,
    ) -> Result<Feed> {
        let guard = engine.acquire(Mode::Local).await?;
        let node = guard.store(store).await?.node;
        if node.has_stopped() {
            return Err(NodeError::Stopped.into());
        }
        let (engine, session, closing) = (Arc::clone(engine), guard.number, guard.closing.clone());
        let (sender, updates) = mpsc::channel(READ_AHEAD);
        let task = tokio::spawn(async move {
            let (changes_before, mut reader, mut is_live) = (node.moves(), None, false);
            let read = async {
                let reader = reader.insert(node.read_on(pattern, position).await?);
                forward(reader, &sender, &mut is_live).await
            };
            match closing.run_until_cancelled(read).await {
                None | Some(Ok(()) | Err(NodeError::Stopped)) => {}
                Some(Err(error)) => return Err(QuorateError::from(error)),
            }
            // Entries can arrive until the session has stopped.
            if closing.is_cancelled() {
                engine.wait_until(|now| now.running.is_none() || now.sessions > session).await;
            }
            let has_changed = node.moves() != changes_before;
            Ok(FeedEnd {
                session,
                position: reader.as_ref().and_then(Reader::position),
                may_have_missed: has_changed || !is_live || !closing.is_cancelled(),
            })
        });
        Ok(Feed { updates, task: AbortOnDropHandle::new(task) })
    }

    /// Cancel safe. Must not be called again after the end or an error.
    pub(crate) async fn next(&mut self) -> Result<FeedItem> {
        match self.updates.recv().await {
            Some(update) => Ok(FeedItem::Update(update)),
            None => (&mut self.task).await?.map(FeedItem::End),
        }
    }
}

async fn forward(
    reader: &mut Reader,
    sender: &mpsc::Sender<ReaderUpdate>,
    is_live: &mut bool,
) -> Result<(), NodeError> {
    // Reserving first ensures that cancellation cannot drop an update that was read.
    while let Ok(permit) = sender.reserve().await {
        let update = reader.next().await?;
        *is_live |= update.update == Update::Live;
        permit.send(update);
    }
    Ok(())
}
