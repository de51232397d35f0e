//! What the steps of all units have in common.

use std::io;

use quorate_store::hash::Hash;
use serde::{Deserialize, Serialize};

use crate::disk::damage::Finding;
use crate::mirror::Mirror;
use crate::node::Node;
use crate::node::stores::Stores;

/// The remedy for a store of which no other node has an open copy.
pub(super) const RESTORE: &str = "no running copy can supply it: copy this store's directory from a node that has it, or restore the store from a backup";

/// A place in a unit. The default is its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// One of the unit's files, if it has several.
    pub item: String,
    /// A place in that file.
    pub offset: u64,
}

/// The result of a step.
#[derive(Debug, Default)]
pub struct Step {
    /// The number of bytes that were read.
    pub bytes: u64,
    /// Where to continue, or `None` at the end of the unit.
    pub next: Option<Cursor>,
    /// The damaged files.
    pub findings: Vec<Finding>,
    /// Whether the unit is still waiting for peers to return what it has lost.
    pub is_recovering: bool,
    /// Whether a repair happens only when the node starts again.
    pub needs_restart: bool,
    /// Whether a part of the unit could not be read.
    pub is_skipped: bool,
}

/// Who uses a directory.
#[derive(Clone, Debug)]
pub(super) enum Owner {
    Main(Node),
    Secondary(Node, Stores),
    /// A mirrored store, which has no node while it is dormant.
    Mirrored {
        mirror: Mirror,
        store: Hash,
        node: Option<Node>,
    },
    Reception(Mirror),
    #[cfg(feature = "rollout")]
    Rollout(crate::rollout::Rollout),
    /// The directory of a store that is archived, or cannot be opened.
    Nobody,
}

impl Owner {
    pub(super) fn node(&self) -> Option<&Node> {
        match self {
            Owner::Main(node) | Owner::Secondary(node, _) => Some(node),
            Owner::Mirrored { node, .. } => node.as_ref(),
            _ => None,
        }
    }

    /// Makes the owner's host look for disk operations to start. Returns whether it is running.
    pub(super) async fn wake(&self) -> bool {
        match (self, self.node()) {
            (_, Some(node)) => node.metrics().await.is_ok(),
            (Owner::Reception(mirror), _) => mirror.look(|_| ()).await.is_ok(),
            #[cfg(feature = "rollout")]
            (Owner::Rollout(rollout), _) => rollout.look(|_| ()).await.is_ok(),
            _ => false,
        }
    }
}

/// Runs file system work off the async threads.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
