//! Requests to other people's servers: the downloads of rollouts, webhooks, and the APIs of DNS providers.

#[doc(hidden)]
pub mod api;
pub(crate) mod http;
pub mod roots;
#[doc(hidden)]
pub mod webhook;
