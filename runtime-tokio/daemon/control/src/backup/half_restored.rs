//! Marks a store while a restore writes it. The mark is an entry that precedes the restored ones, so
//! every member that has some of them has the mark too, until it has them all.

use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::read::Snapshot;

use crate::failures::{node_failure, write_failure};
use crate::handles::NodeHandles;
use crate::protocol::{CheckDoc, Failure};

/// The mark's key.
pub const KEY: &str = ".quorate/incomplete";

/// What a mark means.
pub const CAUSE: &str = "a restore of this store is unfinished. If it was interrupted, run `quorate \
    backup restore` again, or accept the store as it is with `quorate --store NAME delete .quorate/incomplete`";

pub(super) async fn mark(store: &NodeHandles) -> Result<(), Failure> {
    store.node.put(KEY.as_bytes(), b"").await.map(drop).map_err(|it| write_failure(store, it))
}

pub(super) async fn unmark(store: &NodeHandles) -> Result<(), Failure> {
    if !is_marked(&store.node).await? {
        return Ok(());
    }
    store.node.delete(KEY.as_bytes()).await.map(drop).map_err(|it| write_failure(store, it))
}

pub(super) async fn is_marked(store: &Node) -> Result<bool, Failure> {
    Ok(store.get(KEY.as_bytes()).await.map_err(node_failure)?.is_some())
}

pub(super) async fn is_marked_in(snapshot: &Snapshot) -> Result<bool, Failure> {
    Ok(snapshot.get(KEY.as_bytes()).await.map_err(node_failure)?.is_some())
}

/// The `restore` check of `doctor`.
pub(crate) async fn examine(store: &Node) -> Option<CheckDoc> {
    match is_marked(store).await {
        Ok(is_marked) => is_marked.then(|| CheckDoc::fail("restore", CAUSE)),
        Err(why) => Some(CheckDoc::fail("restore", format!("cannot read `{KEY}`: {why}"))),
    }
}
