//! Control protocol requests and replies for applications and the nodes that run them.

mod node;
mod reply;
mod request;
mod status;

pub use node::{NodeChange, NodeDoc};
pub use reply::{AppAnswer, OwnerDoc, RestoreDoc, TransferDoc};
pub use request::AppRequest;
pub use status::{
    AppDoc, CopyDoc, DatabaseDoc, InstanceDoc, LossDoc, RingDoc, ShareDoc, StopDoc, StopState,
};
