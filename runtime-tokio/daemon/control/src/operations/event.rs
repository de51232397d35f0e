//! Pub/sub: publishing an event to a subject, and subscribing to subjects.

mod listen;
mod publish;

pub use listen::EventNews;
pub use publish::{Publish, PublishedDoc};

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[publish::DECLARATION, listen::DECLARATION];
