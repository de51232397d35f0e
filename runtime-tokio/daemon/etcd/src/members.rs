//! The Cluster service.

use std::sync::Arc;
use std::time::Duration;

use quorate_control::names;
use quorate_core::machine::NodeId;
use quorate_etcd_admin::members::{self, Members, Stage};
use quorate_runtime_tokio::host::secret;
use quorate_runtime_tokio::node::cluster::{
    Cluster, ClusterError, Error, MemberRole, MemberStatus, Read, RegistrySnapshot,
};
use tokio::time::sleep;
use tonic::Status;

use crate::access::Access;
use crate::backend::{Backend, short_id};
use crate::errors::status;
use crate::proto::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberRequest,
};
use crate::url::Url;
use crate::{records, removal};

/// Time for a member that is being removed to send its clients to the others.
const DRAIN_TIME: Duration = Duration::from_millis(500);

/// Maximum number of peer URLs of one member.
pub(crate) const MAX_URLS: usize = 16;

type Listed = Result<MemberListResponse, Status>;

/// The key with a node's first client URL. Versions without the table of members read only this.
pub(crate) fn url_key(node: NodeId) -> String {
    format!(".quorate/etcd/{node}")
}

pub(crate) fn advertised_url(state: &RegistrySnapshot, node: NodeId) -> Option<String> {
    String::from_utf8(records::item(state, url_key(node))?.value.into()).ok()
}

/// Returns the peer URL that is listed for a node which was not started with etcd's flags.
pub(crate) fn nominal_peer_url(node: NodeId) -> String {
    format!("quorate://{}", node.short())
}

pub(crate) fn random_id() -> u64 {
    short_id(&secret())
}

pub(crate) fn refused(error: members::Error) -> Status {
    match error {
        members::Error::UrlInUse => {
            Status::failed_precondition("etcdserver: Peer URLs already exists")
        }
        members::Error::TooMany => {
            Status::resource_exhausted("quorate: there are too many members")
        }
        _ => Status::not_found("etcdserver: member not found"),
    }
}

pub(crate) async fn seats(cluster: &Cluster) -> Result<Vec<MemberStatus>, Status> {
    Ok(cluster.status().await.map_err(status)?.members)
}

/// Changes the table. `change` also gets the members of the consensus cluster.
pub(crate) async fn update<R>(
    cluster: &Cluster,
    change: impl Fn(&mut Members, &[NodeId]) -> Result<R, Status>,
) -> Result<R, Status> {
    // A member that starts after this read is in the table as started, and would be taken for removed.
    // Any such member makes the table newer than the one that was read with the seats.
    for _ in 0..members::MAX_MEMBERS {
        let before = records::update(cluster, |table: &mut Members| Ok(table.clone())).await?;
        cluster.replica().await.map_err(status)?.read(Read::Linearizable).await.map_err(status)?;
        let seated: Vec<NodeId> = seats(cluster).await?.iter().map(|seat| seat.node).collect();
        let apply =
            |table: &mut Members| (*table == before).then(|| change(table, &seated)).transpose();
        if let Some(result) = records::update(cluster, apply).await? {
            return Ok(result);
        }
    }
    Err(status(ClusterError::Refused(Error::Busy)))
}

/// Returns a member that serves etcd clients with a version that knows no users.
pub(crate) async fn outdated(backend: &Backend) -> Result<Option<NodeId>, Status> {
    let state = backend.read(Read::Local).await?;
    let table = backend.members.get(&state)?;
    let mut nodes = seats(&backend.cluster).await?.into_iter().map(|seat| seat.node);
    Ok(nodes.find(|node| advertised_url(&state, *node).is_some() && table.of(*node).is_none()))
}

/// Returns the member of the consensus cluster that etcd's clients know by `id`.
pub(crate) async fn seat_of(backend: &Backend, id: u64) -> Result<Option<MemberStatus>, Status> {
    Ok(seats(&backend.cluster).await?.into_iter().find(|seat| backend.member_id(seat.node) == id))
}

fn unstarted(member: &members::Member) -> Member {
    Member {
        id: member.id,
        peer_urls: member.peer_urls.clone(),
        is_learner: member.is_learner,
        ..Member::default()
    }
}

async fn listed(backend: &Backend, read: Read) -> Listed {
    let state = backend.read(read).await?;
    let table = backend.members.get(&state)?;
    let seats = seats(&backend.cluster).await?;
    let aliases = names::all(&backend.handles.node).await;
    let aliases = aliases.map_err(|why| Status::unavailable(format!("quorate: {why}")))?;
    let seated: Vec<NodeId> = seats.iter().map(|seat| seat.node).collect();
    let waiting = table.list(&seated).filter(|member| !member.has_started());
    let mut members: Vec<Member> = waiting.map(unstarted).collect();
    for MemberStatus { node, seat, aspires, .. } in seats {
        let entry = table.of(node);
        if entry.is_some_and(|member| !member.has_started()) {
            continue;
        }
        let name = entry.map(|member| &member.name).filter(|name| !name.is_empty());
        let name = name.or(aliases.get(&node.to_string())).cloned();
        let client_urls = match (entry, advertised_url(&state, node)) {
            _ if node == backend.me() => backend.options.urls.clone(),
            (Some(member), Some(_)) => member.client_urls.clone(),
            (_, url) => Vec::from_iter(url),
        };
        members.push(Member {
            id: backend.member_id(node),
            name: name.unwrap_or_else(|| node.short().to_string()),
            peer_urls: entry
                .map_or_else(|| vec![nominal_peer_url(node)], |it| it.peer_urls.clone()),
            client_urls,
            is_learner: seat == MemberRole::Learner && !aspires,
        });
    }
    members.sort_by_key(|member| member.id);
    Ok(MemberListResponse { header: Some(backend.local_header()), members })
}

pub(crate) async fn list(backend: &Arc<Backend>, _: &Access, it: MemberListRequest) -> Listed {
    listed(backend, if it.linearizable { backend.best_read() } else { Read::Local }).await
}

fn check_urls(urls: &[String]) -> Result<(), Status> {
    if (1..=MAX_URLS).contains(&urls.len()) && urls.iter().all(|url| Url::parse(url).is_ok()) {
        return Ok(());
    }
    Err(Status::invalid_argument("etcdserver: given member URLs are invalid"))
}

/// The member gets its seat when it starts, so unlike in etcd a wrong URL cannot cost the quorum.
pub(crate) async fn add(
    backend: &Arc<Backend>,
    access: &Access,
    MemberAddRequest { peer_urls, is_learner }: MemberAddRequest,
) -> Result<MemberAddResponse, Status> {
    check_urls(&peer_urls)?;
    if backend.options.peer.is_none() {
        return Err(Status::failed_precondition(
            "quorate: this node was not started with etcd's flags: use `quorate cluster add`",
        ));
    }
    let subject = peer_urls.join(" ");
    let mut member = members::Member::new(random_id(), peer_urls, Stage::Added);
    member.is_learner = is_learner;
    let add = |table: &mut Members, seated: &[NodeId]| {
        let replaced = table.predecessor(&member.peer_urls, seated);
        table.add(member.clone(), seated).map(|()| replaced).map_err(refused)
    };
    let added = update(&backend.cluster, add);
    if let Some(replaced) = access.administer(backend, "add etcd member", subject, added).await? {
        removal::mark(backend, replaced).await;
    }
    let MemberListResponse { header, members } = listed(backend, Read::Linearizable).await?;
    Ok(MemberAddResponse { header, member: Some(unstarted(&member)), members })
}

pub(crate) async fn set_urls(backend: &Arc<Backend>, access: &Access, it: MemberRequest) -> Listed {
    check_urls(&it.peer_urls)?;
    let set = |table: &mut Members, seated: &[NodeId]| {
        table.update(it.id, &it.peer_urls, seated).map_err(refused)
    };
    let subject = format!("{:x} {}", it.id, it.peer_urls.join(" "));
    access
        .administer(backend, "update etcd member", subject, update(&backend.cluster, set))
        .await?;
    listed(backend, Read::Linearizable).await
}

pub(crate) async fn promote(backend: &Arc<Backend>, access: &Access, it: MemberRequest) -> Listed {
    const NO_LEARNER: &str = "etcdserver: can only promote a learner member";
    let behind =
        || Status::failed_precondition(format!("{NO_LEARNER} which is in sync with leader"));
    let promote = async {
        let members = listed(backend, Read::Linearizable).await?.members;
        let member = members.iter().find(|member| member.id == it.id);
        if !member.ok_or_else(|| refused(members::Error::NotFound))?.is_learner {
            return Err(Status::failed_precondition(NO_LEARNER));
        }
        let seat = seat_of(backend, it.id).await?.ok_or_else(behind)?;
        backend.cluster.promote(seat.node).await.map_err(|error| match error {
            ClusterError::Refused(Error::Behind { .. } | Error::Unreachable(_)) => behind(),
            error => status(error),
        })
    };
    access.administer(backend, "promote etcd member", format!("{:x}", it.id), promote).await?;
    listed(backend, Read::Linearizable).await
}

pub(crate) async fn remove(backend: &Arc<Backend>, access: &Access, it: MemberRequest) -> Listed {
    // A node that has removed itself can no longer read the member list.
    let mut list = listed(backend, Read::Linearizable).await?;
    list.members.retain(|member| member.id != it.id);
    let subject = format!("{:x}", it.id);
    access.administer(backend, "remove etcd member", subject, unseat(backend, it.id)).await?;
    Ok(list)
}

async fn unseat(backend: &Backend, id: u64) -> Result<(), Status> {
    let cluster = &backend.cluster;
    let seat = seat_of(backend, id).await?;
    let begin = |table: &mut Members, seated: &[NodeId]| match (table.remove(id, seated), &seat) {
        (Err(members::Error::NotFound), Some(seat)) => Ok(Some(seat.node)),
        (removed, _) => removed.map_err(refused),
    };
    let Some(node) = update(cluster, begin).await? else { return Ok(()) };
    sleep(DRAIN_TIME).await;
    let is_reachable = seats(cluster).await?.iter().any(|it| it.node == node && it.reachable);
    match cluster.remove(node).await {
        Ok(()) => {}
        Err(ClusterError::Refused(Error::Removed)) if node == backend.me() => {}
        Err(error) => {
            stay(cluster, node).await?;
            return Err(match error {
                ClusterError::Refused(Error::LastVoter) => Status::failed_precondition(
                    "etcdserver: re-configuration failed due to not enough started members",
                ),
                ClusterError::Refused(Error::Unavailable(_)) => {
                    Status::unavailable("etcdserver: unhealthy cluster")
                }
                error => status(error),
            });
        }
    }
    // A running member needs its connections to learn of its removal, and then leaves by itself.
    if !is_reachable && backend.options.peer.is_some() {
        removal::remove_from_mesh(backend, node).await;
    }
    if backend.options.peer.is_some() && node != backend.me() {
        removal::mark(backend, node).await;
    }
    Ok(())
}

pub(crate) async fn stay(cluster: &Cluster, node: NodeId) -> Result<(), Status> {
    let stay = |table: &mut Members| {
        table.stay(node);
        Ok(())
    };
    records::update(cluster, stay).await
}
