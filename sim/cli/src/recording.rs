//! Recordings of production runs, which `replay` shows like simulated ones. The program supplies
//! their format.

use quorate_sim::Outcome;
use quorate_sim::picture::Caption;
use quorate_sim::trial::{Keep, Walk};

/// A recording, positioned at its start.
pub trait Recording: Walk {
    /// Describes the recording, and names its nodes.
    fn caption(&self) -> Caption;
    /// Returns the outcome of the whole replay.
    fn outcome(&self, keep: Keep) -> Outcome;
    /// Returns how the whole replay compares with the recording, as a word for scripts.
    fn verdict(&self) -> &'static str;
}

/// Opens the contents of a file, or explains why that is impossible.
pub type OpenRecording = fn(Vec<u8>) -> Result<Box<dyn Recording>, String>;

/// A file format of recordings.
#[derive(Clone, Copy, Debug)]
pub struct RecordingFormat {
    /// The bytes with which such a file starts.
    pub magic: &'static [u8],
    /// Opens such a file.
    pub open: OpenRecording,
}
