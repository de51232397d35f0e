//! The record of a mirror's latest backup.

use std::fs;

use crate::date::{now_ms, utc};
use crate::handles::NodeHandles;

/// The time and the folder of the latest backup, as `status` shows them.
const LAST: &str = "reception/last-backup";

/// Describes the latest backup of the stores that this node mirrors. `None` if it is no mirror.
pub(crate) async fn describe_last(handles: &NodeHandles) -> Option<String> {
    let is_mirror = handles.mirror.as_ref()?.look(|it| it.accounting().is_some()).await.ok()?;
    is_mirror.then(|| {
        let last = fs::read_to_string(handles.data.join(LAST)).ok().filter(|it| !it.is_empty());
        last.unwrap_or_else(|| "none is recorded: see `quorate mirror backup`".to_owned())
    })
}

/// Records that a backup has just been made.
pub(crate) fn record_last(handles: &NodeHandles, folder: &str, missing_blobs: u64) {
    let lacks = if missing_blobs > 0 { ", without some blobs" } else { "" };
    let text = format!("{} in {folder}{lacks}", utc(now_ms()));
    if let Err(error) = fs::write(handles.data.join(LAST), text) {
        tracing::warn!(%error, "the backup was made, but `status` will not show it");
    }
}
