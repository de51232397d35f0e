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

pub use super::scrub_state::Scrubber;
