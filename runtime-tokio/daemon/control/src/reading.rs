//! What the readers of a store report if its contents may be incomplete.

use quorate_runtime_tokio::Node;

use crate::protocol::{Blob, Failure};

/// Fails while the store's log is missing records, so that a partial listing is not reported as complete.
pub async fn check_complete(node: &Node) -> Result<(), Failure> {
    if node.lacks_records().await? {
        let message = "the result is incomplete: the log is damaged, and is not repaired yet; see `quorate doctor`";
        return Err(Failure::storage(message));
    }
    Ok(())
}

/// Returns the not-found failure for `key`. The message notes if this node cannot decrypt some of
/// the store's entries.
pub async fn nothing_at(node: &Node, key: &Blob) -> Result<Failure, Failure> {
    let mut message = format!("key `{}` not found", String::from_utf8_lossy(&key.0));
    if node.lacks_records().await? {
        message +=
            ", but it may exist: the log is damaged, and is not repaired yet; see `quorate doctor`";
        return Ok(Failure::storage(message));
    }

    let sealing = node.sealing().await?;
    let unread = sealing.map_or(0, |sealing| sealing.sealed + sealing.opening);
    if unread > 0 {
        message += &format!(
            ", but it may exist: this node cannot decrypt {unread} of the store's entries"
        );
    }
    Ok(Failure::not_found(message))
}
