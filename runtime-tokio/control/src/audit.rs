//! Who changed what: a line of the log for whatever is asked of this node and changes who belongs, who may do what, who
//! holds a name, what rolls out, or who keeps a store. Of keys only what the bearers of tokens write is among it: each
//! entry names its author, and that is the node.
//!
//! Who asked stands in the span around the request, put there by whoever let the request in.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::info;

use super::protocol::Failure;
use super::protocol::properties::Audit;

/// Programs may take locks and write by the thousand: so many changes of names and keys are told one by one in a second,
/// and of the others how many there were.
const MAX_OFTEN_PER_SECOND: u32 = 20;

/// Notes what a token's bearer has written: the method, and the path that names the key.
pub fn written(method: &str, path: &str) {
    log(Audit { action: "write", subject: format!("{method} {path}"), frequent: true }, None);
}

/// Writes the audit line of a request once its outcome is known.
pub(super) fn log(Audit { action, subject, frequent }: Audit, failure: Option<&Failure>) {
    if frequent && !tells_often() {
        return;
    }
    // Fields are quoted, so that a caller's text cannot forge a line.
    let whom = (!subject.is_empty()).then_some(subject.as_str());
    match failure {
        None => info!(change = action, whom, "audit: done"),
        Some(why) => info!(change = action, whom, why = why.message.as_str(), "audit: not done"),
    }
}

/// When the second began in which changes of names and keys are counted, and how many there were.
static OFTEN: Mutex<Option<(Instant, u32)>> = Mutex::new(None);

/// Whether this change of a name or a key is told by itself.
fn tells_often() -> bool {
    let mut often = OFTEN.lock().unwrap_or_else(PoisonError::into_inner);
    let (began, count) = often.get_or_insert_with(|| (Instant::now(), 0));
    if began.elapsed() >= Duration::from_secs(1) {
        let untold = count.saturating_sub(MAX_OFTEN_PER_SECOND);
        (*began, *count) = (Instant::now(), 0);
        if untold > 0 {
            info!(untold, "audit: so many more changes of names and keys");
        }
    }
    *count += 1;
    *count <= MAX_OFTEN_PER_SECOND
}
