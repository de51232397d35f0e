//! What clients need of the Cluster and Maintenance services.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use quorate_control::audit::Initiator;
use quorate_control::protocol::Reply as ControlReply;
use quorate_control::protocol::cluster::Ask;
use quorate_core::machine::NodeId;
use quorate_core::registry::{Level, Query, Reply};
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Read, Role, Seat, WriteOptions, kv,
};
use tokio::time::sleep;
use tonic::Status;

use crate::access::Access;
use crate::backend::{Backend, short_id};
use crate::errors::status;
use crate::kv::{blocking, key_value};
use crate::proto::{
    AlarmMember, AlarmRequest, AlarmResponse, Empty, HashKvResponse, HeaderResponse, Member,
    MemberListResponse, MoveLeaderRequest, RevisionRequest, StatusResponse,
};

/// The reported etcd version. Kubernetes needs 3.5.13 or later for progress requests, and
/// Go clients may refuse a server that is two minor versions behind them.
pub(crate) const VERSION: &str = "3.6.0";

/// Interval at which a node checks that the registry has its URL.
const ADVERTISE_INTERVAL: Duration = Duration::from_secs(1);

/// Time for a transfer of the leadership, as for any request to etcd.
const TRANSFER_TIMEOUT_MS: u64 = 7_000;

/// The alarm of a full registry.
const NOSPACE: i32 = 1;

fn url_key(node: NodeId) -> String {
    format!(".quorate/etcd/{node}")
}

/// Keeps this node's client URL in the registry, for the other members' lists.
pub(crate) async fn advertise(backend: Arc<Backend>, url: String) {
    let (cluster, key) = (&backend.cluster, url_key(backend.me()));
    loop {
        backend.catch_up().await;
        let is_served =
            backend.replica.current().is_some_and(|it| it.registry().level() >= Level::V3);
        if is_served && client_url(&backend, backend.me()).as_ref() != Some(&url) {
            // A failed write is repeated.
            let _ = cluster.put(key.clone(), url.clone(), WriteOptions::default()).await;
        }
        sleep(ADVERTISE_INTERVAL).await;
    }
}

/// Removes the URL of a node that no longer serves etcd clients, once it has caught up.
pub(crate) async fn withdraw(cluster: Cluster, me: NodeId) -> Result<(), ClusterError> {
    cluster
        .life()
        .await?
        .wait_for(|view| view.leader.is_some())
        .await
        .map_err(|_| ClusterError::Stopped)?;
    sleep(ADVERTISE_INTERVAL).await;
    if cluster.get(url_key(me), Read::Local).await?.1.is_some() {
        cluster.delete(url_key(me), WriteOptions::default()).await?;
    }
    Ok(())
}

fn client_url(backend: &Backend, node: NodeId) -> Option<String> {
    match backend.replica.current()?.registry().query(&Query::Get { key: url_key(node).into() }) {
        Ok(Reply::Value { item: Some(item), .. }) => String::from_utf8(item.value.to_vec()).ok(),
        _ => None,
    }
}

pub(crate) async fn members(
    backend: &Arc<Backend>,
    _: &Access,
    _: Empty,
) -> Result<MemberListResponse, Status> {
    backend.read(Read::Local).await?;
    let members =
        backend.cluster.status().await.map_err(status)?.members.into_iter().map(|member| {
            let own =
                backend.hosted.etcd.url.get().filter(|_| member.node == backend.me()).cloned();
            Member {
                id: short_id(&member.node.0),
                name: member.node.short().to_string(),
                peer_urls: vec![format!("quorate://{}", member.node.short())],
                client_urls: own.or_else(|| client_url(backend, member.node)).into_iter().collect(),
                is_learner: member.seat == Seat::Learner,
            }
        });
    Ok(MemberListResponse { header: Some(backend.local_header()), members: members.collect() })
}

pub(crate) async fn is_full(backend: &Backend) -> Result<bool, Status> {
    let state = backend.read(Read::Local).await?;
    let (bytes, quota) = (state.size().1, state.registry().quota().bytes);
    Ok(bytes + (kv::MAX_VALUE_BYTES as u64).min(quota / 100) > quota)
}

pub(crate) async fn member_status(
    backend: &Arc<Backend>,
    _: &Access,
    _: Empty,
) -> Result<StatusResponse, Status> {
    let state = backend.read(Read::Local).await?;
    let (header, node) =
        (backend.header(state.revision()), backend.cluster.status().await.map_err(status)?);
    let size = (node.bytes + state.registry().history_bytes()).cast_signed();
    let no_leader = node.leader.is_none().then(|| "etcdserver: no leader".to_owned());
    let no_space =
        is_full(backend).await?.then(|| format!("memberID:{} alarm:NOSPACE ", header.member_id));
    Ok(StatusResponse {
        version: VERSION.into(),
        db_size: size,
        leader: node.leader.map_or(0, |leader| short_id(&leader.0)),
        raft_index: node.commit,
        raft_term: header.raft_term,
        raft_applied_index: node.applied,
        errors: no_leader.into_iter().chain(no_space).collect(),
        db_size_in_use: size,
        is_learner: node.role == Role::Learner,
        header: Some(header),
    })
}

/// The only alarm is for a full registry. It ends by itself, so there is nothing to deactivate.
pub(crate) async fn alarm(
    backend: &Arc<Backend>,
    _: &Access,
    request: AlarmRequest,
) -> Result<AlarmResponse, Status> {
    if request.action == 1 {
        return Err(Status::unimplemented("quorate: activating an alarm is not implemented"));
    }
    let header = backend.local_header();
    let is_raised = request.action == 0 && is_full(backend).await?;
    let alarms = is_raised.then_some(AlarmMember { member_id: header.member_id, alarm: NOSPACE });
    Ok(AlarmResponse { header: Some(header), alarms: alarms.into_iter().collect() })
}

/// Hashes the keys at a revision. Members agree on the result, but etcd would not.
pub(crate) async fn hash(
    backend: &Arc<Backend>,
    _: &Access,
    request: RevisionRequest,
) -> Result<HashKvResponse, Status> {
    let all = kv::Keys::prefix("");
    let state = backend.read(Read::Local).await?;
    let revision = u64::try_from(request.revision).ok().filter(|it| *it > 0);
    let read =
        state.registry().select(kv::Select { revision, ..kv::Select::new(all) }).map_err(status)?;
    let hash = blocking(|| {
        let mut hasher = crc32fast::Hasher::new();
        read.run()
            .for_each(|item| hasher.update(&key_value(item).encode_length_delimited_to_vec()));
        hasher.finalize()
    });
    let compact_revision = state.registry().oldest().cast_signed();
    Ok(HashKvResponse {
        header: Some(backend.header(state.revision())),
        hash: hash.await?,
        compact_revision,
    })
}

pub(crate) async fn move_leader(
    backend: &Arc<Backend>,
    access: &Access,
    request: MoveLeaderRequest,
) -> Result<HeaderResponse, Status> {
    let members = backend.cluster.status().await.map_err(status)?.members;
    let target = members
        .iter()
        .find(|it| short_id(&it.node.0) == request.target_id && it.seat == Seat::Voter);
    let target =
        target.ok_or_else(|| Status::failed_precondition("etcdserver: bad leader transferee"))?;
    let transfer = Ask::TransferLeader { to: Some(target.node.to_string()) };
    let transfer = quorate_control::cluster::answer(&backend.hosted, TRANSFER_TIMEOUT_MS, transfer);
    if let ControlReply::Failure(why) = Box::pin(Initiator::etcd(access.peer).scope(transfer)).await
    {
        return Err(Status::unavailable(format!("quorate: {why}")));
    }
    Ok(HeaderResponse { header: Some(backend.local_header()) })
}

/// There is no file to defragment. Succeeding keeps operators' scheduled jobs working.
pub(crate) async fn defragment(
    backend: &Arc<Backend>,
    _: &Access,
    _: Empty,
) -> Result<HeaderResponse, Status> {
    Ok(HeaderResponse { header: Some(backend.header(backend.read(Read::Local).await?.revision())) })
}
