//! Sends the keys with a prefix, which the registry returns one page at a time.

use quorate_runtime_tokio::node::cluster::{List, Read};

use crate::cluster::{Call, is_shown};
use crate::handles::Replies;
use crate::protocol::cluster::KeyDoc;
use crate::protocol::{Failure, ReplyType};

/// Number of keys requested per page.
const PAGE: u32 = 1_024;

/// Sends at most `left` keys, and returns the revision of the first page.
pub(super) async fn send_keys<R: ReplyType>(
    call: &Call,
    mut list: List,
    mut left: u64,
    read: Read,
    replies: &Replies<R>,
    to_reply: fn(KeyDoc) -> R,
) -> Result<u64, Failure> {
    let mut first = None;
    loop {
        list.limit = u32::try_from(left).unwrap_or(u32::MAX).min(PAGE);
        let page = call.cluster.list(list.clone(), read).await;
        let page = page.map_err(|error| call.failed(&error))?;
        let revision = *first.get_or_insert(page.revision);
        list.after = page.items.last().map(|item| item.key.clone());

        for item in page.items.into_iter().filter(|item| is_shown(&item.key, &list.prefix)) {
            left = left.saturating_sub(1);
            replies.send(to_reply(item.into())).await?;
        }
        if !page.more || left == 0 || list.after.is_none() {
            return Ok(revision);
        }
    }
}
