//! Zones: clusters at other sites that replicate an application, and take over when its primary site is lost.

mod done;
mod follow;
mod invite;
mod joining;
mod part;
mod print;
mod promote;
mod status;
mod witness;
mod zones;

pub use done::DoneDoc;
pub use promote::{Promote, PromoteDoc, PromoteReply};
pub use status::Status;

use crate::declaration::Declaration;

pub(super) const ALL: &[Declaration] = &[
    invite::DECLARATION,
    follow::DECLARATION,
    witness::DECLARATION,
    part::DECLARATION,
    status::DECLARATION,
    promote::DECLARATION,
];
