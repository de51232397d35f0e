//! The failures that only the affected node can see, such as a full disk, in the other nodes' verdicts.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_runtime_tokio::net::streams::{Stream, Streams};
use quorate_runtime_tokio::node::cluster::{Repair, Stranded};
use quorate_runtime_tokio::node::data_dir::disk;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;
use tracing::debug;

use crate::handles::NodeHandles;
use crate::lines;
use crate::peer_reports::{ROOM, Report, StrandedMembers, ask};
use crate::protocol::CheckDoc;
use crate::protocol::health::ResourcesDoc;
use crate::stores::{Store, Writability};

/// Maximum number of members that are asked, and of requests that are answered at once.
const MAX_NODES: usize = 16;
/// The time after which an answer says that the disk hangs.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_millis(2_500);

/// What the nodes have reported, by their ids.
#[derive(Default)]
pub(crate) struct Resources {
    pub(crate) usage: BTreeMap<String, ResourcesDoc>,
    /// The nodes that are connected but cannot vote, each with the reason.
    pub(crate) cannot_vote: BTreeMap<String, &'static str>,
}

impl Resources {
    fn note(&mut self, stranded: StrandedMembers) {
        let repairing = stranded.into_iter().filter(|(_, why)| why == Stranded::Repairing.as_str());
        self.cannot_vote.extend(repairing.map(|(node, _)| (node, "it has lost records")));
    }
}

/// Returns the stranded members that this node knows of: all if it leads, and otherwise at most itself.
async fn own_stranded(handles: &NodeHandles) -> StrandedMembers {
    let Ok(mut condition) = handles.node.cluster().condition().await else {
        return StrandedMembers::new();
    };
    let abstains = condition.repair == Some(Repair::LostRecords);
    condition.stranded.extend(abstains.then(|| (handles.node.id(), Stranded::Repairing)));
    condition
        .stranded
        .iter()
        .map(|(node, why)| (node.to_string(), why.as_str().to_owned()))
        .collect()
}

fn streams(handles: &NodeHandles) -> Option<&Streams> {
    handles.joining.as_ref().map(|it| it.streams())
}

/// Answers the other members, until it is dropped.
pub async fn serve(handles: NodeHandles) {
    let Some(mut incoming) = streams(&handles).map(|it| it.listen(ROOM)) else { return };
    let requests = futures_util::stream::unfold(&mut incoming, |incoming| async {
        incoming.next().await.map(|request| (request, incoming))
    });
    let handles = &handles;
    let answer = |(peer, stream)| async move {
        if let Ok(Err(error)) = timeout(TIMEOUT, answer(handles, peer, stream)).await {
            debug!(%error, "cannot report this node's health to another");
        }
    };
    requests.for_each_concurrent(MAX_NODES, answer).await;
}

async fn answer(handles: &NodeHandles, peer: NodeId, mut stream: Stream) -> io::Result<()> {
    if timeout(DISK_TIMEOUT, crate::stores::check_all_disks(handles)).await.is_err() {
        // The node cannot look up the peer, so it discloses no more than its silence would.
        lines::write(&mut stream, &[CheckDoc::fail("disk", "it hangs or is overloaded")]).await?;
    } else if handles.node.standing(peer).await.map_err(io::Error::other)? == Some(State::Active) {
        lines::write(&mut stream, &own_failures(handles).await).await?;
        lines::write(&mut stream, &own_resources(handles)).await?;
        lines::write(&mut stream, &own_stranded(handles).await).await?;
    }
    stream.shutdown().await
}

pub(crate) fn own_resources(handles: &NodeHandles) -> ResourcesDoc {
    ResourcesDoc {
        memory_bytes: quorate_platform::limits::resident_bytes(),
        disk_free_bytes: disk(&handles.data).ok().and_then(|disk| disk.free_bytes),
    }
}

async fn own_failures(handles: &NodeHandles) -> Vec<CheckDoc> {
    let mut checks = Vec::new();
    if let Ok(Writability::Refused(_, why)) = Store::addressed(handles).writability().await {
        checks.push(CheckDoc::fail("writes", why));
    }
    checks.extend(crate::scrub::examine(handles, false).await);
    checks.extend(crate::backup::examine(handles).await);
    checks.retain(|check| !check.ok);
    // Only the leader knows which members lag or do not answer.
    if let Ok(condition) = handles.node.cluster().condition().await {
        let names = crate::names::all(&handles.node).await.unwrap_or_default();
        checks.extend(crate::cluster::condition::repairs(&condition, &names));
    }
    checks
}

/// Asks the reachable members of the cluster. One that does not answer is left to the other checks.
pub(super) async fn examine(
    handles: &NodeHandles,
    names: &BTreeMap<String, String>,
    resources: &mut Resources,
) -> Option<CheckDoc> {
    let members = handles.node.cluster().status().await.ok()?.members;
    let mut contacts = handles.node.contacts().await.ok()?;
    contacts.retain(|contact| {
        contact.node != handles.node.id()
            && members.iter().any(|it| it.node == contact.node && it.reachable)
    });
    let asked = contacts
        .iter()
        .take(MAX_NODES)
        .map(|contact| async move { Some((contact.node, ask(handles, contact, TIMEOUT).await?)) });
    let mut findings = Vec::new();
    resources.note(own_stranded(handles).await);
    for (node, report) in join_all(asked).await.into_iter().flatten() {
        let Report { failures, resources: reported, stranded } = report;
        resources.note(stranded);
        if failures.iter().any(|it| it.check == "disk") {
            resources.cannot_vote.insert(node.to_string(), "its disk hangs");
        }
        resources.usage.extend(reported.map(|it| (node.to_string(), it)));
        let name =
            names.get(&node.to_string()).cloned().unwrap_or_else(|| node.short().to_string());
        findings.extend(failures.first().map(|first| {
            format!("{name} reports `{}: {}`", first.check, first.finding.replace('`', ""))
        }));
    }
    let finding = format!("{}; run `quorate doctor` there", super::listed(findings.iter()));
    (!findings.is_empty()).then(|| CheckDoc::warn("other nodes", finding))
}
