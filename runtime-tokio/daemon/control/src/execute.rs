//! Executes requests against a node. The same code serves commands that arrive over the control
//! socket and commands that open the data directory directly.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_bulk::lines::Form;
use quorate_core::contact::is_loopback;
use quorate_core::identity::is_key;
use quorate_core::membership::State;
use quorate_core::node::Disconnect;
use quorate_core::ticket::Ticket;
use quorate_core::watch;
use quorate_runtime_tokio::Node;
use quorate_runtime_tokio::node::NodeError;
use quorate_runtime_tokio::node::read::Keys;
use quorate_runtime_tokio::node::watch::{Update, WatchError};

use super::address;
use super::audit;
use super::failures::{node_failure, write_failure};
use super::handles::{NodeHandles, Replies, send};
use super::ids::full_id;
#[doc(hidden)]
pub use super::list::check_complete;
use super::list::list;
use super::nodes::{check_not_removed, resolve, resolve_strictly};
use super::protocol::key::KeyRequest;
use super::protocol::{Blob, Failure, Pattern, Reply, Request};
use super::redaction;
use super::token::is_listed;
use super::writing::{change, is_open};
use super::{
    aliases, app, backup, blob_stream, cluster, doctor, event, import, joining, mirror, proof,
    recorder, refusals, report, rollout, service, snapshot, store, stores, token, zone,
};
use crate::boxed::boxed;

/// The future of a request in progress. Boxed, so that the compiler need not analyse the futures of
/// all request types at every place where one is awaited.
pub type Executing = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Executes `request`. The last reply is always [`Reply::End`] or [`Reply::Failure`].
pub fn execute(handles: Arc<NodeHandles>, request: Request, replies: Replies) -> Executing {
    // The future may be moved to another task.
    let work = audit::inherit(execute_and_audit(handles, request, replies));
    Box::pin(redaction::scope(redaction::is_concealed(), work))
}

async fn execute_and_audit(handles: Arc<NodeHandles>, request: Request, replies: Replies) {
    let audited = request.properties().audit;
    let done = audit::around(&handles, audited, perform(&handles, request, &replies)).await;
    let last = match done {
        Ok(()) => Reply::End,
        Err(failure) => Reply::Failure(redaction::filter(failure)),
    };
    // Sending fails only if the client has disconnected.
    let _ = replies.send(last).await;
}

#[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
async fn perform(
    handles: &NodeHandles,
    request: Request,
    replies: &Replies,
) -> Result<(), Failure> {
    if let Some(joining) = &handles.joining
        && (request.changes() || request.properties().needs_running_node)
    {
        joining.wait_after_start().await;
    }
    is_open(handles, &request)?;
    let node = &handles.node;
    match request {
        Request::Put { .. }
        | Request::Delete { .. }
        | Request::CounterAdd { .. }
        | Request::CounterSet { .. }
        | Request::SetAdd { .. }
        | Request::SetRemove { .. }
        | Request::SetChange { .. }
        | Request::Batch { .. } => {
            send(replies, Reply::Written(change(handles, request, None).await?)).await
        }
        Request::PutLong { .. } => {
            unreachable!("blob uploads are handled by the transport that receives them")
        }
        Request::GetLong { reference, from, to } => {
            blob_stream::read(handles, reference, (from, to), replies).await
        }
        Request::Get { key } => get(node, &key, replies).await,
        Request::List { prefix, from, to, limit, lines, plain } => {
            let keys = Keys { prefix: prefix.0, from: from.map(|b| b.0), to: to.map(|b| b.0) };
            let form = lines.then_some(if plain { Form::Plain } else { Form::Json });
            list(node, keys, limit.unwrap_or(u64::MAX), form, replies).await
        }
        Request::History { key, limit } => versions(node, &key, Some(limit), replies).await,
        Request::Heads { key } => versions(node, &key, None, replies).await,
        Request::Watch { pattern } => watch(node, pattern, replies).await,
        Request::Import { .. } | Request::ImportPage { .. } => {
            import::answer(handles, request, replies).await
        }
        Request::Invite { node: invited, mirror, plaintext } => {
            if mirror && !plaintext {
                mirror::stores::check_store(None, &handles.node).await?;
            }
            send(replies, invite(handles, &invited, mirror).await?).await
        }
        Request::Join { ticket } => send(replies, join(handles, &ticket).await?).await,
        Request::Remove { node: removed, leave } => {
            let already = remove(handles, &removed, leave).await?;
            send(replies, already).await
        }
        Request::Sync { node: peer, limit_ms } => sync(handles, peer, limit_ms, replies).await,
        Request::Store { ask } => boxed(|| store::answer(handles, ask, replies)).await,
        Request::Snapshot { ask } => boxed(|| snapshot::answer(handles, ask, replies)).await,
        Request::Token { ask } => token::answer(handles, ask, replies).await,
        Request::Names { ask } => aliases::answer(handles, ask, replies).await,
        Request::Ping => Ok(()),
        Request::Status { quick } => {
            let status =
                stores::unless_disk_stalls(handles, Box::pin(status(handles, quick))).await??;
            send(replies, Reply::Status(Box::new(status))).await
        }
        Request::Peers => peers(node, replies).await,
        Request::Doctor { trust_disk } => {
            boxed(|| doctor::examine(handles, trust_disk, replies)).await
        }
        Request::Scrub { since_ms } => {
            boxed(|| crate::scrub::answer(handles, since_ms, replies)).await
        }
        Request::Cluster { timeout_ms, ask } => {
            cluster::stream(handles, timeout_ms, *ask, replies).await
        }
        Request::Rollout { ask } => boxed(|| rollout::answer(handles, ask, replies)).await,
        Request::Mirror { ask } => boxed(|| mirror::answer(handles, ask, replies)).await,
        Request::App { timeout_ms, ask } => {
            boxed(|| app::answer(handles, timeout_ms, *ask, replies)).await
        }
        Request::Service { timeout_ms, ask } => {
            service::answer(handles, timeout_ms, ask, replies).await
        }
        Request::Zone { ask } => boxed(|| zone::answer(handles, ask, replies)).await,
        Request::Backup { ask } => boxed(|| backup::answer(handles, ask, replies)).await,
        Request::Key { ask } => send(replies, key(handles, ask).await?).await,
        Request::JoinToken { ask } => joining::tokens::answer(handles, ask, replies).await,
        Request::Audit { query } => audit::answer(handles, *query, replies).await,
        Request::Root { publish } => send(replies, proof::root(handles, publish).await?).await,
        Request::Prove { key, prefix } => {
            send(replies, proof::prove(handles, key, prefix).await?).await
        }
        Request::Capture => recorder::capture(handles, replies).await,
        Request::Isolate { isolated } => isolate(handles, isolated).await,
        Request::Dev { ask } => crate::dev::answer(handles, ask, replies).await,
        Request::Event { ask } => event::answer(handles, ask, replies).await,
    }
}

/// Cuts the node off from its peers, or reconnects it.
async fn isolate(handles: &NodeHandles, isolated: bool) -> Result<(), Failure> {
    handles.joining.iter().for_each(|joining| joining.streams().isolate(isolated));
    if !isolated {
        for contact in handles.node.contacts().await? {
            // Unblocking also resets the pause between connection attempts.
            handles.node.block(contact.node, false).await?;
        }
    }
    Ok(())
}

async fn status(handles: &NodeHandles, quick: bool) -> Result<crate::protocol::StatusDoc, Failure> {
    let mut status = stores::status(handles, quick).await?;
    status.restoring = crate::backup::is_restoring(handles);
    status.split = cluster::split::describe(handles).await;
    status.health = match handles.running {
        true if quick => None,
        true => Some(Box::pin(crate::health::assess(handles, &status)).await?),
        false => crate::health::of_stopped_node(handles),
    };
    Ok(status)
}

async fn peers(node: &Node, replies: &Replies) -> Result<(), Failure> {
    let (peers, metrics) = node.peers().await?;
    let disconnects = node.let_go().await?.into_iter().collect();
    for peer in report::peers(peers, &disconnects, &metrics) {
        send(replies, Reply::Peer(Box::new(peer))).await?;
    }
    Ok(())
}

async fn get(node: &Node, key: &Blob, replies: &Replies) -> Result<(), Failure> {
    let snapshot = node.snapshot().await?;
    match snapshot.get(&key.0).await? {
        Some(item) => send(replies, Reply::Item(item.into())).await,
        None => Err(nothing_at(node, key).await?),
    }
}

/// Sends up to `limit` versions from the history of `key`, or its heads if `limit` is `None`.
async fn versions(
    node: &Node,
    key: &Blob,
    limit: Option<u64>,
    replies: &Replies,
) -> Result<(), Failure> {
    let snapshot = node.snapshot().await?;
    let versions = match limit {
        Some(limit) => snapshot.history(&key.0, usize::try_from(limit).unwrap_or(usize::MAX)).await,
        None => snapshot.heads(&key.0).await,
    };
    let versions = versions?;
    if versions.is_empty() {
        return Err(nothing_at(node, key).await?);
    }
    for version in versions {
        send(replies, Reply::Version(Box::new(version.into()))).await?;
    }
    Ok(())
}

async fn watch(node: &Node, pattern: Pattern, replies: &Replies) -> Result<(), Failure> {
    let pattern = match pattern {
        Pattern::Key(key) => watch::Pattern::Key(key.0.into()),
        Pattern::Prefix(prefix) => watch::Pattern::Prefix(prefix.0.into()),
        Pattern::Glob(glob) => watch::Pattern::Glob(glob.0.into()),
    };
    let prefix = pattern.prefix().to_vec();
    check_complete(node).await?;
    let mut watcher = node.watch(pattern).await?;
    loop {
        let update = watcher.next().await.map_err(|error| match error {
            WatchError::TooMany => Failure::refused(error.to_string()),
            WatchError::Node(error) => node_failure(error),
        })?;
        let key = match &update {
            Update::Now(item) => Some(&item.key),
            Update::Changed { key, .. } => Some(key),
            Update::Live | Update::Lagged => None,
        };
        if key.is_none_or(|key| is_listed(key, &prefix)) {
            send(replies, Reply::Update(update.into())).await?;
        }
    }
}

async fn sync(
    handles: &NodeHandles,
    peer: Option<String>,
    limit_ms: u64,
    replies: &Replies,
) -> Result<(), Failure> {
    let node = &handles.node;
    let peer = match peer {
        // Node aliases are stored in the main store.
        Some(peer) => Some(resolve(handles.first.as_ref().unwrap_or(node), &peer).await?),
        None => None,
    };
    let limit = Duration::from_millis(limit_ms);
    let mut synced = node.sync(peer, limit).await?;
    stores::sync_secondary(handles, &mut synced, peer, limit).await?;
    if synced.is_empty() {
        let problem = match peer {
            None => "no other node is connected".to_owned(),
            Some(peer) => format!("{} is not connected", peer.short()),
        };
        let status = node.status().await?.node;
        let is_member = match peer.filter(|peer| *peer != node.id()) {
            Some(peer) => node.standing(peer).await? == Some(State::Active),
            None => false,
        };
        let (peers, _) = node.peers().await?;
        if status.large && is_member && peers.iter().any(|peer| peer.open) {
            let message = format!(
                "{problem}: in a large mesh each node connects to only a few neighbours. Run \
                 `quorate sync` without a node to sync with those"
            );
            return Err(Failure::unreachable(message));
        }
        let why = status.disconnected.into_keys();
        let refused = why.filter_map(|why| match why {
            Disconnect::RefusedBy(reason) => Some(format!("; a peer refused this node: {reason}")),
            _ => None,
        });
        let refused: String = refused.collect();
        let message = format!("{problem}{refused}; see `quorate peers` for details");
        return Err(Failure::unreachable(message));
    }
    let late = synced.iter().filter(|one| !one.in_sync && !one.full).count();
    let blobs = match synced.iter().any(|one| one.in_sync) {
        true => stores::sync_blobs(handles, peer, limit).await?,
        false => 0,
    };
    let missing_blobs = Some(blobs as u64).filter(|it| *it > 0);
    for one in synced {
        let (node, in_sync, full) = (one.peer.to_string(), one.in_sync, one.full);
        send(replies, Reply::Synced { node, in_sync, full, missing_blobs }).await?;
    }
    if late > 0 {
        let message = format!("{late} of the peers did not finish syncing within {limit_ms} ms");
        return Err(Failure::unreachable(message));
    }
    Ok(())
}

/// Returns the not-found failure for `key`. The message notes if this node cannot decrypt some of
/// the store's entries.
pub async fn nothing_at(node: &Node, key: &Blob) -> Result<Failure, Failure> {
    let mut message = format!("key `{}` not found", String::from_utf8_lossy(&key.0));
    if node.lacks_records().await? {
        message +=
            ", but it may exist: the log is damaged, and is not repaired yet; see `quorate doctor`";
        return Ok(Failure::storage(message));
    }
    let sealing = node.sealing().await?;
    let unread = sealing.map_or(0, |sealing| sealing.sealed + sealing.opening);
    if unread > 0 {
        message += &format!(
            ", but it may exist: this node cannot decrypt {unread} of the store's entries"
        );
    }
    Ok(Failure::not_found(message))
}

/// Invites the node with the given id, as a member or as a mirror, and returns the ticket.
async fn invite(handles: &NodeHandles, text: &str, mirror: bool) -> Result<Reply, Failure> {
    let invited = match full_id(text) {
        Ok(id) => id,
        // A node that is already known may also be given by alias or id prefix.
        Err(wrong) => {
            let resolved = resolve(handles.first.as_ref().unwrap_or(&handles.node), text).await;
            resolved.map_err(|_| wrong)?
        }
    };
    if invited == handles.node.id() {
        return Err(Failure::usage(
            "that is this node's own id: run `quorate id` on the node that you want to invite",
        ));
    }
    if !is_key(&invited) {
        let message =
            format!("`{invited}` is not a valid node id: it is not an Ed25519 public key");
        return Err(Failure::usage(message));
    }
    if let (Some(main), false) = (&handles.first, mirror) {
        check_not_removed(main, invited).await?;
    }
    let is_first = !mirror && joining::own_name::is_first_invitation(handles).await?;
    let ticket = match mirror {
        false => handles.node.invite(invited).await,
        true => handles.node.invite_mirror(invited).await,
    };
    let ticket = ticket.map_err(|error| write_failure(handles, error))?;
    if is_first {
        joining::own_name::request(handles);
    }
    let local = ticket.contacts.iter().all(|contact| is_loopback(&contact.address));
    Ok(Reply::Ticket { ticket: ticket.to_string(), node: invited.to_string(), local })
}

async fn join(handles: &NodeHandles, ticket: &str) -> Result<Reply, Failure> {
    let node = &handles.node;
    let ticket = ticket.parse::<Ticket>().map_err(|error| Failure::usage(error.to_string()))?;
    // A member may join again for new addresses, and a founder to recover its store from a mirror.
    let founding = node.quick_status().await?.founding;
    let is_new = founding != Some(ticket.founding) && ticket.founding.founder != node.id();
    if let Some(own) = ticket.contacts.iter().find(|it| is_new && it.node == node.id()) {
        address::check_is_only_guest(handles, &own.address).await?;
    }
    let store = node.join(ticket).await?;
    if is_new {
        joining::own_name::request(handles);
    }
    Ok(Reply::Joined { store: store.to_string() })
}

/// Without the founder nobody could approve a new key, so revoking one that it invited is a removal.
async fn key(handles: &NodeHandles, ask: KeyRequest) -> Result<Reply, Failure> {
    if let KeyRequest::Revoke { node, since_ms: None, key_file: None } = &ask
        && handles.first.is_none()
        && crate::keys::has_lost_founder(handles).await?
        && let revoked = resolve_strictly(&handles.node, node).await?
        && joining::expulsion::plan(handles, revoked).await?.is_some()
    {
        return remove(handles, node, false).await;
    }
    crate::keys::answer(handles, ask).await.map(Reply::Key)
}

/// Removes the member identified by `text` from the mesh. Removing this node itself requires
/// `leave`.
async fn remove(handles: &NodeHandles, text: &str, leave: bool) -> Result<Reply, Failure> {
    let node = &handles.node;
    let removed = resolve_strictly(node, text).await?;
    if removed == node.id() && !leave {
        let message = "that is this node, which would leave the mesh and could never write again: pass --leave to confirm";
        return Err(Failure::refused(message));
    }
    if removed != node.id() && leave {
        let message = format!("{removed} is another node: --leave applies only to this node");
        return Err(Failure::usage(message));
    }
    let members = node.status().await?.members;
    let Some(member) = members.into_iter().find(|member| member.node == removed) else {
        let message = format!("{removed} is not a member; `quorate status` lists the members");
        return Err(Failure::not_found(message));
    };
    let already = member.state == State::Removed;
    if let Some(ends) = joining::expulsion::plan(handles, removed).await? {
        joining::expulsion::expel(handles, removed, ends).await?;
    } else if !already {
        if leave {
            stores::hand_over(handles).await?;
        }
        node.remove(removed).await.map_err(|error| match error {
            NodeError::Votes { node: voter, error } => {
                refusals::still_votes(node.id(), voter, &error)
            }
            error => write_failure(handles, error),
        })?;
    }
    let cut_off = node.cluster().cut_off().await;
    let votes = cut_off.is_ok_and(|cut_off| cut_off.contains(&removed));
    Ok(Reply::Removed { node: removed.to_string(), already, votes })
}
