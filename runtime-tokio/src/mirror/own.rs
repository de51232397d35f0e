//! The owner's side of mirroring: reports this node's own store to the control plane, and executes
//! the control plane's requests on that store.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::mirror::{Command, Event};
use quorate_core::node::{Contact, Node as Machine};
use quorate_core::store::{Founding, WriteError};
use quorate_core::ticket::MAX_TICKET_CONTACTS;
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::host::{MirrorEdge, ROOM};
use crate::host::handle::{Handle, Stopped};
use crate::node::keep::endpoint_of;
use crate::node::{Node, NodeError};

/// Interval between checks for changes to the store. Each check is a single query to the node's
/// task. Adding a mirror triggers a check immediately.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The state of this node's own store that matters to its mirrors.
#[derive(Clone, Debug, PartialEq, Eq)]
struct OwnStore {
    founding: Founding,
    contacts: Vec<Contact>,
    entries: u64,
    members: Vec<NodeId>,
}

/// A mirror that this node uses: its address, and the store that has admitted it.
#[derive(Clone, Debug)]
struct UsedMirror {
    address: String,
    admitted: Option<Hash>,
}

/// The mirrors that this node uses.
#[derive(Clone, Debug, Default)]
pub(super) struct UsedMirrors {
    all: Arc<Mutex<BTreeMap<NodeId, UsedMirror>>>,
    /// Notified when a mirror is added.
    added: Arc<Notify>,
}

impl UsedMirrors {
    fn with<T>(&self, act: impl FnOnce(&mut BTreeMap<NodeId, UsedMirror>) -> T) -> T {
        act(&mut self.all.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Executes a request from the control plane on this node's own store.
pub(super) async fn answer(
    node: &Node,
    wanted: &UsedMirrors,
    books: &Handle<MirrorEdge>,
    question: Event,
) -> Result<(), Stopped> {
    match question {
        Event::Reach { mirror, address } => {
            let wanting = UsedMirror { address, admitted: None };
            wanted.with(|all| drop(all.insert(mirror, wanting)));
            wanted.added.notify_one();
        }
        Event::Release(mirror) => {
            wanted.with(|all| drop(all.remove(&mirror)));
            let _ = node.stop_dialling(mirror).await;
        }
        Event::Compare { ticket, places } => {
            let hashes = node.hashes_at(places).await.map_err(|_| Stopped)?;
            books.command(Command::Hashes { ticket, hashes }).await?;
        }
        _ => {}
    }
    Ok(())
}

/// Reports this node's store to the control plane whenever it changes, until `stop` is cancelled.
pub(super) async fn watch(
    node: Node,
    wanted: UsedMirrors,
    books: Handle<MirrorEdge>,
    stop: CancellationToken,
) {
    let mut tick = interval(POLL_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reported = None;
    loop {
        let next = async {
            tokio::select! {
                _ = tick.tick() => {}
                () = wanted.added.notified() => {}
            }
        };
        if stop.run_until_cancelled(next).await.is_none() {
            return;
        }
        let Ok(Some(own)) = read_own_store(&node).await else { continue };
        if admit(&node, &wanted, &books, &own).await.is_err() {
            return;
        }
        if reported.as_ref() == Some(&own) {
            continue;
        }
        reported = Some(own.clone());
        let OwnStore { founding, contacts, entries, members } = own;
        let members = books.command(Command::Members(members)).await;
        let own = books.command(Command::Own { founding, contacts, entries }).await;
        if members.and(own).is_err() {
            return;
        }
    }
}

async fn read_own_store(node: &Node) -> Result<Option<OwnStore>, Stopped> {
    let me = node.address().map(|address| Contact { node: node.id(), address: address.to_owned() });
    let read = move |machine: &Machine| {
        let store = machine.store()?;
        let others = machine.contacts().filter(|contact| contact.node != machine.id()).cloned();
        let contacts = me.into_iter().chain(others).take(MAX_TICKET_CONTACTS).collect();
        let members = store.membership().iter().filter(|(_, member)| member.state == State::Active);
        let members = members.map(|(node, _)| *node).collect();
        let (founding, entries) = (store.founding(), store.held());
        Some(OwnStore { founding, contacts, entries, members })
    };
    node.query(read).await
}

/// Admits the mirrors to the store once this node can write, and maintains links to their replicas.
/// Only then are the mirrors asked to hold the store: a mirror dials the members as soon as it
/// opens a store, and members reject a node that they do not know.
async fn admit(
    node: &Node,
    wanted: &UsedMirrors,
    books: &Handle<MirrorEdge>,
    own: &OwnStore,
) -> Result<(), Stopped> {
    let store = own.founding.store();
    let open = |all: &mut BTreeMap<NodeId, UsedMirror>| {
        let open = all.iter().filter(|(_, wanting)| wanting.admitted != Some(store));
        open.map(|(mirror, wanting)| (*mirror, wanting.address.clone())).collect::<Vec<_>>()
    };
    for (mirror, address) in wanted.with(open) {
        let (reception, address) =
            (format!("{address}/{ROOM}"), format!("{address}/{}", endpoint_of(&store)));
        // The mirror may have more of this store than this node does, so contact it before writing
        // anything.
        let met = node.connect_to(vec![Contact { node: mirror, address }]).await;
        met.map_err(|_| Stopped)?;
        let admitted = node.admit_mirror(mirror).await;
        // The mirror may have been released in the meantime.
        if wanted.with(|all| all.contains_key(&mirror)) {
            books.with_edge(move |_, actions| actions.dial(reception, Some(mirror))).await?;
        }
        match admitted {
            // Retry when the node can write again. It is still recovering its own latest entry, or
            // has lost one.
            Err(NodeError::Write(WriteError::CatchingUp | WriteError::Lost { .. })) => continue,
            Err(error) => {
                warn!(mirror = %mirror.short(), %error, "the mirror cannot be admitted to the store");
            }
            Ok(()) => {}
        }
        wanted.with(|all| {
            let wanting = all.get_mut(&mirror);
            wanting.into_iter().for_each(|wanting| wanting.admitted = Some(store));
        });
    }
    Ok(())
}
