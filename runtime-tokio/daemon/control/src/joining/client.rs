//! Sends this node's requests to the seeds, and founds or joins the mesh.

use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use quorate_core::bootstrap::{Action, REQUEST_TIMEOUT_MS, Refusal, Request, Response, Stage};
use quorate_core::machine::{NodeId, bug};
use quorate_core::node::JoinError;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::task;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{info, warn};

use super::wire::{self, ROOM, SignedRequest, SignedResponse};
use super::{server, state};
use crate::failures::node_failure;
use crate::handles::NodeHandles;
use crate::joining_state::{Joining, REPLACE_MEMBER};
use crate::protocol::Failure;

/// Shortest and longest time between two log lines about the progress.
const LOG_EVERY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

/// Runs until the node has joined, or cannot.
pub(super) async fn run(handles: &Arc<NodeHandles>, joining: &Joining) -> Result<(), Failure> {
    let (mut requests, mut changes) = (JoinSet::new(), joining.changes());
    let mut logged = (Instant::now(), String::new());
    while let Some(progress) = joining.progress() {
        if logged.0.elapsed() >= if progress == logged.1 { LOG_EVERY.1 } else { LOG_EVERY.0 } {
            warn!("{progress}");
            logged = (Instant::now(), progress);
        }
        while requests.try_join_next().is_some() {}
        let (action, deadline) = {
            let mut joiner = joining.joiner();
            (joiner.poll(joining.now()), joiner.deadline())
        };
        let stored = match action {
            None => {
                let until = joining.instant(deadline.unwrap_or_default());
                let _ = timeout_at(until, changes.changed()).await;
                continue;
            }
            Some(Action::Send { address, attempt, request }) => {
                requests.spawn(task::boxed(send(
                    Arc::clone(handles),
                    joining.clone(),
                    address,
                    attempt,
                    request,
                )));
                continue;
            }
            Some(Action::GiveUp(why)) => return Err(refused(joining, why)),
            Some(Action::Found) => found(handles, joining).await,
            Some(Action::Join(ticket)) => join(handles, &ticket).await,
            Some(Action::Finish) => state::set_enrolling(&handles.data, false),
        };
        stored?;
        let stage = state::read(&handles.node, &handles.data).await?;
        if stage == Stage::Done {
            info!("this node has finished joining");
        }
        joining.update(|joiner, now| joiner.on_stored(stage, now));
    }
    name_founder(handles, joining).await
}

fn refused(joining: &Joining, why: Refusal) -> Failure {
    let remedy = match why {
        Refusal::AddressTaken => {
            let message = format!("refusing to found a second cluster: {why}. {REPLACE_MEMBER}");
            return Failure::refused(message);
        }
        Refusal::Credential if joining.config().policy.is_some() => {
            "Start all members with etcd's flags, and with the same QUORATE_SECRET_FILE or none"
        }
        Refusal::Credential => {
            "Give --secret-file the same secret as on those hosts, or a token from `quorate \
             join-token create`"
        }
        Refusal::Superseded => {
            "Run `quorate join-token create` on a member, with `--role voter` to replace a voter, and \
             put the token into the file of --secret-file"
        }
        _ => "Start with an empty data directory to join as a new node",
    };
    let seeds = joining.config().seeds.join(", ");
    Failure::refused(format!("cannot join through {seeds}: {why}. {remedy}"))
}

async fn found(handles: &NodeHandles, joining: &Joining) -> Result<(), Failure> {
    // The cluster comes first: it is the durable record that this node has founded the mesh.
    let failed = |error| Failure::failed(format!("cannot found a cluster: {error}"));
    state::set_enrolling(&handles.data, true)?;
    if handles.node.cluster().is_external() {
        state::set_founded(&handles.data)?;
    } else if let Some(policy) = &joining.config().policy {
        policy.found(&handles.node).await?;
    } else {
        handles.node.cluster().init().await.map_err(failed)?;
    }
    info!("all hosts have started: founded the mesh and the cluster");
    name_founder(handles, joining).await
}

/// Names the founder, also after a crash while it founded. Other nodes are named when they are admitted.
async fn name_founder(handles: &NodeHandles, joining: &Joining) -> Result<(), Failure> {
    if joining.config().seeds.is_empty() || !state::is_enrolling(&handles.data) {
        return Ok(());
    }
    let name = joining.config().name.as_deref();
    let changes = server::naming(&handles.node, handles.node.id(), name).await?;
    if !changes.is_empty()
        && let Err(error) = handles.node.write(changes).await
    {
        warn!(%error, "cannot name this node: use `quorate name`");
    }
    state::set_enrolling(&handles.data, false)
}

async fn join(handles: &NodeHandles, ticket: &str) -> Result<(), Failure> {
    let invalid = |error| Failure::failed(format!("a seed sent a bad ticket: {error}"));
    let ticket = ticket.parse().map_err(invalid)?;
    state::set_enrolling(&handles.data, true)?;
    match handles.node.join(ticket).await {
        Ok(mesh) => {
            info!(%mesh, "joined the mesh");
            Ok(())
        }
        // A founder that was restored from its key counts as alone until it has synced the members.
        Err(NodeError::Join(JoinError::AlreadyJoined)) => Ok(()),
        Err(NodeError::Join(JoinError::HasEntries { .. })) => {
            let me = handles.node.id().short().to_string();
            let more =
                format!(". The mesh has admitted this node: run `quorate remove {me}` there");
            Err(state::has_data(&handles.data, &more))
        }
        Err(error) => Err(node_failure(error)),
    }
}

async fn send(
    handles: Arc<NodeHandles>,
    joining: Joining,
    address: String,
    attempt: u64,
    request: Request,
) {
    let exchange = exchange(&handles, &joining, &address, request);
    // The joiner has the same timeout, and repeats the request.
    let Ok(outcome) = timeout(Duration::from_millis(REQUEST_TIMEOUT_MS), exchange).await else {
        return;
    };
    let (from, response) = match outcome {
        Ok((from, response)) => (Some(from), response),
        Err(error) => {
            let advice = match loopback_advice(&handles, &address).await {
                Some(advice) => advice,
                None => family_advice(&handles, &address).await.unwrap_or_default(),
            };
            (None, Response::Unavailable(format!("{error}{advice}")))
        }
    };
    joining.update(|joiner, now| joiner.on_response(attempt, from, response, now));
}

/// Returns advice if the seed's name resolves to a loopback address, on which this node does not
/// listen. Debian and Ubuntu map a host's own name to 127.0.1.1.
async fn loopback_advice(handles: &NodeHandles, seed: &str) -> Option<String> {
    let own: SocketAddr = handles.node.listens()?.parse().ok()?;
    if own.ip().is_unspecified() || seed.parse::<SocketAddr>().is_ok() {
        return None;
    }
    let found = Vec::from_iter(tokio::net::lookup_host(seed).await.ok()?);
    let is_other = |it: &SocketAddr| it.ip().is_loopback() && it.ip() != own.ip();
    let first = found.first().filter(|_| found.iter().all(is_other))?;
    Some(format!(
        " (this name resolves to the loopback address {} here, but this node listens on {own}: \
         correct /etc/hosts, or start the node with --advertise {seed} if it is this host's name)",
        first.ip()
    ))
}

/// Returns advice if the seed has only IPv6 addresses, while nodes are set to listen on IPv4.
async fn family_advice(handles: &NodeHandles, seed: &str) -> Option<String> {
    bug!(ipv6_seeds_get_no_advice => return None);
    let own: SocketAddrV4 = handles.node.listens()?.parse().ok()?;
    let is_ipv6 = tokio::net::lookup_host(seed).await.ok()?.all(|address| address.is_ipv6());
    is_ipv6.then(|| {
        format!(" (it has only IPv6 addresses: start the nodes with --listen [::]:{})", own.port())
    })
}

pub(super) async fn sign(
    handles: &NodeHandles,
    joining: &Joining,
    to: NodeId,
    request: Request,
) -> io::Result<SignedRequest> {
    let me = handles.node.id();
    let config = joining.config();
    let secret = config.secret.as_ref().ok_or_else(|| io::Error::other("there is no secret"))?;
    let failed = |failure: Failure| io::Error::other(failure.message);
    let attestation = config.policy.as_ref().map(|policy| policy.attest(me, to));
    Ok(SignedRequest {
        credential: secret.credential.verifier().id(),
        proof: secret.credential.prove(me, to),
        request,
        name: config.name.clone(),
        is_disconnected: !server::is_connected(&handles.node, to).await.map_err(failed)?,
        is_objection: false,
        attestation: attestation.transpose().map_err(failed)?,
    })
}

async fn exchange(
    handles: &NodeHandles,
    joining: &Joining,
    address: &str,
    request: Request,
) -> io::Result<(NodeId, Response<String>)> {
    let (me, config) = (handles.node.id(), joining.config());
    let credential = &config.secret.as_ref().expect("--join requires a secret").credential;
    // Behind NAT a node may be unable to reach its own public address.
    let opened = match handles.node.address() == Some(address) {
        true => None,
        false => joining.streams().open_any(&format!("{address}/{ROOM}")).await?,
    };
    let Some((seed, mut stream)) = opened else {
        return Ok((me, Response::Unavailable(String::new())));
    };
    wire::write(&mut stream, &sign(handles, joining, seed, request).await?).await?;
    let answer = wire::read(&mut stream).await.map_err(|_| {
        io::Error::other("it closed the connection: it is starting, or runs an older version")
    });
    let SignedResponse { proof, response, attestation } = answer?;
    if !proof.is_some_and(|proof| credential.check(proof, me, seed)) {
        return Ok((seed, Response::Refused(Refusal::Credential)));
    }
    if let Some(policy) = &config.policy {
        let verified = policy.verify(&attestation.unwrap_or_default(), seed, me, Some(address));
        verified.map_err(|failure| io::Error::other(failure.message))?;
    }
    if matches!(request, Request::Enroll { .. }) && !matches!(response, Response::Enrolled) {
        // The ticket has the addresses that members advertise, which may not be reachable from here.
        let _ = handles.node.found_at(address.to_owned()).await;
    }
    Ok((seed, response))
}
