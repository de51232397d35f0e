//! `quorate store prune`

use std::io::{self, Write};
use std::time::Duration;

use quorate_core::apps::values::Span;
use quorate_core::machine::NodeId;
use quorate_core::node::{PeerStatus, Proposal};
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::NodeError;

use crate::client::input::parse_millis;
use crate::client::text::short;
use crate::declaration::prelude::*;

/// Maximum time to wait for connected members to confirm a checkpoint. They normally confirm
/// immediately.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Initial wait for confirmations, after which the node checks whether the missing members are
/// connected at all.
const INITIAL_WAIT: Duration = Duration::from_secs(1);

pub(super) const DECLARATION: Declaration = declare::<Prune>()
    .commands(&[sends::<Prune>("store prune", EXAMPLES).store(StoreOption::Selects)])
    .routes(&[post("/v1/stores/main/prune", "pruneStore", Permission::Owner)
        .summary("Delete the history that every member has confirmed")
        .sends(from_body)
        .accepts(of::<PruneBody>)]);

const EXAMPLES: &[&str] =
    &["quorate store prune --dry-run", "quorate store prune --older-than 30d --absent-after 90d"];

/// Delete superseded history once every member has confirmed it; current values are unaffected
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Prune {
    /// Only report what would be pruned and which members would have to confirm
    #[arg(long)]
    dry_run: bool,
    /// Prune only history older than this, such as 30d
    #[arg(long = "older-than", value_name = "TIME", value_parser = parse_millis)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    older_than_ms: Option<u64>,
    /// Do not wait for members that have been offline this long, such as 30d; they catch up
    /// from a snapshot when they return
    #[arg(long = "absent-after", value_name = "TIME", value_parser = parse_millis)]
    absent_after_ms: Option<u64>,
}

impl Operation for Prune {
    const FAMILY: Family = Family::Store;
    const NAME: &str = "prune";
    type Reply = PlanDoc;

    fn properties(&self) -> Properties<'_> {
        if self.dry_run { read() } else { store_write().audited("prune store", "") }
    }

    async fn run(self, context: Context<'_>, replies: &Replies<PlanDoc>) -> Result<(), Failure> {
        let Prune { dry_run, older_than_ms, absent_after_ms } = self;
        let node = &context.handles.node;
        let plan = node.prune_older(older_than_ms, absent_after_ms, !dry_run).await?;

        let (done, missing) = match dry_run {
            true => (false, plan.missing),
            false => match confirmed(node).await? {
                Proposal::Settled => (true, Vec::new()),
                Proposal::Open(missing) => (false, missing),
                Proposal::Dropped => {
                    let message = "another member pruned concurrently, and its checkpoint covers \
                                   less than this one: run the command again";
                    return Err(Failure::failed(message));
                }
            },
        };

        let ids = |nodes: Vec<NodeId>| nodes.iter().map(ToString::to_string).collect();
        let pruned = PlanDoc {
            dry_run,
            done,
            entries_held: plan.entries.1,
            entries_kept: plan.entries.0,
            bytes_kept: plan.bytes,
            absent: ids(plan.absent),
            waits_for: ids(missing),
        };
        replies.send(pruned).await
    }
}

/// Waits for the connected members to confirm the proposed checkpoint, and returns the proposal's
/// state.
async fn confirmed(node: &Node) -> Result<Proposal, NodeError> {
    let soon = node.pruned(INITIAL_WAIT).await?;
    let Proposal::Open(missing) = &soon else { return Ok(soon) };
    let (peers, _) = node.peers().await?;
    let is_there = |peer: &PeerStatus| peer.open && missing.contains(&peer.node);
    // In a large mesh a member may confirm without being directly connected.
    if peers.iter().any(is_there) || node.status().await?.node.large {
        return node.pruned(CONFIRMATION_TIMEOUT).await;
    }
    Ok(soon)
}

/// The effect of a pruning checkpoint, actual or planned.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PrunePlan")]
struct PlanDoc {
    dry_run: bool,
    /// Whether every member has confirmed the checkpoint and the history below it has been pruned.
    done: bool,
    entries_held: u64,
    entries_kept: u64,
    bytes_kept: u64,
    /// The members that are skipped because they are offline.
    absent: Vec<String>,
    /// The members that have not confirmed the checkpoint yet.
    waits_for: Vec<String>,
}

impl Document for PlanDoc {
    const TAGS: Tags<'static> = Tags::answer("store", "pruned");
}

impl Show for PlanDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let PlanDoc { dry_run, done, entries_held, entries_kept, bytes_kept, absent, waits_for } =
            self;
        let prunable = entries_held.saturating_sub(*entries_kept);
        let verb = match (dry_run, done) {
            (true, _) => "would be pruned",
            (false, true) => "were pruned",
            (false, false) => {
                "will be pruned once every member has confirmed (prune again if nodes restart first)"
            }
        };
        if prunable == 0 {
            return writeln!(out, "nothing to prune: all {entries_held} entries are retained");
        }
        writeln!(
            out,
            "{prunable} of {entries_held} entries {verb}; {entries_kept} are retained, {bytes_kept} bytes"
        )?;

        let names = |nodes: &[String]| -> String {
            let names: Vec<String> = nodes.iter().map(|node| short(node).to_owned()).collect();
            names.join(", ")
        };
        if *done {
            writeln!(out, "a running node frees the disk space shortly")?;
        }
        if !absent.is_empty() {
            writeln!(out, "skipped, offline for too long: {}", names(absent))?;
        }
        if !waits_for.is_empty() {
            writeln!(out, "waiting for confirmation from: {}", names(waits_for))?;
        }
        Ok(())
    }
}

/// What to prune.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Prune")]
struct PruneBody {
    #[serde(default)]
    dry_run: bool,
    /// Skip the members that have been offline for this long.
    absent_after: Option<Span>,
    /// Keep newer history.
    older_than: Option<Span>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let PruneBody { dry_run, absent_after, older_than } = input.body()?;
    let (absent_after_ms, older_than_ms) = (absent_after.map(|it| it.0), older_than.map(|it| it.0));
    Ok(Prune { dry_run, older_than_ms, absent_after_ms }.into())
}
