//! Where messages go.

use alloc::string::String;

use quorate_secrets::Value;

/// A webhook of the cluster.
#[derive(Clone, Debug)]
pub struct Destination {
    /// The name by which the operator knows it.
    pub name: String,
    /// When it was added, in milliseconds since the Unix epoch.
    pub added_ms: u64,
    /// The content of its secret, if this node can read that.
    pub endpoint: Option<Endpoint>,
}

/// Where and how messages are sent.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// Whoever knows it can post there.
    pub url: Value,
    /// The form of its requests.
    pub format: Format,
    /// Names the cluster in each message.
    pub label: Option<String>,
}

/// The form of a destination's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A Slack incoming webhook.
    Slack,
    /// A Discord webhook.
    Discord,
    /// A topic of ntfy.
    Ntfy,
    /// The message's fields.
    Json,
    /// No messages, but a regular GET while the cluster has a quorum.
    Heartbeat,
}
