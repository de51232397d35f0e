//! The flight recorder's state in `quorate status` and `quorate doctor`.

use std::path::PathBuf;

use quorate_runtime_tokio::node::recorder::PANIC_FILE;
use quorate_units::format_size;

use super::handles::NodeHandles;
use super::protocol::CheckDoc;

/// Returns the capsule that the flight recorder saved at a failed assertion, if there is one.
pub fn panic_capsule(handles: &NodeHandles) -> Option<PathBuf> {
    Some(handles.data.join(PANIC_FILE)).filter(|file| file.exists())
}

/// Reports that the recorder is on, and the capsule of an earlier panic.
pub(super) fn examine(handles: &NodeHandles) -> impl Iterator<Item = CheckDoc> {
    let recording = handles.node.recorder_limit().map(|limit| {
        let finding = format!(
            "recording up to {} of recent inputs: `quorate debug capture` saves them",
            format_size(limit)
        );
        CheckDoc::pass("recorder", finding)
    });
    let panic = panic_capsule(handles).map(|file| {
        let finding = format!(
            "this node once stopped at a failed assertion: inspect it with `quorate sim replay {}`, \
             then delete that file",
            file.display()
        );
        CheckDoc::warn("capsule", finding)
    });
    recording.into_iter().chain(panic)
}
