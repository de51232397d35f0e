//! The scrubber's view of the consensus files, which the cluster verifies and repairs itself.

use std::io;

use quorate_runtime_tokio::disk::damage::{Finding, Repair};
use quorate_runtime_tokio::node::cluster;
use quorate_runtime_tokio::node::data_dir::JOURNAL_DIR;
use quorate_runtime_tokio::scrub::{Cursor, Step};

use crate::backup_state::restore_advice;
use crate::handles::NodeHandles;

const LOST: &str = "it has lost records";
const FETCHED: &str = "they are fetched from the leader";

pub(super) async fn step(handles: &NodeHandles, cursor: &Cursor, budget: u64) -> io::Result<Step> {
    let from = serde_json::from_str(&cursor.item).unwrap_or_default();
    let step = handles.node.cluster().scrub(from, budget).await.map_err(io::Error::other)?;
    let item = step.next.map(|next| serde_json::to_string(&next)).transpose()?;
    let problem = "it is missing, or does not match its checksum";
    let rewritten = step.damaged.iter();
    let rewritten = rewritten
        .map(|file| Finding::new(file, problem, Repair::Pending, "written anew from memory"));
    Ok(Step {
        bytes: step.bytes,
        next: item.map(|item| Cursor { item, offset: 0 }),
        findings: rewritten.collect(),
        ..Step::default()
    })
}

/// Returns the damage that the cluster has found by itself, and has not repaired yet.
pub(super) async fn unrepaired(handles: &NodeHandles) -> Option<Finding> {
    let (cluster, dir) = (handles.node.cluster(), handles.data.join(JOURNAL_DIR));
    if cluster.halted().await.ok()?.is_some_and(|halt| halt.is_damage()) {
        let remedy = format!("no other voter has them: {}", restore_advice(&handles.data));
        return Some(Finding::new(&dir, LOST, Repair::Impossible, &remedy));
    }
    let is_lost = cluster.condition().await.ok()?.repair == Some(cluster::Repair::LostRecords);
    is_lost.then(|| Finding::new(&dir, LOST, Repair::Pending, FETCHED))
}

/// Notices the repairs that begin and end between two looks.
#[derive(Default)]
pub(super) struct Watcher {
    repairs: u64,
    /// Whether the last look has already seen a repair in progress.
    was_repairing: bool,
}

impl Watcher {
    pub(super) async fn look(&mut self, handles: &NodeHandles) -> Option<Finding> {
        let condition = handles.node.cluster().condition().await.ok()?;
        let has_ended = std::mem::replace(&mut self.repairs, condition.repairs) < condition.repairs;
        let was_seen = std::mem::replace(&mut self.was_repairing, condition.repair.is_some());
        let dir = handles.data.join(JOURNAL_DIR);
        let missed =
            (has_ended && !was_seen).then(|| Finding::new(&dir, LOST, Repair::Done, FETCHED));
        unrepaired(handles).await.or(missed)
    }
}
