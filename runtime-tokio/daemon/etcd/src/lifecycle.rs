//! When a member opens its listeners to clients, and when it has to stop.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_control::protocol::{Failure, Membership};
use quorate_control::report;
use quorate_etcd_admin::condition::{Expected, Start};
use quorate_runtime_tokio::node::cluster::{MemberRole, Read, Role};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::{info, warn};

use crate::backend::Backend;
use crate::errors::{self, failure};
use crate::snapshot::read::{SnapshotFile, stored_hash};
use crate::{founding, members, periodic, removal};

/// Interval at which a starting member checks whether it can serve.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Interval at which it logs why it cannot.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Time after which a member whose removal has not happened serves clients again.
const LEAVING_TIMEOUT: Duration = Duration::from_secs(15);

/// Time that a removed member waits before it exits, so that its removal from the mesh replicates.
const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);

/// The key in the main store, which outlives the registry, that records that clients may have written.
const SERVED_KEY: &[u8] = b".quorate/etcd/served";

/// Calls `on_ready` once the member serves clients. Returns when the node has to stop.
pub(crate) async fn run(
    backend: &Arc<Backend>,
    on_ready: &(dyn Fn() + Sync),
) -> Result<(), Failure> {
    let is_member = backend.options.peer.is_some();
    if is_member || backend.options.snapshot.is_some() {
        until_ready(backend).await?;
    }
    if !is_member && backend.options.snapshot.is_some() && !has_served(backend).await? {
        backend.handles.node.put(SERVED_KEY, b"").await?;
    }
    backend.is_open.send_replace(true);
    on_ready();
    if !is_member {
        return std::future::pending().await;
    }
    let mut view = backend.view.clone();
    loop {
        // Launchers of test servers wait for these words.
        info!(urls = backend.options.urls.join(","), "ready to serve client requests");
        tokio::select! {
            _ = view.wait_for(|view| view.cluster.is_none()) => {}
            () = drain_when_leaving(backend) => {}
        }
        backend.is_open.send_replace(false);
        if *backend.is_leaving.borrow() && is_outside(backend).await {
            break;
        }
        // A member with an outdated disk also leaves its cluster, and then joins it again.
        until_ready(backend).await?;
        backend.is_open.send_replace(true);
    }
    warn!("this member has been removed from the cluster: stopping");
    removal::remove_from_mesh(backend, backend.me()).await;
    sleep(FAREWELL_TIMEOUT).await;
    Ok(())
}

async fn until_ready(backend: &Arc<Backend>) -> Result<(), Failure> {
    let expected = backend.options.snapshot.as_deref().map_or(Expected::Nothing, expected_of);
    let is_founded = backend.cluster.status().await.is_ok_and(|it| it.cluster.is_some());
    prepare(backend).await?;
    let mut snapshot = None;
    let mut next_report = Instant::now() + REPORT_INTERVAL;
    loop {
        let why = match next_step(backend, expected).await {
            Ok(Start::Serve) => {
                let unused =
                    backend.options.snapshot.as_ref().filter(|_| is_founded && snapshot.is_none());
                if let Some(file) = unused.map(|path| path.display()) {
                    warn!(%file, "the snapshot was not restored: that needs an empty data directory on every member");
                }
                return Ok(());
            }
            Ok(Start::Load) => {
                load(backend, &mut snapshot).await?;
                continue;
            }
            Ok(Start::LacksSnapshot) => return Err(Failure::refused(LACKS_SNAPSHOT)),
            Ok(Start::OtherOrigin) => return Err(Failure::refused(OTHER_ORIGIN)),
            Ok(_) => "the founder is loading its snapshot, or too few members have joined".into(),
            Err(_) if is_outside(backend).await => {
                "this member is in no cluster, and may have been removed".into()
            }
            Err(status) => status.message().to_owned(),
        };
        // A node that is joining reports its own progress.
        if Instant::now() >= next_report && has_joined(backend) {
            next_report = Instant::now() + REPORT_INTERVAL;
            check_not_removed(backend).await?;
            warn!(why, "not serving clients yet: see `quorate doctor`");
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn has_joined(backend: &Backend) -> bool {
    backend.handles.joining.as_ref().is_none_or(|joining| joining.progress().is_none())
}

async fn is_outside(backend: &Backend) -> bool {
    backend.cluster.status().await.is_ok_and(|status| status.role == Role::Outside)
}

/// A member that was removed while it was stopped learns that only from its peers' refusals, or from
/// the mark that they have left.
async fn check_not_removed(backend: &Backend) -> Result<(), Failure> {
    let status = backend.handles.node.quick_status().await?;
    let status = report::status(&backend.handles, status);
    if status.standing == Membership::Removed || status.reaches_nobody {
        return Err(Failure::refused(REMOVED));
    }
    let is_marked = removal::is_marked(backend, backend.me()).await?;
    if is_marked && is_outside(backend).await {
        removal::remove_from_mesh(backend, backend.me()).await;
        sleep(FAREWELL_TIMEOUT).await;
        return Err(Failure::refused(REMOVED));
    }
    Ok(())
}

/// Founds the cluster of a node that is alone with its snapshot.
async fn prepare(backend: &Backend) -> Result<(), Failure> {
    let Backend { handles, options, .. } = backend;
    check_not_removed(backend).await?;
    let status = handles.node.quick_status().await?;
    let is_alone = options.peer.is_none() && has_joined(backend) && status.members.len() <= 1;
    if is_alone && !status.in_cluster {
        if has_served(backend).await? {
            return Err(Failure::refused(OUTDATED_SNAPSHOT));
        }
        founding::found(&handles.node, Vec::new(), options.snapshot.clone()).await?;
    }
    Ok(())
}

async fn has_served(backend: &Backend) -> Result<bool, Failure> {
    Ok(backend.handles.node.get(SERVED_KEY).await?.is_some())
}

/// Makes one attempt to load the snapshot. `opened` keeps the file for the next.
async fn load(backend: &Backend, opened: &mut Option<Arc<SnapshotFile>>) -> Result<(), Failure> {
    let file = match opened.take() {
        Some(file) => file,
        None => founding::open(backend.options.snapshot.clone().unwrap_or_default()).await?.into(),
    };
    match founding::load(&backend.handles.node, Arc::clone(opened.insert(file))).await {
        Err(status) if status.code() == tonic::Code::Unavailable => {
            warn!(why = status.message(), "loading the snapshot again");
            sleep(POLL_INTERVAL).await;
            Ok(())
        }
        loaded => loaded.map_err(|status| failure(&status)),
    }
}

const REMOVED: &str = "this member has been removed from its cluster. To add it again, empty its \
    data directory and run `etcdctl member add`";
const OUTDATED_SNAPSHOT: &str = "this node has served clients before, but its cluster is gone, and the \
    snapshot would lack their writes. Restore a backup, or start from a snapshot with an empty data directory";
const LACKS_SNAPSHOT: &str =
    "this member has not finished loading its snapshot: start it with the same file again";
const OTHER_ORIGIN: &str = "the cluster exists, and was not founded from this snapshot. To restore \
    it, start every member with the snapshot and an empty data directory. Otherwise omit it";

/// A new member has verified its file, and one that has loaded it no longer needs it.
fn expected_of(snapshot: &Path) -> Expected {
    let hash = stored_hash(snapshot).inspect_err(|why| warn!(%why, "cannot read the snapshot"));
    hash.ok().flatten().map_or(Expected::Deleted, Expected::Hash)
}

async fn next_step(backend: &Backend, expected: Expected) -> Result<Start, Status> {
    if backend.lacks_leader() {
        return Err(errors::no_leader());
    }
    let state = backend.read(Read::Linearizable).await?;
    let start = backend.condition.get(&state)?.start(backend.me(), expected);
    if start != Start::Serve {
        return Ok(start);
    }
    periodic::apply_limits(backend, &state).await?;
    match periodic::publish(backend).await {
        // Clients must be able to read, and to make room. The URLs are then published.
        Err(status) if status.code() == tonic::Code::ResourceExhausted => {}
        published => published?,
    }
    let seats = members::seats(&backend.cluster).await?;
    let voters = seats.iter().filter(|it| it.seat == MemberRole::Voter).count();
    Ok(if backend.members.get(&state)?.has_formed(voters) { Start::Serve } else { Start::Wait })
}

/// Sends this member's clients and its leadership to the others while it is being removed.
async fn drain_when_leaving(backend: &Backend) {
    let mut is_leaving = backend.is_leaving.subscribe();
    while is_leaving.wait_for(|it| *it).await.is_ok() {
        backend.is_open.send_replace(false);
        let is_leader = backend.view.borrow().leading.is_some();
        if is_leader && let Err(error) = backend.cluster.hand_over(None).await {
            info!(%error, "cannot transfer the leadership before this member is removed");
        }
        while timeout(LEAVING_TIMEOUT, is_leaving.wait_for(|it| !*it)).await.is_err() {
            if let Err(status) = members::stay(&backend.cluster, backend.me()).await {
                warn!(why = status.message(), "cannot cancel this member's removal");
            }
        }
        backend.is_open.send_replace(true);
    }
}
