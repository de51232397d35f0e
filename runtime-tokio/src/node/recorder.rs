//! The settings of a node's flight recorder.

use std::path::{Path, PathBuf};

use quorate_node::Node as Machine;

use crate::host::FlightRecorder;

/// Name of the file in the data directory that holds the capsule of the latest panic.
pub const PANIC_FILE: &str = "panic.capsule";

/// The settings of a node's flight recorder. See
/// [`Node::start_recording`](super::Node::start_recording).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RecorderSettings {
    /// The memory for recorded inputs, in bytes.
    pub limit_bytes: u64,
    /// The file that is replaced with a capsule if the state machine panics.
    pub panic_file: PathBuf,
}

impl RecorderSettings {
    /// Returns the settings for a node with the data directory `data`.
    #[must_use]
    pub fn new(data: &Path, limit_bytes: u64) -> RecorderSettings {
        RecorderSettings { limit_bytes, panic_file: data.join(PANIC_FILE) }
    }

    pub(super) fn start(self) -> FlightRecorder<Machine> {
        let recorder = quorate_capsule::node_recorder(self.limit_bytes);
        FlightRecorder { recorder, panic_file: self.panic_file }
    }
}
