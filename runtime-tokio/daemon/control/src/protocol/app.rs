//! The documents about applications and the nodes that run them.

mod node;
mod reply;
mod states;
mod status;

pub use node::{NodeDoc, Restriction};
pub use reply::{AppUsageDoc, DoneDoc, Outcome, RestoreDoc, SaidDoc};
pub use states::{AppMode, AppState, CopyState, StopState, UpdateState};
pub use status::{AppDoc, CopyDoc, DatabaseDoc, InstanceDoc, LossDoc, RingDoc, ShareDoc, StopDoc};
