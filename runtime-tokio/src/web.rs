//! Requests to other people's servers: the downloads of rollouts, and webhooks.

pub(crate) mod http;
pub mod roots;
#[doc(hidden)]
pub mod webhook;
