//! `quorate logs --access`, which combines the logs of every ingress.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use quorate_app_host::instances::Instances;
use quorate_core::apps::record::View;
use quorate_core::apps::values::Name;
use quorate_core::machine::NodeId;
use tokio::time::sleep;

use super::ingresses::{ask_ingresses, milliseconds, served_view};
use super::log::DEFAULT_LINES;
use crate::app::{Apps, node_names, requested};
use crate::client::text::{plain, utc};
use crate::declaration::prelude::*;
use crate::declaration::route::Described;
use crate::protocol::traffic::AccessDoc;

/// Interval between polls for new entries while following a log.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of entries that one poll fetches from one node.
const MAX_FOLLOWED: u64 = 20_000;

pub(super) const DECLARATION: Declaration = declare::<AccessLog>().routes(&[
    get("/v1/apps/{name}/access-log", "accessLog", Permission::Owner)
        .summary("Get an application's last requests through every ingress")
        .lists(|it| from_query(&it, false))
        .query(QUERY),
    get("/v1/apps/{name}/access-log/watch", "followAccessLog", Permission::Owner)
        .summary("Stream an application's requests through every ingress")
        .streams(|it| from_query(&it, true))
        .query(QUERY),
]);

const QUERY: Described = &[
    ("lines", "Number of most recent requests; 200 by default"),
    ("node", "Only the requests through this node's ingress: an id, id prefix or name"),
];

/// Returns the last requests of an application, from the ingress of `node` or else from all.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessLog {
    pub name: Name,
    pub lines: u64,
    pub node: Option<String>,
    /// Whether to send the new ones too, until the client disconnects.
    pub follow: bool,
}

impl Operation for AccessLog {
    const FAMILY: Family = Family::App;
    const NAME: &str = "access_log";
    type Reply = AccessLogReply;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<AccessLogReply>,
    ) -> Result<(), Failure> {
        let AccessLog { name, lines, node, follow } = self;
        let (apps, name) = (&Apps::new(context), &name);
        let requested = requested(context.handles, node).await?;
        let view = served_view(apps, name).await?;
        if view
            .app(name)
            .and_then(|it| it.definition.http.as_ref())
            .is_some_and(|it| !it.access_log)
        {
            let why =
                format!("`{name}` has no access log: remove `access_log = false` from its `http`");
            return Err(Failure::refused(why));
        }

        let mut positions = BTreeMap::new();
        // Even without a line to show, one is needed as the position to follow from.
        let entries =
            poll_logs(apps, &view, name, requested, lines.max(1), &mut positions, replies).await?;
        let surplus = entries.len().saturating_sub(usize::try_from(lines).unwrap_or(usize::MAX));
        send_entries(replies, entries.into_iter().skip(surplus)).await?;
        if !follow {
            return Ok(());
        }

        loop {
            tokio::select! {
                () = replies.closed() => return Ok(()),
                () = sleep(FOLLOW_INTERVAL) => {}
            }
            let current = apps.registry.heard().await;
            let view = current.as_ref().unwrap_or(&view);
            let entries =
                poll_logs(apps, view, name, requested, lines.max(1), &mut positions, replies)
                    .await?;
            send_entries(replies, entries.into_iter()).await?;
        }
    }

    fn output(&self) -> OutputKind {
        match self.follow {
            true => OutputKind::Stream,
            false => OutputKind::Perhaps("there are no requests yet"),
        }
    }
}

/// How far a follower has read one node's log.
#[derive(Clone, Default)]
struct Position {
    /// Whether the node has ever answered.
    has_begun: bool,
    last_entry: Option<String>,
    /// Whether the user has been told that it does not answer.
    is_noted: bool,
}

/// Returns each node's new entries, or its last `first_count` the first time, in the order of time.
async fn poll_logs(
    apps: &Apps<'_>,
    view: &View,
    name: &Name,
    requested: Option<NodeId>,
    first_count: u64,
    positions: &mut BTreeMap<NodeId, Position>,
    replies: &Replies<AccessLogReply>,
) -> Result<Vec<(NodeId, AccessDoc)>, Failure> {
    let read = |instances: Instances, node| {
        let name = name.clone();
        let position = positions.get(&node).cloned().unwrap_or_default();
        let count = if position.has_begun { MAX_FOLLOWED } else { first_count };
        async move { instances.access_log(node, &name, count, position.last_entry).await }
    };
    let answers = ask_ingresses(apps, view, requested, read).await?;
    let mut entries = Vec::new();
    for (node, answer) in answers {
        let position = positions.entry(node).or_default();
        let was_noted = std::mem::replace(&mut position.is_noted, answer.is_err());
        let tail = match answer {
            Ok(tail) => tail,
            Err(_) if was_noted => continue,
            Err(why) => {
                send_gap(apps, replies, node, &why.to_string()).await?;
                continue;
            }
        };
        if position.last_entry.is_some() && !tail.is_continuation {
            send_gap(apps, replies, node, "they came faster than they could be followed").await?;
        }
        // A damaged line is skipped.
        let parsed = tail.lines.iter().filter_map(|it| serde_json::from_str::<AccessDoc>(it).ok());
        entries.extend(parsed.map(|entry| (node, entry)));
        let earlier = position.last_entry.take().filter(|_| tail.is_continuation);
        position.last_entry = tail.lines.last().cloned().or(earlier);
        position.has_begun = true;
    }
    entries.sort_by_key(|(_, entry)| entry.time_ms);
    Ok(entries)
}

async fn send_entries(
    replies: &Replies<AccessLogReply>,
    entries: impl Iterator<Item = (NodeId, AccessDoc)>,
) -> Result<(), Failure> {
    for (node, entry) in entries {
        replies.send(ServedDoc { node: node.to_string(), entry }).await?;
    }
    Ok(())
}

async fn send_gap(
    apps: &Apps<'_>,
    replies: &Replies<AccessLogReply>,
    node: NodeId,
    why: &str,
) -> Result<(), Failure> {
    let name = node_names(apps.handles).await?.node(node);
    let note = format!("requests through {name} are missing: {why}");
    replies.send(AccessGapDoc { node: node.to_string(), note }).await
}

one_of! {
    /// A part of the access log.
    pub enum AccessLogReply {
        Served(ServedDoc),
        Gap(AccessGapDoc),
    }
}

/// A request that the ingress of `node` has served.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ServedRequest")]
pub struct ServedDoc {
    pub node: String,
    #[serde(flatten)]
    pub entry: AccessDoc,
}

impl Document for ServedDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "access");
}

impl Show for ServedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let entry = &self.entry;
        let AccessDoc { client, method, scheme, host, path, status, bytes, .. } = entry;
        let time = utc(entry.time_ms);
        let duration = milliseconds(entry.duration_us);
        let request = format!("{method} {scheme}://{host}{path}");

        let mut parts =
            vec![format!("{time}  {client}  {request}  {status}  {bytes}B  {duration}")];
        parts.extend(entry.grpc_status.map(|it| format!("grpc-status {it}")));
        parts.extend(entry.user_agent.as_ref().map(|it| format!("{it:?}")));
        parts.extend(entry.error.clone());
        writeln!(out, "{}", plain(&parts.join("  ")))
    }
}

/// Some requests that the ingress of `node` has served are not shown.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AccessGap")]
pub struct AccessGapDoc {
    pub node: String,
    pub note: String,
}

impl Document for AccessGapDoc {
    const TAGS: Tags<'static> = Tags::answer("app", "access_gap");
}

impl Show for AccessGapDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        out.print_note(&self.note)
    }
}

#[derive(Deserialize)]
struct LogQuery {
    lines: Option<u64>,
    node: Option<String>,
}

fn from_query(input: &Input, follow: bool) -> Result<Request, Failure> {
    let LogQuery { lines, node } = input.query()?;
    let lines = lines.unwrap_or(DEFAULT_LINES);
    Ok(AccessLog { name: input.segment()?, lines, node, follow }.into())
}
