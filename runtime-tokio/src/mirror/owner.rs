//! The owner's side of mirroring: reports this node's own stores to the control plane, and executes
//! the control plane's requests on them.

mod succession;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;
use quorate_mesh::ticket::MAX_TICKET_CONTACTS;
use quorate_mirror::audit::EntryPosition;
use quorate_mirror::{Command, Event, Selection};
use quorate_node::{Contact, Node as Machine};
use quorate_store::hash::Hash;
use quorate_store::membership::State;
use quorate_store::store::{Founding, WriteError};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::host::{MirrorDelegate, ROOM};
use super::listing::{self, BlobStatuses};
use crate::host::handle::{Handle, Stopped};
use crate::net::streams::Streams;
use crate::node::mirrored::endpoint_of;
use crate::node::stores::Stores;
use crate::node::{Node, NodeError};
use crate::task;

/// Interval between checks for changes to the stores. Adding a mirror triggers a check immediately.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum wait for a secondary store to admit a mirror. It may be behind its write fence.
const ADMIT_WITHIN: Duration = Duration::from_millis(500);
/// Maximum number of audits that read blobs at the same time.
const MAX_AUDITS: usize = 8;

/// The state of one of this node's stores that matters to its mirrors.
#[derive(Clone, Debug, PartialEq, Eq)]
struct OwnStore {
    founding: Founding,
    contacts: Vec<Contact>,
    entries: u64,
    members: Vec<NodeId>,
    mirrors: BTreeSet<NodeId>,
}

/// A mirror that this node uses: its address, and the main store that has admitted it.
#[derive(Clone, Debug)]
struct UsedMirror {
    address: String,
    admitted: Option<Hash>,
}

/// An open secondary store.
#[derive(Debug)]
struct Secondary {
    node: Node,
    /// The change of the store, and the choice of mirrors, that the last report reflects.
    reported: Option<(u64, Choices)>,
    /// The mirrors that were last reported to keep it.
    mirrors: BTreeSet<NodeId>,
    founding: Founding,
    _listing: AbortOnDropHandle<()>,
}

/// The address of each mirror in use, and the stores that it is to keep.
type Choices = Arc<SortedMap<NodeId, (String, Selection)>>;

/// The owner's side of mirroring.
#[derive(Debug)]
pub(super) struct Owner {
    main: Node,
    accounting: Handle<MirrorDelegate>,
    streams: Streams,
    pub(super) blobs: BlobStatuses,
    mirrors: Mutex<SortedMap<NodeId, UsedMirror>>,
    /// The node's secondary stores, once they are known.
    pub(super) stores: Mutex<Option<Stores>>,
    /// Notified when a mirror is added or changed.
    pub(super) changed: Notify,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Owner {
    pub(super) fn new(
        main: Node,
        accounting: Handle<MirrorDelegate>,
        streams: Streams,
    ) -> Arc<Owner> {
        let (blobs, mirrors, stores, changed) = Default::default();
        Arc::new(Owner { main, accounting, streams, blobs, mirrors, stores, changed })
    }

    /// Executes a request from the control plane. Audits run in `audits`.
    pub(super) async fn answer(self: &Arc<Owner>, question: Event, audits: &mut JoinSet<()>) {
        match question {
            Event::Reach { mirror, address } => {
                lock(&self.mirrors).insert(mirror, UsedMirror { address, admitted: None });
                self.changed.notify_one();
            }
            Event::Release(mirror) => {
                lock(&self.mirrors).remove(&mirror);
                lock(&self.blobs).retain(|(_, at), _| *at != mirror);
                let _ = self.main.stop_dialling(mirror).await;
                for (_, node) in self.open_stores().into_values() {
                    let _ = node.stop_dialling(mirror).await;
                }
            }
            Event::Compare { ticket, places } => {
                while audits.try_join_next().is_some() {}
                if audits.len() >= MAX_AUDITS {
                    audits.join_next().await;
                }
                let owner = Arc::clone(self);
                audits.spawn(task::boxed(async move { drop(owner.audit(ticket, places).await) }));
            }
            _ => {}
        }
    }

    /// Audits a store's blobs, and then supplies the hashes for the audit of its entries.
    async fn audit(&self, ticket: u64, places: Vec<EntryPosition>) -> Result<(), NodeError> {
        let Some((mirror, store)) = self.accounting.query(move |it, _| it.audited(ticket)).await?
        else {
            return Ok(());
        };
        let node =
            self.open_stores().remove(&store).map_or_else(|| self.main.clone(), |(_, it)| it);
        let command = match listing::audit(&node, &self.streams, mirror).await {
            Ok(true) => Command::BlobsMissing(ticket),
            Ok(false) => Command::Hashes { ticket, hashes: node.hashes_at(places).await? },
            Err(error) => {
                // Without hashes, the outcome is unknown.
                debug!(mirror = %mirror.short(), %error, "cannot audit the blobs of a mirror");
                Command::Hashes { ticket, hashes: Vec::new() }
            }
        };
        Ok(self.accounting.command(command).await?)
    }

    fn open_stores(&self) -> SortedMap<Hash, (Founding, Node)> {
        let all = lock(&self.stores).as_ref().map_or_default(Stores::kept);
        let open =
            all.into_iter().filter_map(|it| Some((it.declared.founding, it.opened.ok()?.node)));
        open.map(|(founding, node)| (founding.store(), (founding, node))).collect()
    }

    /// Reports this node's stores to the control plane whenever they change, until that stops.
    pub(super) async fn watch(&self) -> Result<(), Stopped> {
        let _listing = self.list_blobs(&self.main);
        let (mut reported, mut secondary) = (None, SortedMap::new());
        loop {
            if let Ok(Some(own)) = read_store(&self.main).await {
                self.admit(&own).await?;
                if reported.as_ref() != Some(&own) {
                    let OwnStore { founding, contacts, entries, members, .. } = own.clone();
                    self.accounting.command(Command::Members(members)).await?;
                    self.accounting.command(Command::Own { founding, contacts, entries }).await?;
                }
                self.report_secondary(&mut secondary, &reported.insert(own).mirrors).await?;
            }
            let _ = timeout(POLL_INTERVAL, self.changed.notified()).await;
        }
    }

    fn list_blobs(&self, node: &Node) -> AbortOnDropHandle<()> {
        let listing = listing::follow(node.clone(), self.streams.clone(), Arc::clone(&self.blobs));
        AbortOnDropHandle::new(task::spawn(listing))
    }

    /// Admits the mirrors to the main store once this node can write, and maintains links to their
    /// replicas. Only then are the mirrors asked to hold the store: a mirror dials the members as
    /// soon as it opens a store, and members reject a node that they do not know.
    async fn admit(&self, own: &OwnStore) -> Result<(), Stopped> {
        let (store, mut new) = (own.founding.store(), lock(&self.mirrors).clone());
        new.retain(|_, used| used.admitted != Some(store));
        for (mirror, UsedMirror { address, .. }) in new {
            // The mirror may have more of this store than this node does, so contact it before writing
            // anything.
            let replica =
                Contact { node: mirror, address: format!("{address}/{}", endpoint_of(&store)) };
            self.main.connect_to(vec![replica]).await.map_err(|_| Stopped)?;
            let admitted = self.main.admit_mirror(mirror, false).await;
            // The mirror may have been released in the meantime.
            if lock(&self.mirrors).contains_key(&mirror) {
                let reception = format!("{address}/{ROOM}");
                self.accounting
                    .with_delegate(move |_, actions| actions.dial(reception, Some(mirror)))
                    .await?;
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
            lock(&self.mirrors).entry(mirror).and_modify(|used| used.admitted = Some(store));
        }
        Ok(())
    }

    /// Admits the chosen mirrors to the secondary stores, and reports those that have changed.
    /// `admitted` are the main store's mirrors.
    async fn report_secondary(
        &self,
        known: &mut SortedMap<Hash, Secondary>,
        admitted: &BTreeSet<NodeId>,
    ) -> Result<(), Stopped> {
        let (open, admitted) = (self.open_stores(), admitted.clone());
        let choose = move |machine: &quorate_mirror::Mirror, _: &mut MirrorDelegate| {
            let used = machine.sides().map(|side| &side.using);
            let used = used.filter(|it| admitted.contains(&it.mirror) && !it.leaving);
            used.map(|it| (it.mirror, (it.address.clone(), machine.selection(&it.mirror))))
                .collect()
        };
        let choices: Choices = Arc::new(self.accounting.query(choose).await?);
        // A store that has closed keeps its lease until it expires, as a backup of an archived one.
        known.retain(|store, it| open.contains_key(store) && !it.node.has_stopped());
        for (store, (founding, node)) in open {
            let secondary = known.entry(store).or_insert_with(|| Secondary {
                _listing: self.list_blobs(&node),
                node,
                reported: None,
                mirrors: BTreeSet::new(),
                founding,
            });
            let state = (*secondary.node.changes().borrow(), Arc::clone(&choices));
            let is_unused =
                secondary.mirrors.is_empty() && !choices.values().any(|it| it.1.contains(&store));
            if !is_unused && secondary.reported.as_ref() != Some(&state) {
                let is_done = self.report(secondary, &choices).await?;
                secondary.reported = is_done.then_some(state);
            }
        }
        Ok(())
    }

    /// Reports one secondary store. Returns whether all of its mirrors are admitted.
    async fn report(&self, secondary: &mut Secondary, choices: &Choices) -> Result<bool, Stopped> {
        let (node, store) = (&secondary.node, secondary.founding.store());
        let (mut mirrors, mut is_done) = (BTreeSet::new(), true);
        for (mirror, (address, chosen)) in choices.iter().filter(|(_, it)| it.1.contains(&store)) {
            if !secondary.mirrors.contains(mirror) {
                match self.main.withholds(node, *mirror, chosen).await {
                    Ok(false) => {}
                    // The store's next change, or another choice, repeats this check.
                    Ok(true) => continue,
                    Err(_) => return Ok(false),
                }

                let replica = Contact {
                    node: *mirror,
                    address: format!("{address}/{}", endpoint_of(&store)),
                };
                let admitted = timeout(ADMIT_WITHIN, node.admit_mirror(*mirror, true)).await;
                if !matches!(admitted, Ok(Ok(()))) || node.connect_to(vec![replica]).await.is_err()
                {
                    is_done = false;
                    continue;
                }
            }
            mirrors.insert(*mirror);
        }
        let Ok(Some(OwnStore { founding, contacts, entries, .. })) = read_store(node).await else {
            return Ok(false);
        };
        secondary.mirrors.clone_from(&mirrors);
        self.accounting
            .command(Command::Secondary { founding, contacts, entries, mirrors })
            .await?;
        Ok(is_done)
    }
}

async fn read_store(node: &Node) -> Result<Option<OwnStore>, Stopped> {
    let me = node.address().map(|address| Contact { node: node.id(), address: address.to_owned() });
    let read = move |machine: &Machine| {
        let store = machine.store()?;
        let others = machine.contacts().filter(|contact| contact.node != machine.id()).cloned();
        let contacts = me.into_iter().chain(others).take(MAX_TICKET_CONTACTS).collect();
        let in_state = |state: State| {
            let members =
                store.membership().iter().filter(move |(_, member)| member.state == state);
            members.map(|(node, _)| *node)
        };
        let (members, mirrors) =
            (in_state(State::Active).collect(), in_state(State::Mirror).collect());
        Some(OwnStore {
            founding: store.founding(),
            contacts,
            entries: store.held(),
            members,
            mirrors,
        })
    };
    node.query(read).await
}
