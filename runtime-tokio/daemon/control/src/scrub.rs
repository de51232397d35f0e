//! The scrubber: it reads all of a node's files, so that damage is found while another copy is
//! intact, and follows each repair to its end. [`Pace`](quorate_core::content::scrub::Pace) decides
//! when it reads.

mod health;
mod journal;
mod task;
mod units;

pub(crate) use health::examine;
pub use health::summary;
pub use task::{prepare, serve};

use super::handles::{NodeHandles, Replies, send};
use super::protocol::{Code, Failure, Reply};
pub use super::scrub_state::Scrubber;

/// Runs a pass now, and sends its report.
pub(super) async fn answer(
    handles: &NodeHandles,
    since_ms: Option<u64>,
    replies: &Replies,
) -> Result<(), Failure> {
    let Some(scrubber) = &handles.scrubber else {
        let message = "scrubbing covers the whole node: ask its main store while it is running";
        return Err(Failure::new(Code::Usage, message));
    };
    crate::stores::check_all_disks(handles).await?;
    let stopped =
        || Failure::new(Code::Unreachable, "the node stopped before the pass was complete");
    let report = scrubber.run_pass(since_ms).await.ok_or_else(stopped)?;
    send(replies, Reply::Scrub(Box::new(report))).await
}
