//! On a cluster of one node, no write can wait for a second copy. A deploy therefore asks for one copy, and
//! `quorate setup` raises that when it adds servers.

use std::path::Path;

use quorate_control::protocol::cluster::{Answer, Ask};
use quorate_control::protocol::{Failure, Reply, Request};
use quorate_control::session::Session;
use quorate_core::apps::definition::Definition;

const STATUS_TIMEOUT_MS: u64 = 5_000;

/// Returns whether the next version of an application is to have one copy. One whose `earlier` version has
/// more keeps them: its cluster has lost nodes, and only the administrator may give up the second copy.
pub(super) async fn needs_one_copy(
    data: &Path,
    earlier: Option<&Definition>,
) -> Result<bool, Failure> {
    if earlier.is_some_and(has_copies) {
        return Ok(false);
    }
    let request = Request::Cluster { timeout_ms: STATUS_TIMEOUT_MS, ask: Box::new(Ask::Status) };
    let status = Session::open_soon(data, true).await?.last_reply(request).await?;
    Ok(matches!(status, Some(Reply::Cluster(Answer::Standing(it))) if it.members.len() == 1))
}

pub(super) fn has_copies(definition: &Definition) -> bool {
    definition.database.values().any(|it| it.copies > 1)
}

pub(super) fn set_copies(definition: &mut Definition, copies: u32) {
    definition.database.values_mut().for_each(|it| it.copies = copies);
    definition.volume.values_mut().for_each(|it| it.copies = copies);
}
