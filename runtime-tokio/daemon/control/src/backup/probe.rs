//! Tests a location from every node that would write to it.
//!
//! Between nodes the request is one line of JSON, and so is the answer.

use std::io;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_backup::{Location, Probe};
use quorate_core::machine::NodeId;
use quorate_core::procedures::backup::duty;
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::node::cluster::MemberRole;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::time::timeout;
use tracing::debug;

use super::setting::{APPS, CLUSTER, KeyText, Setting};
use super::snapshots;
use super::support::{backups, blocking, cluster_failure, failure, refused};
use crate::app::node_names;
use crate::handles::NodeHandles;
use crate::lines;
use crate::protocol::{Code, Failure};

const ROOM: &str = "backup-probe";
/// The time that one node's test may take.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The time that a connection to another node may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
struct Ask {
    /// Without its key.
    setting: Setting,
    /// The asking node's probe, which shows that the location is the same.
    probe: String,
}

/// The names of the nodes that would write to a location.
#[derive(Debug, Default)]
pub(crate) struct Tested {
    pub(crate) passed: Vec<String>,
    /// Those that are down, or run an earlier version.
    pub(crate) silent: Vec<String>,
}

/// Fails if any node that answers cannot write, read or delete at the location.
pub(crate) async fn everywhere(
    handles: &NodeHandles,
    setting: &Setting,
) -> Result<Tested, Failure> {
    let (names, me) = (node_names(handles).await?, handles.node.id());
    let unusable = |node: NodeId, why: &str| {
        Failure::new(Code::Storage, format!("{} cannot use the location: {why}", names.node(node)))
    };
    let (others, down) = other_writers(handles).await?;
    let own = in_time(write(handles, setting)).await.map_err(|why| unusable(me, &why.message))?;

    let without_key = Setting { key: KeyText(String::new()), ..setting.clone() };
    let request = Ask { setting: without_key, probe: own.name().to_owned() };
    let answers = join_all(others.iter().map(|node| ask(handles, *node, &request))).await;
    let deleted = in_time(async { own.delete().await.map_err(failure) }).await;
    deleted.map_err(|why| unusable(me, &why.message))?;

    let mut tested = Tested { passed: vec![names.node(me)], silent: Vec::new() };
    tested.silent.extend(down.into_iter().map(|node| names.node(node)));
    for (node, answer) in others.into_iter().zip(answers) {
        match answer {
            Some(Ok(())) => tested.passed.push(names.node(node)),
            Some(Err(why)) => return Err(unusable(node, &why)),
            None => tested.silent.push(names.node(node)),
        }
    }
    tested.passed.sort();
    Ok(tested)
}

/// Returns the nodes that will get the setting, since only they may see the credentials, and the members
/// that are down.
async fn other_writers(handles: &NodeHandles) -> Result<(Vec<NodeId>, Vec<NodeId>), Failure> {
    let mut view = snapshots::view(handles).await?;
    view.count_idle_nodes_as_up();
    let status = handles.node.cluster().status().await;
    let mut members = status.map_err(|error| cluster_failure(handles, &error))?.members;
    members.retain(|it| {
        let writes = view.is_up(it.node) || !it.reachable || duty::falls_to_all(&view);
        writes && it.seat != MemberRole::Witness && it.node != handles.node.id()
    });
    let nodes =
        |reachable| members.iter().filter(move |it| it.reachable == reachable).map(|it| it.node);
    Ok((nodes(true).collect(), nodes(false).collect()))
}

async fn in_time<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let silent = |_| Failure::new(Code::Storage, "it does not answer");
    timeout(TIMEOUT, work).await.map_err(silent)?
}

async fn write(handles: &NodeHandles, setting: &Setting) -> Result<Probe, Failure> {
    let root = setting.root()?;
    if let Location::Folder(folder) = root.clone() {
        let data = handles.data.clone();
        let prepared = blocking(move || Ok(prepare(&folder, &data))).await;
        prepared.map_err(|error| Failure::failed(error.to_string()))??;
    }
    Probe::write(&root).await.map_err(failure)
}

/// Creates the directories whose absence later shows that the folder's disk is not mounted.
fn prepare(folder: &Path, data: &Path) -> Result<(), Failure> {
    let Some(real) = folder.canonicalize().ok().filter(|it| it.is_dir()) else {
        return Err(refused(format!(
            "{} is no directory there: create or mount it",
            folder.display()
        )));
    };
    if data.canonicalize().is_ok_and(|data| real.starts_with(data)) {
        return Err(refused("it is inside the data directory, and would be lost with that"));
    }
    let created =
        [APPS, CLUSTER].iter().try_for_each(|it| std::fs::create_dir_all(folder.join(it)));
    created.map_err(|error| Failure::storage(format!("{}: {error}", folder.display())))
}

/// Returns `None` if the node does not answer.
async fn ask(handles: &NodeHandles, node: NodeId, request: &Ask) -> Option<Result<(), String>> {
    let contacts = handles.node.contacts().await.ok()?;
    let address = format!("{}/{ROOM}", contacts.iter().find(|it| it.node == node)?.address);
    let opened = timeout(CONNECT_TIMEOUT, backups(handles).ok()?.streams().open(&address, node));
    let mut stream = BufReader::new(opened.await.ok()?.ok()?);

    lines::write(&mut stream, request).await.ok()?;
    stream.flush().await.ok()?;
    timeout(TIMEOUT + CONNECT_TIMEOUT, lines::read(&mut stream)).await.ok()?.ok()?
}

/// Runs the tests that other members of the cluster ask for, one at a time.
pub(super) async fn serve(handles: &NodeHandles) {
    let Ok(backups) = backups(handles) else { return };
    let mut incoming = backups.streams().listen(ROOM);
    while let Some((peer, stream)) = incoming.next().await {
        if let Err(error) = Box::pin(answer(handles, peer, stream)).await {
            debug!(peer = %peer.short(), %error, "cannot test a backup location for another node");
        }
    }
}

async fn answer(handles: &NodeHandles, peer: NodeId, stream: Stream) -> io::Result<()> {
    // A member of the cluster can already run any program on this node.
    let cluster = handles.node.cluster().status().await.map_err(io::Error::other)?;
    if !cluster.members.iter().any(|member| member.node == peer) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut stream = BufReader::new(stream);
    let request: Option<Ask> = timeout(CONNECT_TIMEOUT, lines::read(&mut stream)).await??;
    let request = request.ok_or(io::ErrorKind::UnexpectedEof)?;

    let result = in_time(test(handles, &request)).await.map_err(|why| why.message);
    timeout(CONNECT_TIMEOUT, lines::write(&mut stream, &result)).await??;
    timeout(CONNECT_TIMEOUT, stream.shutdown()).await?
}

async fn test(handles: &NodeHandles, request: &Ask) -> Result<(), Failure> {
    let own = write(handles, &request.setting).await?;
    let is_shared = own.sees(&request.probe).await;
    own.delete().await.map_err(failure)?;
    if is_shared.map_err(failure)? {
        return Ok(());
    }
    Err(refused(
        "it does not see what another node has written: use a bucket, or a folder that all share",
    ))
}
