//! The Election and Lock services. [`kv::Rank`] decides who leads.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use quorate_runtime_tokio::node::cluster::{Read, RegistrySnapshot, Relation, kv};
use quorate_runtime_tokio::task;
use tonic::Status;

use crate::access::Access;
use crate::backend::Backend;
use crate::call::{Call, interrupted};
use crate::errors::status;
use crate::kv::{key_value, lease_id};
use crate::proto::{
    CampaignRequest, CampaignResponse, DeleteRangeRequest, HeaderResponse, LeaderKey,
    LeaderRequest, LeaderResponse, LeaseGrantRequest, LockResponse, ProclaimRequest, UnlockRequest,
};
use crate::reply::Reply;

/// The TTL of the lease that a candidate without one is given, in seconds.
const DEFAULT_TTL_S: i64 = 60;

/// Returns a transaction that runs `op` if the key of `leader` has not been deleted.
fn while_candidate(leader: &LeaderKey, op: kv::Op) -> kv::Txn {
    let keys = kv::Keys::One(leader.key.clone());
    let mut txn = kv::Txn::of(vec![op]);
    txn.root.compare.push(kv::Compare {
        keys,
        relation: Relation::Equal,
        operand: kv::Operand::Created(leader.rev),
    });
    txn
}

fn withdrawal(leader: &LeaderKey) -> kv::Txn {
    while_candidate(
        leader,
        kv::Op::Delete { keys: kv::Keys::One(leader.key.clone()), previous: false },
    )
}

/// Deletes a waiting candidate's key when its client goes away.
struct Waiting(Option<(Arc<Backend>, LeaderKey)>);

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some((backend, leader)) = self.0.take() {
            // If this fails, the key goes with its lease.
            task::spawn(
                async move { backend.execute(kv::Command::Txn(withdrawal(&leader))).await },
            );
        }
    }
}

/// Waits for a change of any of these keys after the revision of `state`.
async fn changed(
    backend: &Arc<Backend>,
    state: &RegistrySnapshot,
    keys: Vec<kv::Keys>,
) -> Result<(), Status> {
    let subscription = backend.subscribe();
    for (id, keys) in (0..).zip(keys) {
        let watch = kv::Watch { from: Some(state.revision() + 1), ..kv::Watch::new(keys) };
        match subscription.with(|watches, stream| watches.add(stream, id, watch)) {
            Ok(()) => {}
            Err(kv::WatchError::Compacted { .. }) => return Ok(()),
            Err(_) => return Err(Status::resource_exhausted("etcdserver: too many requests")),
        }
    }
    subscription.next().await.map(drop)
}

/// Creates a candidate's key, or gives an existing one the new value.
async fn enlist(
    backend: &Arc<Backend>,
    access: &Access,
    request: CampaignRequest,
) -> Result<Waiting, Status> {
    let CampaignRequest { name, mut lease, value } = request;
    access
        .reads(&kv::Keys::candidates(&name))
        .and_then(|()| access.writes(&kv::Keys::candidates(&name)))?;
    if lease == 0 {
        lease =
            crate::lease::grant(backend, access, LeaseGrantRequest { ttl: DEFAULT_TTL_S, id: 0 })
                .await?
                .id;
    }
    access.uses_leases(backend, [lease_id(lease)]).await?;
    let key = Bytes::from([&name[..], format!("/{lease:x}").as_bytes()].concat());
    let put = kv::Put {
        key: key.clone(),
        value: Some(value),
        lease: Some(lease_id(lease)),
        keeps_lease: false,
    };
    let backend = Arc::clone(backend);
    // In a task of its own, so that the key is deleted even if the client goes away during the write.
    let written = task::spawn(async move {
        let mut reply =
            backend.execute(kv::Command::Txn(kv::Txn::of(vec![kv::Op::Put(put)]))).await?;
        let rev = match reply.outcomes.pop() {
            Some(kv::Outcome::Put(Some(previous))) => previous.create_revision,
            _ => reply.revision,
        };
        Ok(Waiting(Some((backend, LeaderKey { name, key, rev: rev.cast_signed(), lease }))))
    });
    written.await.map_err(|_| crate::errors::stopped())?
}

pub(crate) async fn campaign(
    backend: &Arc<Backend>,
    access: &Access,
    request: CampaignRequest,
) -> Result<CampaignResponse, Status> {
    let mut waiting = enlist(backend, access, request).await?;
    let leader = waiting.0.as_ref().map_or_default(|(_, leader)| leader.clone());
    let (created, mut read) = (leader.rev.cast_unsigned(), Read::Local);
    loop {
        let state = backend.read(read).await?;
        read = match state.registry().rank(&leader.name, &leader.key, created) {
            kv::Rank::Gone => return Err(Status::unknown("mutex: session is expired")),
            kv::Rank::Behind(ahead) => {
                let keys = [ahead, leader.key.clone()].map(kv::Keys::One).into();
                tokio::select! {
                    status = access.until_invalid(backend) => return Err(status),
                    status = interrupted(backend, false) => return Err(status),
                    result = changed(backend, &state, keys) => result?,
                }
                Read::Local
            }
            // This node's copy may not show yet that the lease has expired.
            kv::Rank::First if read == Read::Local => Read::Linearizable,
            kv::Rank::First => {
                access.revalidate(backend).await?;
                waiting.0 = None;
                return Ok(CampaignResponse {
                    header: Some(backend.header(state.revision())),
                    leader: Some(leader),
                });
            }
        };
    }
}

pub(crate) async fn lock(
    backend: &Arc<Backend>,
    access: &Access,
    request: CampaignRequest,
) -> Result<LockResponse, Status> {
    let CampaignResponse { header, leader } = campaign(backend, access, request).await?;
    Ok(LockResponse { header, key: leader.unwrap_or_default().key })
}

pub(crate) async fn unlock(
    backend: &Arc<Backend>,
    access: &Access,
    request: UnlockRequest,
) -> Result<HeaderResponse, Status> {
    let request = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    Ok(HeaderResponse { header: crate::kv::delete(backend, access, request).await?.header })
}

fn leader_of(request: &ProclaimRequest) -> Result<&LeaderKey, Status> {
    request.leader.as_ref().ok_or_else(|| Status::unknown(r#""leader" field must be provided"#))
}

async fn execute(
    backend: &Backend,
    access: &Access,
    txn: kv::Txn,
) -> Result<(HeaderResponse, bool), Status> {
    access.executes(&txn)?;
    txn.validate().map_err(status)?;
    let reply = backend.execute(kv::Command::Txn(txn)).await?;
    let held = reply.outcomes.first() == Some(&kv::Outcome::Branch(true));
    Ok((HeaderResponse { header: Some(backend.header(reply.revision)) }, held))
}

pub(crate) async fn proclaim(
    backend: &Arc<Backend>,
    access: &Access,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Status> {
    let leader = leader_of(&request)?;
    let put = kv::Put {
        key: leader.key.clone(),
        value: Some(request.value.clone()),
        lease: None,
        keeps_lease: true,
    };
    match execute(backend, access, while_candidate(leader, kv::Op::Put(put))).await? {
        (response, true) => Ok(response),
        (_, false) => Err(Status::unknown("election: not leader")),
    }
}

pub(crate) async fn resign(
    backend: &Arc<Backend>,
    access: &Access,
    request: ProclaimRequest,
) -> Result<HeaderResponse, Status> {
    Ok(execute(backend, access, withdrawal(leader_of(&request)?)).await?.0)
}

pub(crate) async fn leader(
    backend: &Arc<Backend>,
    access: &Access,
    request: LeaderRequest,
) -> Result<LeaderResponse, Status> {
    access.reads(&kv::Keys::candidates(&request.name))?;
    let state = backend.read(Read::Linearizable).await?;
    let leader = state
        .registry()
        .first_candidate(&request.name)
        .ok_or_else(|| Status::unknown("election: no leader"))?;
    Ok(LeaderResponse {
        header: Some(backend.header(state.revision())),
        kv: Some(key_value(leader)),
    })
}

/// Streams the leader's key whenever it has changed. A slow client may miss some of its values.
pub(crate) async fn observe(mut call: Call) -> Result<Reply, Status> {
    let LeaderRequest { name } = call.request().await?;
    call.access.reads(&kv::Keys::candidates(&name))?;
    call.backend.read(Read::Linearizable).await?;
    let Call { backend, access, format, requires_leader, .. } = call;
    let responses = stream::try_unfold(None, move |reported| {
        let (backend, access, name) = (Arc::clone(&backend), access.clone(), name.clone());
        async move {
            loop {
                access.revalidate(&backend).await?;
                let state = backend.read(Read::Local).await?;
                if let Some(leader) = state
                    .registry()
                    .first_candidate(&name)
                    .filter(|it| Some(it) != reported.as_ref())
                {
                    let (header, kv) =
                        (Some(backend.header(state.revision())), Some(key_value(leader.clone())));
                    return Ok(Some((
                        format.streamed(&LeaderResponse { header, kv }),
                        Some(leader),
                    )));
                }
                tokio::select! {
                    status = interrupted(&backend, requires_leader) => return Err(status),
                    result = changed(&backend, &state, vec![kv::Keys::candidates(&name)]) => result?,
                }
            }
        }
    });
    Ok(Reply::Chunks(responses.boxed()))
}
