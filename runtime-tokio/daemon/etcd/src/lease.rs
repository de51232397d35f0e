//! The Lease service.

use std::sync::Arc;

use futures_util::stream::{self, FuturesOrdered, StreamExt};
use quorate_control::operations::registry::Revoke;
use quorate_core::registry::{Query, Reply as RegistryReply};
use quorate_etcd_admin::condition::Effect;
use quorate_runtime_tokio::node::cluster::{Read, Refusal, kv};
use tonic::{Code, Status};

use crate::access::Access;
use crate::backend::Backend;
use crate::call::{Call, interrupted};
use crate::errors::{self, is_unknown_lease, status};
use crate::kv::lease_id;
use crate::members;
use crate::proto::{
    Empty, HeaderResponse, LeaseGrantRequest, LeaseId, LeaseLeasesResponse, LeaseResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use crate::reply::{Format, Reply};

/// The name of a renewal in the audit log, which has only those that are denied.
pub(crate) const KEEP_ALIVE: &str = "keepLeaseAlive";

/// The shortest TTL, in seconds. Like etcd, grant this if less is requested.
pub(crate) const MIN_TTL_S: i64 = 2;

/// Maximum number of renewals of one stream that wait for the log at a time.
const MAX_RENEWALS: usize = 1_024;

pub(crate) async fn grant(
    backend: &Arc<Backend>,
    access: &Access,
    request: LeaseGrantRequest,
) -> Result<LeaseResponse, Status> {
    let id = match request.id {
        0 => {
            access.written.rename("grantChosenLease", "grantLease");
            random_id()
        }
        ..0 => return Err(Status::invalid_argument("quorate: a lease id must be positive")),
        id => id,
    };
    let ttl = request.ttl.max(MIN_TTL_S);
    let (lease, ttl_ms) = (lease_id(id), ttl.cast_unsigned().saturating_mul(1_000));
    // Like etcd, report this even if the id is in use.
    if ttl_ms > kv::MAX_TTL_MS {
        return Err(status(kv::Error::Refused(Refusal::BadTtl)));
    }
    let reply = backend.execute(kv::Command::Grant { lease, ttl_ms, node: backend.me() }).await?;
    Ok(LeaseResponse { header: Some(backend.header(reply.revision)), id, ttl })
}

/// etcd's ids nearly always have sixteen digits, and scripts expect that.
fn random_id() -> i64 {
    (members::random_id() >> 1 | 1 << 62).cast_signed()
}

pub(crate) async fn revoke(
    backend: &Arc<Backend>,
    access: &Access,
    request: LeaseId,
) -> Result<HeaderResponse, Status> {
    backend.check_alarms(Effect::NeedsNoSpace)?;
    let lease = lease_id(request.id);
    access.uses_leases(backend, [lease]).await?;
    let revoke = quorate_core::registry::Command::Revoke { lease };
    let done = backend.cluster.request(quorate_core::cluster::Request::Change(revoke)).await;
    let done = access.audit_as(&Revoke { lease }, done.map_err(status))?;
    let RegistryReply::Done { revision } = done else { return Err(errors::stopped()) };
    Ok(HeaderResponse { header: Some(backend.header(revision)) })
}

pub(crate) async fn time_to_live(
    backend: &Arc<Backend>,
    access: &Access,
    LeaseTimeToLiveRequest { id, keys }: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let state = backend.read(Read::Linearizable).await?;
    let (header, registry) = (Some(backend.header(state.revision())), state.registry());
    let Ok(RegistryReply::Lease { lease, .. }) =
        registry.query(&Query::Lease { lease: lease_id(id) })
    else {
        return Ok(LeaseTimeToLiveResponse {
            header,
            id,
            ttl: -1,
            ..LeaseTimeToLiveResponse::default()
        });
    };
    let keys: Vec<_> = registry.lease_keys(lease.lease).take_while(|_| keys).cloned().collect();
    keys.iter().try_for_each(|key| access.reads(&kv::Keys::One(key.clone())))?;
    // The log's clock is that of the last entry, so some time has passed since.
    let [ttl, granted_ttl] =
        [lease.left_ms.saturating_sub(1), lease.ttl_ms].map(|ms| (ms / 1_000).cast_signed());
    Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys })
}

pub(crate) async fn list(
    backend: &Arc<Backend>,
    access: &Access,
    _: Empty,
) -> Result<LeaseLeasesResponse, Status> {
    // It could revoke those that have no keys. Their random ids protect them.
    if access.is_confined() {
        return Err(errors::permission_denied());
    }
    let state = backend.read(Read::Linearizable).await?;
    let registry = state.registry();
    // For the same reason, a sender with some keys sees only those that have keys of its own.
    let is_visible = |lease: &u64| {
        let mut keys = registry.lease_keys(*lease);
        !access.is_restricted()
            || keys.next().is_some_and(|key| access.reads(&kv::Keys::One(key.clone())).is_ok())
    };
    let mut leases = Vec::new();
    let mut after = lease_id(0);
    while let Ok(RegistryReply::Leases { leases: page, .. }) =
        registry.query(&Query::Leases { after, limit: u32::MAX })
        && let Some(last) = page.last()
    {
        after = last.lease;
        let visible = page.iter().map(|it| it.lease).filter(is_visible);
        leases.extend(visible.map(|it| LeaseId { id: (it - kv::CHOSEN_LEASES).cast_signed() }));
    }
    Ok(LeaseLeasesResponse { header: Some(backend.header(state.revision())), leases })
}

/// An expired lease is answered with a TTL of 0, not with an error.
async fn renew(backend: Arc<Backend>, access: Access, id: i64) -> Result<LeaseResponse, Status> {
    access.revalidate(&backend).await?;
    if let Err(status) = access.uses_leases(&backend, [lease_id(id)]).await {
        if status.code() == Code::PermissionDenied {
            access.audit_denial(&backend, KEEP_ALIVE).await;
        }
        return Err(status);
    }
    let ttl = match backend.cluster.keep_alive(lease_id(id)).await {
        Ok(renewed) => renewed.ttl.as_secs().cast_signed(),
        Err(error) if is_unknown_lease(&error) => 0,
        Err(error) => return Err(status(error)),
    };
    Ok(LeaseResponse { header: Some(backend.local_header()), id, ttl })
}

/// A client renews all its leases on one stream, so the renewals run concurrently.
pub(crate) async fn keep_alive(call: Call) -> Result<Reply, Status> {
    let format = call.format;
    let responses = stream::try_unfold(
        (call, FuturesOrdered::new(), true),
        |(mut call, mut renewals, mut is_open)| async move {
            while is_open || !renewals.is_empty() {
                tokio::select! {
                    status = interrupted(&call.backend, call.requires_leader) => return Err(status),
                    Some(renewed) = renewals.next() => {
                        let response = call.format.streamed(&renewed?);
                        return Ok(Some((response, (call, renewals, is_open))));
                    }
                    request = call.requests.next(), if is_open && renewals.len() < MAX_RENEWALS => match request? {
                        Some(LeaseId { id }) => renewals.push_back(renew(Arc::clone(&call.backend), call.access.clone(), id)),
                        None => is_open = false,
                    },
                }
            }
            Ok(None)
        },
    );
    let mut responses = responses.boxed();
    // A client of the gateway takes the status 200 without a TTL for an expired lease.
    let first = if format == Format::Json { responses.next().await.transpose()? } else { None };
    Ok(Reply::Chunks(stream::iter(first.map(Ok)).chain(responses).boxed()))
}
