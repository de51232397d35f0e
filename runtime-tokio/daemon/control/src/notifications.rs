//! The cluster's webhooks: their secrets, requests to them, and their state in `status`, `doctor` and the metrics.
//!
//! A webhook's whole setting is its secret. So an encrypted backup restores it, and any other leaves no half of it.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use quorate_core::procedures::notifications::{
    self, Destination, Endpoint, Event, Format, Ledger, Message, POST_TIMEOUT_MS, Payload,
};
use quorate_core::procedures::secrets::{self, Known, WEBHOOKS};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::cluster::{Cluster, ClusterError, Read};
use quorate_runtime_tokio::web::webhook::{Webhook, WebhookError};
use quorate_secrets::Value;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::date::now_ms;
use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;

/// The form of a webhook's requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WebhookFormat {
    Slack,
    Discord,
    Ntfy,
    Json,
    #[value(skip)]
    Heartbeat,
}

impl WebhookFormat {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            WebhookFormat::Slack => "slack",
            WebhookFormat::Discord => "discord",
            WebhookFormat::Ntfy => "ntfy",
            WebhookFormat::Json => "json",
            WebhookFormat::Heartbeat => "heartbeat",
        }
    }
}

/// A URL that is never printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub(crate) struct SecretUrl(pub(crate) String);

impl fmt::Debug for SecretUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[secret]")
    }
}

/// The value of the secret `notify:NAME`, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Setting {
    pub(crate) url: SecretUrl,
    pub(crate) format: WebhookFormat,
    pub(crate) label: Option<String>,
}

impl Setting {
    fn endpoint(&self) -> Endpoint {
        let format = match self.format {
            WebhookFormat::Slack => Format::Slack,
            WebhookFormat::Discord => Format::Discord,
            WebhookFormat::Ntfy => Format::Ntfy,
            WebhookFormat::Json => Format::Json,
            WebhookFormat::Heartbeat => Format::Heartbeat,
        };
        Endpoint { url: self.url.0.clone().into_bytes().into(), format, label: self.label.clone() }
    }

    /// Sends a test message, or one heartbeat.
    pub(crate) async fn test(&self) -> Result<(), WebhookError> {
        let message = Message {
            number: 0,
            at_ms: now_ms(),
            event: Event::Test,
            check: "notify".to_owned(),
            subject: String::new(),
            text: "Quorate reports here when a check begins to fail, and when it ends".to_owned(),
        };
        let endpoint = self.endpoint();
        post(&endpoint.url, message.render(&endpoint)).await
    }
}

pub(crate) async fn post(url: &Value, payload: Payload) -> Result<(), WebhookError> {
    let within = Duration::from_millis(POST_TIMEOUT_MS);
    Webhook::parse(url.expose())?.send(&payload.headers, payload.body, within).await
}

/// One webhook's secret.
#[derive(Debug)]
pub(crate) struct Stored {
    pub(crate) name: String,
    added_ms: u64,
    /// Absent if it is not encrypted for this node, or is from a later version.
    pub(crate) setting: Option<Setting>,
}

impl Stored {
    pub(crate) fn destination(self) -> Destination {
        let endpoint = self.setting.as_ref().map(Setting::endpoint);
        Destination { name: self.name, added_ms: self.added_ms, endpoint }
    }
}

pub(crate) fn secret_name(name: &str) -> String {
    format!("{WEBHOOKS}{name}")
}

/// Reads the webhooks through `cluster`, and decrypts them with the node's key.
pub(crate) async fn load(
    node: &Node,
    cluster: &Cluster,
    read: Read,
) -> Result<Vec<Stored>, ClusterError> {
    let known: Known = secrets::load_webhooks(cluster, read).await?;
    let stored = known.all().map(|(secret, sealed)| {
        let value = sealed.open(secret, &node.identity());
        Stored {
            name: secret.strip_prefix(WEBHOOKS).unwrap_or(secret).to_owned(),
            added_ms: sealed.set_ms,
            setting: value.and_then(|it| serde_json::from_slice(it.expose()).ok()),
        }
    });
    Ok(stored.collect())
}

/// A webhook, without its URL.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct WebhookDoc {
    pub name: String,
    /// Absent if this node cannot read its secret.
    pub format: Option<WebhookFormat>,
    /// What names the cluster in its messages.
    pub label: Option<String>,
    /// The number of messages that it has yet to receive.
    pub waiting: u64,
    /// The number of its messages that were dropped from a full queue.
    pub dropped: u64,
    /// Why it does not receive its messages.
    pub error: Option<String>,
    /// The node that sends to it.
    pub sender: Option<String>,
}

fn describe(Stored { name, added_ms, setting }: Stored, ledger: &Ledger) -> WebhookDoc {
    let delivery = ledger.deliveries.get(&name).filter(|it| it.added_ms == added_ms);
    let unreadable = "no running node has encrypted its URL for this one";
    let unreadable = setting.is_none().then(|| unreadable.to_owned());
    WebhookDoc {
        name,
        format: setting.as_ref().map(|it| it.format),
        label: setting.and_then(|it| it.label),
        waiting: delivery.map_or(0, |it| ledger.waiting(it).count() as u64),
        dropped: delivery.map_or(0, |it| it.dropped),
        error: delivery.and_then(|it| it.error.clone()).or(unreadable),
        sender: delivery.and(ledger.sender).map(|it| it.0.to_string()),
    }
}

pub(crate) async fn list(
    node: &Node,
    cluster: &Cluster,
    read: Read,
) -> Result<Vec<WebhookDoc>, ClusterError> {
    let stored = load(node, cluster, read).await?;
    if stored.is_empty() {
        return Ok(Vec::new());
    }
    let ledger = notifications::load(cluster, read).await?;
    Ok(stored.into_iter().map(|it| describe(it, &ledger)).collect())
}

/// Returns the webhooks as this node's replica of the registry has them, which needs no quorum.
pub async fn status(handles: &NodeHandles) -> Vec<WebhookDoc> {
    let cluster = handles.node.cluster();
    // The check `registry` says why etcd cannot be used, and a read would wait for it.
    let is_usable = |status: quorate_runtime_tokio::node::cluster::Status| {
        status.cluster.is_some() && (status.has_leader() || !cluster.is_external())
    };
    if !handles.running || handles.first.is_some() || !cluster.status().await.is_ok_and(is_usable) {
        return Vec::new();
    }
    list(&handles.node, &cluster, Read::Local).await.unwrap_or_default()
}

/// The check `notify`. A webhook that fails is only a warning, because the cluster works regardless.
pub(crate) async fn examine(handles: &NodeHandles) -> Option<CheckDoc> {
    let all = status(handles).await;
    let problem = |WebhookDoc { name, error, waiting, .. }: &WebhookDoc| {
        Some(format!("{name} is not told, and lacks {waiting} messages: {}", error.as_ref()?))
    };
    let problems: Vec<String> = all.iter().filter_map(problem).collect();
    if !problems.is_empty() {
        let advice = "try `quorate notify test`, or remove it and add it again";
        return Some(CheckDoc::warn("notify", format!("{}; {advice}", problems.join("; "))));
    }

    let names: Vec<&str> = all.iter().map(|it| it.name.as_str()).collect();
    (!all.is_empty()).then(|| CheckDoc::pass("notify", format!("sent to {}", names.join(", "))))
}
