//! `quorate sync`

use std::io::{self, Write};
use std::time::Duration;

use quorate_core::apps::values::Span;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::node::Disconnect;
use quorate_runtime_tokio::Node;
use quorate_units::parse_millis_or_seconds;

use crate::client::text::short;
use crate::declaration::prelude::*;
use crate::nodes::resolve;
use crate::stores;

const DEFAULT_WAIT_MS: u64 = 30_000;

pub(super) const DECLARATION: Declaration = declare::<SyncPeers>()
    .commands(&[sends::<SyncPeers>("sync", &["quorate sync", "quorate sync beta --wait 120"])
        .store(StoreOption::Selects)])
    .routes(&[post("/v1/stores/main/sync", "sync", Permission::Owner)
        .summary("Sync with one or all peers, and wait until done")
        .lists(from_body)
        .accepts(of::<Sync>)]);

/// Sync with one or all peers now, and wait until done
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SyncPeers {
    /// The peer: an id, id prefix or name [default: all peers]
    #[arg(value_name = "NODE-ID")]
    node: Option<String>,
    /// Maximum time to wait
    #[arg(long = "wait", value_name = "TIME", default_value = "30s", value_parser = parse_millis_or_seconds)]
    limit_ms: u64,
}

impl Operation for SyncPeers {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "sync";
    type Reply = SyncedDoc;

    fn properties(&self) -> Properties<'_> {
        read().online().with_ids()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SyncedDoc>) -> Result<(), Failure> {
        let (handles, node, limit_ms) = (context.handles, &context.handles.node, self.limit_ms);
        let peer = match self.node {
            // Node aliases are stored in the main store.
            Some(peer) => Some(resolve(handles.first.as_ref().unwrap_or(node), &peer).await?),
            None => None,
        };

        let limit = Duration::from_millis(limit_ms);
        let mut synced = node.sync(peer, limit).await?;
        stores::sync_secondary(handles, &mut synced, peer, limit).await?;
        if synced.is_empty() {
            return Err(Failure::unreachable(explain_no_connection(node, peer).await?));
        }

        let late = synced.iter().filter(|one| !one.in_sync && !one.full).count();
        let blobs = match synced.iter().any(|one| one.in_sync) {
            true => stores::sync_blobs(handles, peer, limit).await?,
            false => 0,
        };
        let missing_blobs = Some(blobs as u64).filter(|it| *it > 0);
        for one in synced {
            let (node, in_sync, full) = (one.peer.to_string(), one.in_sync, one.full);
            replies.send(SyncedDoc { node, in_sync, full, missing_blobs }).await?;
        }

        if late > 0 {
            let message =
                format!("{late} of the peers did not finish syncing within {limit_ms} ms");
            return Err(Failure::unreachable(message));
        }
        Ok(())
    }
}

/// Returns why there was no peer to sync with.
async fn explain_no_connection(node: &Node, peer: Option<NodeId>) -> Result<String, Failure> {
    let problem = match peer {
        None => "no other node is connected".to_owned(),
        Some(peer) => format!("{} is not connected", peer.short()),
    };

    let status = node.status().await?.node;
    let is_member = match peer.filter(|peer| *peer != node.id()) {
        Some(peer) => node.standing(peer).await? == Some(State::Active),
        None => false,
    };
    let (peers, _) = node.peers().await?;
    if status.large && is_member && peers.iter().any(|peer| peer.open) {
        return Ok(format!(
            "{problem}: in a large mesh each node connects to only a few neighbours. Run \
             `quorate sync` without a node to sync with those"
        ));
    }

    let refused = status.disconnected.into_keys().filter_map(|why| match why {
        Disconnect::RefusedBy(reason) => Some(format!("; a peer refused this node: {reason}")),
        _ => None,
    });
    let refused: String = refused.collect();
    Ok(format!("{problem}{refused}; see `quorate peers` for details"))
}

/// The result of a sync with one peer.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SyncedPeer")]
struct SyncedDoc {
    node: String,
    in_sync: bool,
    full: bool,
    /// The number of this node's blobs that none of the synced peers fetches, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missing_blobs: Option<u64>,
}

impl Document for SyncedDoc {
    const TAGS: Tags<'static> = Tags::reply("synced");
}

impl Show for SyncedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let state = match (self.in_sync, self.full) {
            (true, _) => "in sync",
            (false, true) => "full: it has no space for new entries",
            (false, false) => "not yet in sync",
        };
        let blobs = self
            .missing_blobs
            .map(|count| format!("; warning: it does not fetch {count} of this node's blobs"));
        writeln!(out, "{}  {state}{}", short(&self.node), blobs.unwrap_or_default())
    }
}

/// The peers to sync with.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Sync {
    /// One peer; all by default.
    node: Option<String>,
    /// The timeout; 30 s by default.
    wait: Option<Span>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let Sync { node, wait } = input.body()?;
    Ok(SyncPeers { node, limit_ms: wait.map_or(DEFAULT_WAIT_MS, |wait| wait.0) }.into())
}
