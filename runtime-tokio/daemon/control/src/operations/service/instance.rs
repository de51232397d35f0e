//! A service's instance, as searches and watches show it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use quorate_app_host::services::prometheus::host_and_port;
use quorate_core::apps::service::State;
use quorate_core::apps::service::catalog::Found;
use quorate_core::apps::values::{Name, Span};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::client::output::{Output, OutputKind, Show};
use crate::client::text::{column, line};
use crate::declaration::Context;
use crate::protocol::{Blob, Document, Tags};

/// Minimum width of the column of addresses.
const ENDPOINT_COLUMN: usize = 24;

pub(super) const STALE: &str = "  (may be stale: the cluster has no leader)";

/// An instance of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ServiceInstance")]
pub struct InstanceDoc {
    pub service: String,
    pub id: String,
    pub address: String,
    pub port: u16,
    pub tags: BTreeSet<String>,
    pub meta: BTreeMap<String, String>,
    pub state: State,
    /// The node that registered the instance and reports its state.
    pub node: String,
    /// The application that the instance belongs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// The result of the last health check, if it failed.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub why: String,
    /// The interval within which the instance must renew its registration, if it uses a TTL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Span>,
    /// Whether a search found the cluster without a leader, so that the instance may be dead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
}

impl From<Found<'_>> for InstanceDoc {
    fn from(Found { service, id, instance }: Found<'_>) -> InstanceDoc {
        InstanceDoc {
            service: service.to_string(),
            id: id.to_owned(),
            address: instance.address.clone(),
            port: instance.service.port,
            tags: instance.service.tags.clone(),
            meta: instance.service.meta.clone(),
            state: instance.state,
            node: instance.node.to_string(),
            app: instance.app.as_ref().map(Name::to_string),
            why: instance.why.clone(),
            ttl: instance.ttl,
            stale: false,
        }
    }
}

impl Document for InstanceDoc {
    const TAGS: Tags<'static> = Tags::answer("service", "instance");
}

impl Show for InstanceDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let endpoint = host_and_port(&self.address, self.port);
        let cells = [(self.service.as_str(), 20), (" ", 0), (endpoint.as_str(), ENDPOINT_COLUMN)];
        let first = if out.shows() == OutputKind::AllServices { 0 } else { 2 };
        out.row(&cells[first..], &after_endpoint(self))
    }
}

/// Formats an instance: its address, health, node, id, tags and metadata.
pub(super) fn instance_row(instance: &InstanceDoc) -> String {
    let endpoint = host_and_port(&instance.address, instance.port);
    format!("{endpoint:<ENDPOINT_COLUMN$}{}", after_endpoint(instance))
}

fn after_endpoint(instance: &InstanceDoc) -> String {
    let InstanceDoc { id, tags, meta, state, node, app, why, .. } = instance;
    let id = app.as_ref().unwrap_or(id);
    let mut text = format!(" {:<8}  {}  {}", state.as_str(), column(node), plain(id));
    tags.iter().for_each(|tag| text += &format!("  {}", plain(tag)));
    meta.iter()
        .for_each(|(name, value)| text += &format!("  {}", plain(&format!("{name}={value}"))));
    if !why.is_empty() {
        text += &format!("  ({})", plain(why));
    }
    if instance.stale {
        text += STALE;
    }
    text
}

/// Escapes untrusted text so that it is safe to print at a terminal.
pub(super) fn plain(text: &str) -> String {
    line(&Blob::from(text.as_bytes()))
}

/// Without a leader, no instance can be withdrawn from the catalogue.
pub(super) async fn is_stale(context: Context<'_>) -> bool {
    let cluster = context.handles.node.cluster().with_timeout(context.timeout);
    !cluster.status().await.is_ok_and(|status| status.has_leader())
}
