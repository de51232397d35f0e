//! The checks of this node's place in its cluster: its journal, the voters and the quorum.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_app_host::registry::Registry;
use quorate_core::cluster::SuspensionState;
use quorate_core::machine::NodeId;
use quorate_runtime_tokio::node::cluster::MemberRole;
use quorate_runtime_tokio::node::data_dir::has_lost_journal;
use quorate_runtime_tokio::node::status::Status;

use super::{check, unreachable_suffix};
use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;
use crate::report;

/// Time for which the `quorum` check waits for a leader, which covers several elections.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn examine(
    handles: &NodeHandles,
    status: &Status,
    names: &BTreeMap<String, String>,
) -> Vec<CheckDoc> {
    let condition = handles.node.cluster().condition().await;
    let returns = condition.is_ok_and(|condition| condition.returns_unattended);
    let halt = handles.node.cluster().halted().await.ok().flatten();
    let (ok, finding) = match halt.filter(|halt| halt.is_damage()) {
        Some(halt) => (false, halt.to_string()),
        None => journal(handles, status, returns),
    };
    let mut checks = vec![check("journal", ok, finding)];

    if let Some(external) = handles.node.cluster().external() {
        checks.push(crate::cluster::external::check(external));
    } else if status.in_cluster {
        checks.push(check("cluster", status.cut_off.is_empty(), voters(&status.cut_off)));
        if handles.running && status.stands_aside.is_none() {
            checks.push(quorum(handles, status, names).await);
        }
    } else if expects_cluster(handles) && status.stands_aside.is_none() {
        checks.push(outside_cluster(handles));
    }
    checks
}

fn outside_cluster(handles: &NodeHandles) -> CheckDoc {
    let is_etcd_member = handles.joining.as_ref().is_some_and(|joining| joining.is_etcd_member());
    let problem = match is_etcd_member {
        true => {
            "this member is no longer in a cluster, so it serves no clients. Replace it with an \
             empty data directory and `etcdctl member add`"
        }
        false => {
            "this node was started with --bootstrap, but is no longer in a cluster, so it has no \
             registry and runs no applications. Restart it without --bootstrap"
        }
    };
    let id = handles.node.id();
    CheckDoc::fail(
        "cluster",
        format!("{problem}, or run on a member: quorate cluster add {}", id.short()),
    )
}

fn expects_cluster(handles: &NodeHandles) -> bool {
    handles.joining.as_ref().is_some_and(|joining| joining.expects_cluster())
}

/// Checks that the journal is current, so that the node can safely vote. The finding gives the
/// remedy if it is not.
fn journal(handles: &NodeHandles, status: &Status, returns: bool) -> (bool, String) {
    let next = match status.stands_aside {
        None => return (true, "this node's consensus state is intact".into()),
        Some(_) if handles.node.cluster().is_external() => {
            let finding = "may be an old copy: stop this node, and start it with an empty data directory. If no newer \
 data exists, run: quorate doctor --trust-disk";
            return (false, finding.into());
        }
        Some(SuspensionState::Unheard) if has_lost_journal(&handles.data) && !status.in_cluster => {
            let finding = "was lost, so this node does not vote. It fetches the journal again once all \
                 other voters run: start them. If it is in no cluster any more, run: quorate doctor --trust-disk";
            return (false, finding.into());
        }
        Some(SuspensionState::Unheard) if !status.in_cluster && !expects_cluster(handles) => {
            let finding = "may be an old copy, and records no cluster; if this node has since joined one, \
                 have a member remove it and add it again before the cluster relies on it";
            return (true, finding.into());
        }
        Some(SuspensionState::Unheard) => {
            "while it is running and connected to a leader, have a member remove it"
        }
        Some(SuspensionState::Member) => "have a member remove it",
        Some(SuspensionState::Removed) => "it has been removed: have a member add it again",
    };
    let me = handles.node.id();
    let id = me.short();
    let unattended = "that ends once a leader and all other voters have answered. If they do not: ";
    let unattended = if returns { unattended } else { "" };
    let finding = format!(
        "may be an old copy, so this node does not participate in its cluster; {unattended}{next} (on another \
         member: quorate cluster remove {id}, then quorate cluster add {id}). If no newer data \
         exists, run on this node: quorate doctor --trust-disk"
    );
    (false, finding)
}

/// Returns the finding about voters that cannot connect any more but still count towards the
/// quorum size.
fn voters(cut_off: &[NodeId]) -> String {
    let remove = |node: &NodeId| format!("quorate cluster remove {}", node.short());
    let remedies: Vec<String> = cut_off.iter().map(remove).collect();
    match cut_off.len() {
        0 => "every voter belongs to the mesh".into(),
        n => format!(
            "{n} of the voters were removed or have no valid key, but still count as voters, which puts \
             the quorum at risk. Unless you approve a new key: {}",
            remedies.join(", ")
        ),
    }
}

/// Checks the cluster's quorum: fails if no leader answers, or a voter or a server is unreachable, since
/// a failover hides that until the next one is lost. Any other unreachable learner is a warning.
async fn quorum(
    handles: &NodeHandles,
    status: &Status,
    names: &BTreeMap<String, String>,
) -> CheckDoc {
    let has_majority = status.voters.1 > status.voters.0 / 2;
    let has_leader = has_majority && crate::cluster::has_leader(handles, LEADER_TIMEOUT).await;
    let mut away = status.voters_away.clone();
    let mut learners_away = Vec::new();
    // The wait may have shown that more voters are unreachable.
    if let Ok(cluster) = handles.node.cluster().status().await {
        let members = report::cluster_members(handles, cluster).await;
        let silent = members.iter().filter(|it| it.seat != MemberRole::Learner && !it.reachable);
        away.extend(silent.map(|it| it.node).filter(|it| !status.voters_away.contains(it)));
        let silent = members.iter().filter(|it| it.seat == MemberRole::Learner && !it.reachable);
        learners_away.extend(silent.map(|it| it.node));
    }
    let voters = status.voters.0;
    let reached = voters.saturating_sub(away.len());
    let finding =
        format!("{reached} of {voters} voters are reachable{}", unreachable_suffix(&away, names));
    if reached <= voters / 2 {
        CheckDoc::fail("quorum", format!("{finding}; there is no quorum: quorate cluster status"))
    } else if !has_leader {
        let advice = "unless the network has just failed, a voter may be unable to vote: run `quorate doctor` on each. If an fsync or a round trip takes a second, raise `max_election_timeout`. On a slow network, upgrade any voter of version 0.1, whose timeout is fixed";
        CheckDoc::fail("quorum", format!("{finding}, but no leader answers; {advice}"))
    } else if reached < voters {
        let advice = "start each unreachable voter, or replace it (`quorate cluster remove`, `quorate cluster add`)";
        CheckDoc::fail("quorum", format!("{finding}: {advice}"))
    } else if !learners_away.is_empty() {
        let away = unreachable_suffix(&learners_away, names);
        let advice = "start each, or remove it with `quorate cluster remove`";
        let finding = format!("{finding}, but not every learner{away}: {advice}");
        let view = Registry::new(handles.node.cluster()).heard().await.unwrap_or_default();
        match learners_away.iter().any(|node| view.card(*node).is_some()) {
            true => CheckDoc::fail("quorum", finding),
            false => CheckDoc::warn("quorum", finding),
        }
    } else {
        CheckDoc::pass("quorum", finding)
    }
}
