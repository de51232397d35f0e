//! The `scrub` check of `quorate doctor`.

use quorate_units::format_size;

use crate::date::utc;
use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;
use crate::protocol::scrub::{DamageDoc, DamageState, ScrubStatusDoc};
use crate::scrub_state::Outcome;

const NAME: &str = "scrub";
/// Maximum number of files that the check names.
const MAX_NAMED: usize = 3;

pub(crate) async fn examine(handles: &NodeHandles, has_accepted_loss: bool) -> Option<CheckDoc> {
    let scrubber = handles.scrubber.as_ref()?;
    if has_accepted_loss {
        scrubber.recheck(Outcome::LossAccepted).await;
    }
    Some(judge(&scrubber.status()))
}

fn judge(status: &ScrubStatusDoc) -> CheckDoc {
    let mut open: Vec<&DamageDoc> = status.unrepaired().collect();
    open.sort_by_key(|damage| damage.state == DamageState::Repairing);
    let mut named: Vec<String> = open.iter().take(MAX_NAMED).map(|it| it.describe()).collect();
    named
        .extend(open.len().checked_sub(MAX_NAMED + 1).map(|more| format!("And {} more", more + 1)));
    match open.first().map(|damage| damage.state) {
        None if status.last.is_some_and(|last| last.skipped > 0) => {
            let finding =
                "the last pass could not read everything: see the log, and run `quorate scrub`";
            CheckDoc::warn(NAME, finding)
        }
        None => CheckDoc::pass(NAME, summary(status)),
        Some(DamageState::Repairing) => {
            CheckDoc::warn(NAME, format!("repairing {}", named.join(". ")))
        }
        Some(_) => CheckDoc::fail(NAME, format!("cannot repair {}", named.join(". "))),
    }
}

/// Describes the scrubber's progress and its repairs in one line.
#[must_use]
pub fn summary(status: &ScrubStatusDoc) -> String {
    let mut parts = Vec::new();
    if let Some((finished_ms, last)) = status.last.and_then(|last| Some((last.finished_ms?, last)))
    {
        parts.push(format!("{} verified by {}", format_size(last.bytes), utc(finished_ms)));
    }
    match (status.current, status.bytes_per_s) {
        (Some(pass), _) => {
            parts.push(format!("a pass is running and has read {}", format_size(pass.bytes)));
        }
        (None, None) => parts.push("background passes are off".into()),
        (None, Some(_)) if parts.is_empty() => parts.push("the first pass has not begun".into()),
        (None, Some(_)) => {}
    }
    if let Some(latest) = status.damage.iter().rfind(|it| it.state == DamageState::Repaired) {
        let (count, when) = (status.repaired, utc(latest.changed_ms));
        parts.push(format!("files repaired: {count}, most recently {} at {when}", latest.file));
    }
    parts.join("; ")
}
