//! The client side of a store watch: updates with their values, delivered at the consumer's pace.

use quorate_node::{Command, Holds, Shown, WatchUpdate};
use quorate_store::watch::{MAX_WATCHES, Pattern, WINDOW};
use tokio::sync::mpsc;

use super::read::{Item, Value};
use super::{Node, NodeError};
use crate::task;

/// Number of consumed updates that are acknowledged to the state machine in one batch.
const ACK_BATCH: usize = WINDOW / 4;

/// An update from a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// The value that a key had when the watch began.
    Now(Item),
    /// Marks the end of the initial values. All later updates are changes.
    Live,
    /// A key has changed.
    Changed {
        /// The key.
        key: Vec<u8>,
        /// The key's new value, or `None` if it has none.
        item: Option<Item>,
    },
    /// The consumer was too slow and changes were dropped. The watch restarts with the current
    /// values.
    Lagged,
}

/// A watch on a store. Dropping it cancels the watch.
#[derive(Debug)]
pub struct Watcher {
    node: Node,
    watch: u64,
    updates: mpsc::Receiver<WatchUpdate>,
    taken: usize,
}

/// Why a watch has ended.
#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    /// The node's limit on watches is reached.
    #[error("the limit of {MAX_WATCHES} watches is reached: end one first")]
    TooMany,
    /// The node failed.
    #[error(transparent)]
    Node(#[from] NodeError),
}

impl Watcher {
    pub(super) async fn begin(node: Node, pattern: Pattern) -> Result<Watcher, NodeError> {
        node.caught_up().await?;
        let begin =
            node.handle.with_delegate(move |delegate, actions| delegate.watch(pattern, actions));
        let (watch, updates) = begin.await?;
        Ok(Watcher { node, watch, updates, taken: 0 })
    }

    /// Returns the next update. Not cancel safe: dropping the future can lose an update.
    ///
    /// # Errors
    ///
    /// Fails if the watch was refused or the node has stopped.
    pub async fn next(&mut self) -> Result<Update, WatchError> {
        loop {
            match self.next_shown().await {
                // The value has since been replaced and pruned. A later update delivers its
                // replacement.
                Err(WatchError::Node(NodeError::Forgotten)) => {}
                update => return update,
            }
        }
    }

    async fn next_shown(&mut self) -> Result<Update, WatchError> {
        if self.taken >= ACK_BATCH || (self.taken > 0 && self.updates.is_empty()) {
            let (watch, count) = (self.watch, std::mem::take(&mut self.taken));
            self.command(Command::Taken { watch, count }).await?;
        }
        let update = self.updates.recv().await.ok_or(NodeError::Stopped)?;
        self.taken += 1;
        Ok(match update {
            WatchUpdate::Now(view) => match self.item(view).await? {
                (_, Some(item)) => Update::Now(item),
                (key, None) => Update::Changed { key, item: None },
            },
            WatchUpdate::Changed(view) => {
                let (key, item) = self.item(view).await?;
                Update::Changed { key, item }
            }
            WatchUpdate::Live => Update::Live,
            WatchUpdate::Lagged => {
                // The state machine resets its count of unacknowledged updates when the watch
                // restarts.
                self.taken = 0;
                self.command(Command::Resync(self.watch)).await?;
                Update::Lagged
            }
            WatchUpdate::Refused => return Err(WatchError::TooMany),
        })
    }

    async fn item(&self, view: Shown) -> Result<(Vec<u8>, Option<Item>), NodeError> {
        let Shown { key, holds, conflict } = view;
        let value = match holds {
            Holds::Nothing => return Ok((key, None)),
            Holds::Register { position } => self.node.register(&key, position).await?,
            Holds::Counter(value) => Value::Counter(value),
            Holds::Set(members) => Value::Set(members),
        };
        Ok((key.clone(), Some(Item { key, value, conflict })))
    }

    async fn command(&self, command: Command) -> Result<(), NodeError> {
        Ok(self.node.handle.command(command).await?)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let (handle, watch) = (self.node.handle.clone(), self.watch);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            drop(runtime.spawn(task::boxed(async move {
                let end =
                    handle.with_delegate(move |delegate, actions| delegate.unwatch(watch, actions));
                // Ignore the error: a stopped node has no watches.
                let _ = end.await;
            })));
        }
    }
}
