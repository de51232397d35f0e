//! Admits nodes that prove the shared secret or a join token, and adds them to the cluster.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::bootstrap::admission::{Applicant, Decision, Freshness, Stale};
use quorate_core::bootstrap::{Proof, Refusal, Removals, Request, Response};
use quorate_core::machine::{NodeId, bug};
use quorate_core::membership::State;
use quorate_core::store::Change;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::net::streams::Stream;
use quorate_runtime_tokio::node::cluster::{ClusterError, MemberRole};
use quorate_runtime_tokio::task;
use tokio::io::AsyncWriteExt;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tracing::warn;

use super::tokens;
use super::wire::{self, ROOM, SignedRequest, SignedResponse};
use crate::audit;
use crate::failures::write_failure;
use crate::handles::NodeHandles;
use crate::joining_state::{Joining, Secret};
use crate::names;
use crate::protocol::Failure;
use crate::protocol::joining::JoinRole;
use crate::protocol::properties::Audit;

/// Requests served at once. Further ones are dropped, and their senders retry.
const MAX_SERVING: usize = 256;
/// Time limit for receiving a request, and for sending its response.
const TRANSFER: Duration = Duration::from_secs(5);
/// Time limit for catching up before an admission.
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum time between two log lines about refused credentials.
const LOG_EVERY: Duration = Duration::from_secs(10);

/// What a valid credential allows.
#[derive(Clone, Copy)]
struct Grant {
    role: JoinRole,
    /// The removals before the credential's creation.
    removals: Removals,
}

struct Admission {
    handles: Arc<NodeHandles>,
    joining: Joining,
    /// Held during an invitation, so that two nodes do not get the same name.
    inviting: Mutex<()>,
    next_log: Mutex<Instant>,
}

pub(super) async fn run(handles: &Arc<NodeHandles>, joining: &Joining) -> Infallible {
    let admission = Arc::new(Admission {
        handles: Arc::clone(handles),
        joining: joining.clone(),
        inviting: Mutex::new(()),
        next_log: Mutex::new(Instant::now()),
    });
    let (mut incoming, mut serving) = (joining.streams().listen(ROOM), JoinSet::new());
    while let Some((peer, stream)) = incoming.next().await {
        while serving.try_join_next().is_some() {}
        if serving.len() < MAX_SERVING {
            serving.spawn(task::boxed(Arc::clone(&admission).serve(peer, stream)));
        }
    }
    std::future::pending().await
}

pub(super) async fn is_connected(node: &Node, peer: NodeId) -> Result<bool, Failure> {
    let (peers, _) = node.peers().await?;
    Ok(peers.iter().any(|it| it.node == peer && it.open))
}

impl Admission {
    async fn serve(self: Arc<Self>, peer: NodeId, mut stream: Stream) -> io::Result<()> {
        let signed: SignedRequest = timeout(TRANSFER, wire::read(&mut stream)).await??;
        let response = match self.authenticate(peer, &signed).await {
            Some((proof, grant)) => {
                let response = self.respond(peer, &signed, grant).await;
                let response = response.unwrap_or_else(|why| Response::Unavailable(why.message));
                let policy = self.joining.config().policy.as_ref();
                let attestation = policy.map(|it| it.attest(self.handles.node.id(), peer));
                let attestation = attestation.transpose().inspect_err(|why| warn!("{why}"));
                SignedResponse {
                    proof: Some(proof),
                    response,
                    attestation: attestation.unwrap_or(None),
                }
            }
            None => {
                let mut next_log = self.next_log.lock().await;
                if Instant::now() >= *next_log {
                    *next_log = Instant::now() + LOG_EVERY;
                    warn!(peer = %peer.short(), "refused a node with a wrong secret or join token");
                }
                let response = Response::Refused(Refusal::Credential);
                SignedResponse { proof: None, response, attestation: None }
            }
        };
        let send = async {
            wire::write(&mut stream, &response).await?;
            stream.shutdown().await
        };
        timeout(TRANSFER, send).await?
    }

    /// Returns this node's proof, and what the credential allows.
    async fn authenticate(&self, peer: NodeId, signed: &SignedRequest) -> Option<(Proof, Grant)> {
        let node = &self.handles.node;
        if let Some(secret) = self.joining.config().secret.as_ref().filter(|it| !it.is_token)
            && let Some(proof) = secret.credential.verifier().accept(signed.proof, peer, node.id())
        {
            let is_seed = signed.request == Request::Enroll { voter: true };
            let role = if is_seed { JoinRole::Voter } else { JoinRole::Learner };
            return Some((proof, Grant { role, removals: Removals::default() }));
        }
        let stored = tokens::find_valid(node, signed.credential).await?;
        let grant = Grant { role: stored.token.role, removals: stored.removals };
        Some((stored.verifier.accept(signed.proof, peer, node.id())?, grant))
    }

    async fn respond(
        &self,
        peer: NodeId,
        signed: &SignedRequest,
        grant: Grant,
    ) -> Result<Response<String>, Failure> {
        let request = signed.request;
        let node = &self.handles.node;
        // A join token admits by itself.
        let is_by_secret = |it: &Secret| it.credential.verifier().id() == signed.credential;
        let config = self.joining.config();
        let policy =
            config.policy.as_ref().filter(|_| config.secret.as_ref().is_some_and(is_by_secret));
        let attestation = signed.attestation.as_deref().unwrap_or_default();
        if let Some(policy) = policy {
            policy.verify(attestation, peer, node.id(), None).map_err(|why| Failure {
                message: format!("it refuses this node: {}", why.message),
                ..why
            })?;
            if signed.is_objection {
                // This node may have joined the sender's cluster since it was sent.
                if node.standing(peer).await?.is_none() {
                    self.joining.on_objection();
                }
            } else if self.joining.is_alone() {
                policy.compare_founding(attestation)?;
            }
        }
        if let Some(response) = self.joining.update(|joiner, now| joiner.on_request(request, now)) {
            return Ok(response);
        }
        let role = match policy {
            Some(policy) => policy.admit(node, peer, attestation).await?,
            None => grant.role,
        };

        // With etcd's flags, each new node needs `member add` instead.
        if policy.is_none() && Applicant::is_stranger(request, node.standing(peer).await?) {
            self.catch_up().await?;
        }

        let applicant = Applicant {
            request,
            state: node.standing(peer).await?,
            is_superseded: policy.is_none() && grant.removals != node.removals().await?,
            needs_seat: self.needs_seat(peer, role).await?,
        };
        match applicant.decide() {
            Decision::Admit => self.admit(peer, signed).await,
            Decision::Enroll => self.enroll(peer, role).await,
            Decision::Refuse(refusal) => Ok(Response::Refused(refusal)),
        }
    }

    /// Syncs with the members that know of every removal.
    async fn catch_up(&self) -> Result<(), Failure> {
        let node = &self.handles.node;
        let stale = |why: Stale| Failure::unreachable(why.to_string());
        let status = node.cluster().status().await.map_err(cluster_failure)?;
        let has_cluster = status.cluster.is_some() && !node.cluster().is_external();
        let freshness =
            Freshness::required(node.id(), has_cluster, status.leader).map_err(stale)?;

        let synced = match freshness {
            Freshness::Current => return Ok(()),
            Freshness::Leader(leader) => node.sync(Some(leader), SYNC_TIMEOUT).await?,
            Freshness::Majority => node.sync(None, SYNC_TIMEOUT).await?,
        };
        let in_sync: Vec<NodeId> =
            synced.iter().filter(|it| it.in_sync).map(|it| it.peer).collect();
        let members = node.status().await?.members;
        let active = members.iter().filter(|it| it.state == State::Active).count();
        freshness.check(&in_sync, active).map_err(stale)
    }

    async fn needs_seat(&self, peer: NodeId, role: JoinRole) -> Result<bool, Failure> {
        let cluster = self.handles.node.cluster();
        if role == JoinRole::None || cluster.is_external() {
            return Ok(false);
        }
        let status = cluster.status().await.map_err(cluster_failure)?;
        Ok(status.cluster.is_some() && status.members.iter().all(|member| member.node != peer))
    }

    async fn admit(
        &self,
        peer: NodeId,
        signed: &SignedRequest,
    ) -> Result<Response<String>, Failure> {
        let (handles, node) = (&self.handles, &self.handles.node);
        let ticket = async || Ok(Response::Ticket(node.ticket(peer).await?.to_string()));
        let _inviting = self.inviting.lock().await;
        if node.standing(peer).await? != Some(State::Active) {
            let mut changes = vec![Change::Invite { node: peer }];
            changes.extend(naming(node, peer, signed.name.as_deref()).await?);
            node.write(changes).await.map_err(|error| write_failure(handles, error))?;
            let subject = format!("{peer} with credential {:08x}", signed.credential);
            audit::log(handles, Audit { action: "admit", subject, frequent: false }).await;
        } else if signed.is_disconnected && is_connected(node, peer).await? {
            bug!(copied_node_is_admitted => return ticket().await);
            // Both would sign entries with one key, and the mesh would discard them.
            let why = "a node with this id is already connected. If this data directory was copied, as \
                       with a machine image, stop this node and delete the directory";
            return Ok(Response::Unavailable(why.to_owned()));
        }
        ticket().await
    }

    async fn enroll(&self, peer: NodeId, role: JoinRole) -> Result<Response<String>, Failure> {
        let seat = match role {
            _ if self.handles.node.cluster().is_external() => return Ok(Response::Enrolled),
            JoinRole::Voter => MemberRole::Voter,
            JoinRole::Learner => MemberRole::Learner,
            JoinRole::None => return Ok(Response::Enrolled),
        };
        let cluster = self.handles.node.cluster();
        let status = cluster.status().await.map_err(cluster_failure)?;
        if status.cluster.is_none() {
            return Ok(Response::NoCluster);
        }

        // An operator may have given it a vote meanwhile.
        if !status
            .members
            .iter()
            .any(|member| member.node == peer && member.seat != MemberRole::Learner)
        {
            cluster.add(peer, seat).await.map_err(cluster_failure)?;
        }
        Ok(Response::Enrolled)
    }
}

fn cluster_failure(error: ClusterError) -> Failure {
    Failure::unreachable(format!("its cluster: {error}"))
}

/// The changes that name the new member `id`. A name that is in use gets the node's short id
/// appended.
pub(super) async fn naming(
    node: &Node,
    id: NodeId,
    wanted: Option<&str>,
) -> Result<Vec<Change>, Failure> {
    let Some(wanted) = wanted else { return Ok(Vec::new()) };
    let (who, taken) = (id.to_string(), names::all(node).await?);
    let is_free =
        |name: &String| names::validate(name).is_ok() && !taken.values().any(|it| it == name);
    let name = [wanted.to_owned(), format!("{wanted}-{}", &who[..4])].into_iter().find(is_free);
    match name.filter(|_| !taken.contains_key(&who)) {
        Some(name) => names::assign(node, &who, &name).await,
        None => Ok(Vec::new()),
    }
}
