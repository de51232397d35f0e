//! The Maintenance service, apart from snapshots.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use quorate_control::access::Permission;
use quorate_control::cluster::incomplete;
use quorate_control::execute;
use quorate_control::operations::cluster::TransferLeader;
use quorate_etcd_admin::condition::{Alarm, Condition};
use quorate_runtime_tokio::node::cluster::{MemberRole, Read, Role, kv};
use tonic::Status;

use crate::access::Access;
use crate::backend::Backend;
use crate::errors::{self, status};
use crate::kv::{blocking, key_value};
use crate::proto::{
    AlarmMember, AlarmRequest, AlarmResponse, Empty, HashKvResponse, HeaderResponse,
    MoveLeaderRequest, RevisionRequest, StatusResponse,
};
use crate::{members, records};

/// The reported etcd version. Kubernetes needs 3.5.13 or later for progress requests, and
/// Go clients may refuse a server that is two minor versions behind them.
pub const VERSION: &str = "3.6.0";

/// Time for a transfer of the leadership, as for any request to etcd.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(7);

/// The values of [`AlarmRequest::action`].
const LIST: i32 = 0;
const RAISE: i32 = 1;

pub(crate) fn alarm_name(alarm: Alarm) -> &'static str {
    if alarm == Alarm::NoSpace { "NOSPACE" } else { "CORRUPT" }
}

/// Returns the alarms that were raised, and one for a full registry, which ends by itself.
pub(crate) fn alarms(backend: &Backend) -> Result<Vec<(u64, Alarm)>, Status> {
    let Some(state) = backend.replica.current() else { return Ok(Vec::new()) };
    let mut alarms = backend.condition.get(&state)?.alarms().to_vec();
    let full = (backend.member_id(backend.me()), Alarm::NoSpace);
    if state.registry().is_full() && !alarms.contains(&full) {
        alarms.push(full);
    }
    Ok(alarms)
}

pub(crate) async fn member_status(
    backend: &Arc<Backend>,
    _: &Access,
    _: Empty,
) -> Result<StatusResponse, Status> {
    let state = backend.read(Read::Local).await?;
    let (header, node) =
        (backend.header(state.revision()), backend.cluster.status().await.map_err(status)?);
    let size = node.bytes.cast_signed();
    let no_leader = node.leader.is_none().then(|| "etcdserver: no leader".to_owned());
    let alarms = alarms(backend)?.into_iter();
    let alarms = alarms.map(|(id, alarm)| format!("memberID:{id} alarm:{} ", alarm_name(alarm)));
    let incomplete = incomplete::of_snapshot(&state).map(|why| why.to_string());
    Ok(StatusResponse {
        version: VERSION.into(),
        db_size: size,
        leader: node.leader.map_or(0, |leader| backend.member_id(leader)),
        raft_index: node.commit,
        raft_term: header.raft_term,
        raft_applied_index: state.registry().index(),
        errors: no_leader.into_iter().chain(alarms).chain(incomplete).collect(),
        db_size_in_use: size,
        is_learner: node.role == Role::Learner,
        header: Some(header),
    })
}

pub(crate) async fn alarm(
    backend: &Arc<Backend>,
    access: &Access,
    AlarmRequest { action, member_id, alarm }: AlarmRequest,
) -> Result<AlarmResponse, Status> {
    // Their numbers begin with 1. 0 stands for any.
    const KINDS: [Alarm; 2] = [Alarm::NoSpace, Alarm::Corrupt];
    let kind = KINDS.get((alarm as usize).wrapping_sub(1)).copied();
    let affected = match kind {
        _ if action == LIST => {
            // `etcdctl endpoint health` relies on this call.
            backend.check_disk().await?;
            backend.read(backend.best_read()).await?;
            let mut all = alarms(backend)?;
            all.retain(|(_, it)| kind.is_none_or(|kind| kind == *it));
            all
        }
        None => Vec::new(),
        Some(kind) => {
            access.check(Permission::Owner, &[])?;
            let change = |condition: &mut Condition| match action {
                RAISE if !condition.raise(member_id, kind) => Err(errors::too_many_requests()),
                RAISE => Ok(true),
                _ => Ok(condition.disarm(member_id, kind)),
            };
            let name = if action == RAISE { "raise etcd alarm" } else { "disarm etcd alarm" };
            let update = records::update(&backend.cluster, change);
            let is_affected =
                access.administer(backend, name, alarm_name(kind).into(), update).await?;
            let is_full = backend.read(Read::Linearizable).await?.registry().is_full();
            let was_refusing = is_full && action != RAISE && kind == Alarm::NoSpace;
            if was_refusing {
                let clear =
                    kv::Command::SetQuota { bytes: None, history_bytes: None, history_ms: None };
                backend.cluster.execute(clear).await.map_err(status)?;
            }
            Vec::from_iter((is_affected || was_refusing).then_some((member_id, kind)))
        }
    };
    let describe =
        |(member_id, kind)| AlarmMember { member_id, alarm: 1 + i32::from(kind == KINDS[1]) };
    let alarms = affected.into_iter().map(describe).collect();
    Ok(AlarmResponse { header: Some(backend.local_header()), alarms })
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
    let target = members::seat_of(backend, request.target_id)
        .await?
        .filter(|it| it.seat == MemberRole::Voter);
    let target =
        target.ok_or_else(|| Status::failed_precondition("etcdserver: bad leader transferee"))?;
    let transfer = TransferLeader { to: Some(target.node.to_string()) };
    let transfer = execute::call(&backend.handles, TRANSFER_TIMEOUT, transfer);
    if let Err(why) = Box::pin(access.initiator().scope(transfer)).await {
        return Err(Status::unavailable(format!("quorate: {why}")));
    }
    Ok(HeaderResponse { header: Some(backend.local_header()) })
}

/// There is no file to defragment. Succeeding keeps operators' scheduled jobs working.
pub(crate) async fn defragment(
    backend: &Arc<Backend>,
    access: &Access,
    _: Empty,
) -> Result<HeaderResponse, Status> {
    if access.caller.rights().is_some_and(|user| !user.is_root) {
        return Err(errors::permission_denied());
    }
    Ok(HeaderResponse { header: Some(backend.header(backend.read(Read::Local).await?.revision())) })
}
