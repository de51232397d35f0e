//! Who belongs: inviting, joining, removing, and syncing with them.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::cluster;
use quorate_core::contact::is_loopback;
use quorate_core::entry::{Entry, Op};
use quorate_core::hash::Hash;
use quorate_core::invitation::Invitation;
use quorate_core::machine::NodeId;
use quorate_core::membership::State;
use quorate_core::node::{Command, Contact, Node as Machine};
use quorate_core::store::{Change, WriteError};
use quorate_core::sync::OFFER_GAP_MS;
use quorate_core::ticket::{MAX_TICKET_CONTACTS, Ticket};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::cluster::ClusterError;
use super::{Node, NodeEdge, NodeError};
use crate::edge::Actions;
use crate::relay::Members;

/// How long a sync that was asked for waits for a first link.
const REACH_TIMEOUT: Duration = Duration::from_secs(5);

/// A sync that was asked for asks again so often: a session that found differences is followed by another only if
/// it brought what was lacking, and not if that came from somebody else. No session begins sooner.
const ASK_AGAIN: Duration = Duration::from_millis(OFFER_GAP_MS);

/// How a sync that was asked for went with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Synced {
    /// The peer.
    pub peer: NodeId,
    /// Whether both were found to hold the same since the asking.
    pub in_sync: bool,
    /// Whether it has no room for what it lacks, and so cannot be: a mirror.
    pub full: bool,
}

/// What may still come to a store from its members.
#[cfg(feature = "rollout")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Incoming {
    /// Which store this is.
    pub(crate) store: Option<Hash>,
    /// How many entries have come.
    pub(crate) held: u64,
    /// Members that were met, and those of them that are there.
    pub(crate) members: (usize, usize),
    /// Whether one that is there has not brought all that it held, or something cannot be read yet.
    pub(crate) more: bool,
}

impl Node {
    /// What may still come to the store; asks those for it who may have more.
    #[cfg(feature = "rollout")]
    pub(crate) async fn incoming(&self) -> Result<Incoming, NodeError> {
        let look = |machine: &Machine| {
            let (store, peers) = (machine.store(), machine.peers());
            let open = peers.iter().filter(|peer| peer.open);
            Incoming {
                store: store.map(|store| store.founding().store()),
                held: store.map_or(0, |store| store.held()),
                members: (peers.len(), open.clone().count()),
                more: machine.is_opening() || open.clone().any(|peer| !peer.abreast),
            }
        };
        let incoming = self.handle.query(move |machine, _| look(machine)).await?;
        if incoming.more {
            self.handle.command(Command::Sync(None)).await?;
        }
        Ok(incoming)
    }

    /// Admits `invited` to the mesh, if it is no member yet, and returns the ticket it joins with.
    ///
    /// # Errors
    ///
    /// Where this node listens nowhere, or the write is refused.
    pub async fn invite(&self, invited: NodeId) -> Result<Ticket, NodeError> {
        if self.address().is_none() {
            return Err(NodeError::NoAddress);
        }
        let is_active = move |machine: &Machine| {
            machine.store().is_some_and(|store| store.membership().is_active(&invited))
        };
        if !self.handle.query(move |machine, _| is_active(machine)).await? {
            self.write(vec![Change::Invite { node: invited }]).await?;
        }
        self.ticket(invited).await
    }

    /// Admits `mirror` as a mirror, if it may not hold the store yet, and returns the ticket it joins with.
    ///
    /// # Errors
    ///
    /// As [`invite`](Node::invite).
    pub async fn invite_mirror(&self, mirror: NodeId) -> Result<Ticket, NodeError> {
        if self.address().is_none() {
            return Err(NodeError::NoAddress);
        }
        let may_hold = move |machine: &Machine| {
            machine.store().is_some_and(|store| store.membership().may_hold(&mirror))
        };
        if !self.handle.query(move |machine, _| may_hold(machine)).await? {
            self.write(vec![Change::Mirror { node: mirror }]).await?;
        }
        self.ticket(mirror).await
    }

    /// The ticket with which `guest`, which was invited, joins this node's mesh.
    ///
    /// # Errors
    ///
    /// Where this node listens nowhere, or belongs to no store, or the invitation is damaged on the disk.
    pub async fn ticket(&self, guest: NodeId) -> Result<Ticket, NodeError> {
        let address = self.address().ok_or(NodeError::NoAddress)?.to_owned();
        let me = Contact { node: self.id(), address };
        let parts = move |machine: &Machine| {
            let store = machine.store()?;
            let others = machine.contacts().cloned().collect::<Vec<_>>();
            Some((store.founding(), others, store.invitation_positions(&guest)))
        };
        let parts = self.handle.query(move |machine, _| parts(machine)).await?;
        let (founding, others, positions) =
            parts.ok_or(NodeError::Write(WriteError::NotAMember))?;
        let entries = self.load(positions).await?;
        let invitation =
            Invitation::new(entries.iter().map(|entry| entry.bytes().clone()).collect());
        // Where only this machine can be reached, the guest may be on it too.
        let of_use = |contact: &Contact| is_loopback(&me.address) || !is_loopback(&contact.address);
        let others =
            others.into_iter().filter(|contact| contact.node != me.node && of_use(contact));
        let contacts =
            std::iter::once(me.clone()).chain(others).take(MAX_TICKET_CONTACTS).collect();
        Ok(Ticket { founding, contacts, invitation })
    }

    /// Leaves this node's own empty store for the one that `ticket` leads to; returns the store's id.
    /// The store comes with the syncs that follow.
    ///
    /// # Errors
    ///
    /// [`NodeError::Join`] where this node's own store is in use; [`NodeError::OtherGuest`] where the
    /// ticket would only lead to refusals.
    pub async fn join(&self, ticket: Ticket) -> Result<Hash, NodeError> {
        if let Some(guest) = other_guest(&ticket, self.id()) {
            return Err(NodeError::OtherGuest { guest, me: self.id() });
        }
        let (give, take) = oneshot::channel();
        self.handle.with_edge(move |edge, actions| edge.join(ticket, give, actions)).await?;
        Ok(take.await.map_err(|_| NodeError::Stopped)??)
    }

    /// Keeps a link to whoever answers at `address`, until this node stops.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn keep_link(&self, address: String) -> Result<(), NodeError> {
        Ok(self.handle.with_edge(move |_, actions| actions.dial(address, None)).await?)
    }

    /// Whether the mesh has so many members that each is linked to a few.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn is_large(&self) -> Result<bool, NodeError> {
        Ok(self.handle.peek(Machine::is_large).await?)
    }

    /// Has all members know that events of these subjects are said here, and of no others.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn announce(&self, subjects: Vec<String>) -> Result<(), NodeError> {
        let says = quorate_core::providers::Command::Says(subjects);
        Ok(self.handle.command(Command::Providers(says)).await?)
    }

    /// The other members that announce subjects, with these; nothing in a mesh so small that all [were met](Self::contacts).
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn speakers(
        &self,
    ) -> Result<Option<Vec<(quorate_core::node::Contact, Vec<String>)>>, NodeError> {
        let speakers = |machine: &Machine| {
            let others = machine.announcements().filter(|it| it.node != machine.id());
            let all = others.filter(|it| it.subjects().next().is_some());
            let all = all.map(|it| (it.contact(), it.subjects().map(ToOwned::to_owned).collect()));
            machine.is_large().then(|| all.collect())
        };
        Ok(self.handle.peek(speakers).await?)
    }

    /// How `node` stands in the mesh; `None` if it was never admitted.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn standing(&self, node: NodeId) -> Result<Option<State>, NodeError> {
        let state = move |machine: &Machine| {
            machine.store().and_then(|store| Some(store.membership().get(&node)?.state))
        };
        Ok(self.handle.query(move |machine, _| state(machine)).await?)
    }

    /// Removes a node from the mesh: what it writes from now on has no effect. Itself, to leave. If it votes in this
    /// node's cluster, that takes it out first: nobody would hear it any more, and its vote would be waited for.
    ///
    /// # Errors
    ///
    /// Where the write is refused; [`NodeError::Votes`] where the cluster cannot do without the node.
    pub async fn remove(&self, node: NodeId) -> Result<quorate_core::entry::Link, NodeError> {
        let me = self.id();
        let votes = move |machine: &Machine| {
            let may =
                machine.store().is_some_and(|store| store.membership().may_remove(&me, &node));
            // Who is alone in its cluster keeps it.
            let others = machine.cluster().log().members().all().any(|member| member != node);
            may && others && machine.cluster().counts(&node)
        };
        if self.handle.query(move |machine, _| votes(machine)).await? {
            match self.cluster().remove(node).await {
                Ok(()) | Err(ClusterError::Refused(cluster::Error::NotAMember(_))) => {}
                Err(error) => return Err(NodeError::Votes { node, error }),
            }
        }
        self.write(vec![Change::Remove { node }]).await
    }

    /// Syncs with `peer`, or with every peer that is there, and waits until each was found to hold the
    /// same, or `limit` is over.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn sync(
        &self,
        peer: Option<NodeId>,
        limit: Duration,
    ) -> Result<Vec<Synced>, NodeError> {
        let until = Instant::now() + limit;
        let synced = self.handle.with_edge(|edge, _| edge.synced()).await?;
        let mut before = self.same_counts(peer).await?;
        if before.is_empty() && self.met(&synced, limit.min(REACH_TIMEOUT)).await? {
            // Whatever they were found to hold was found since the asking.
            before = self.same_counts(peer).await?.into_iter().map(|(peer, _)| (peer, 0)).collect();
        }
        self.handle.command(Command::Sync(peer)).await?;
        let mut again = Instant::now() + ASK_AGAIN;
        loop {
            let mut rung = std::pin::pin!(synced.notified());
            rung.as_mut().enable();
            let now = self.same_counts(peer).await?;
            let full = self.handle.query(|machine, _| machine.peers()).await?;
            let full = |peer: &NodeId| full.iter().any(|one| one.node == *peer && one.full);
            let result: Vec<Synced> = before
                .iter()
                .map(|(peer, same)| {
                    let in_sync = now.iter().any(|(id, now)| id == peer && now > same);
                    Synced { peer: *peer, in_sync, full: full(peer) }
                })
                .collect();
            let late = result.iter().filter(|one| !one.in_sync && !one.full).map(|one| one.peer);
            let late: Vec<NodeId> = late.collect();
            if late.is_empty() || Instant::now() >= until {
                return Ok(result);
            }
            let _ = timeout_at(again.min(until), rung).await;
            if Instant::now() >= again {
                for peer in late {
                    self.handle.command(Command::Sync(Some(peer))).await?;
                }
                again = Instant::now() + ASK_AGAIN;
            }
        }
    }

    /// Waits for the first sync of a node that has just started, or joined, and is still on its way to the
    /// others; whether it knows of any.
    async fn met(&self, synced: &Notify, limit: Duration) -> Result<bool, NodeError> {
        let mut rung = std::pin::pin!(synced.notified());
        rung.as_mut().enable();
        let look = |machine: &Machine| (machine.contacts().count(), machine.peers());
        let (contacts, peers) = self.handle.query(move |machine, _| look(machine)).await?;
        if contacts > 0 && !peers.iter().any(|peer| peer.open) {
            let _ = timeout(limit, rung).await;
        }
        Ok(contacts > 0)
    }

    /// How many syncs found each open peer equal.
    async fn same_counts(&self, peer: Option<NodeId>) -> Result<Vec<(NodeId, u64)>, NodeError> {
        let peers = self.handle.query(|machine, _| machine.peers()).await?;
        let wanted = peers.into_iter().filter(|one| one.open && peer.is_none_or(|p| p == one.node));
        Ok(wanted.map(|one| (one.node, one.sync.map_or(0, |sync| sync.same))).collect())
    }

    /// Which store this node has, and whether members are missing: who else is on the same network may know them.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn lacks_members(&self) -> Result<(Option<Hash>, bool), NodeError> {
        let look = |machine: &Machine| {
            let store = machine.store().map(|store| store.founding().store());
            (store, machine.lacks_members())
        };
        Ok(self.handle.query(move |machine, _| look(machine)).await?)
    }

    /// Whether a member says that this node was removed, of which nothing has come here: what it writes reaches nobody, if that
    /// is so.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn is_said_to_be_removed(&self) -> Result<bool, NodeError> {
        Ok(self.handle.peek(|machine| machine.is_said_to_be_removed()).await?)
    }

    /// Tries for a while to reach members at `address`, where somebody was found who may be one.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn found_at(&self, address: String) -> Result<(), NodeError> {
        let me = self.id();
        Ok(self.handle.with_edge(move |_, actions| actions.dial_found(address, me)).await?)
    }

    /// Has no link to `peer` until it is called again with `false`; for drills, and for a peer that
    /// misbehaves.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn block(&self, peer: NodeId, block: bool) -> Result<(), NodeError> {
        let act = move |edge: &mut super::NodeEdge, actions: &mut crate::edge::Actions<'_, _>| {
            edge.block(peer, block, actions);
        };
        Ok(self.handle.with_edge(act).await?)
    }

    /// Writes on, and takes part in its cluster, although the disk may be an old copy: what it lacks is
    /// lost for sure. If anything newer exists, the key is spoilt, and the cluster may lose what it has
    /// acknowledged.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn trust_disk(&self) -> Result<(), NodeError> {
        self.handle.command(Command::TrustDisk).await?;
        self.handle.command(Command::Cluster(cluster::Command::TakePart)).await?;
        self.handle.query(|_, _| ()).await?;
        Ok(())
    }

    /// Refuses writes until every member has confirmed that the log is complete, unless that was required already.
    pub(crate) async fn suspect_disk(&self) -> Result<(), NodeError> {
        if !self.was_suspect() {
            // In this order: whoever sees the flag waits for the node to become writable again.
            self.handle.command(Command::SuspectDisk).await?;
            self.about.suspect.send_replace(true);
        }
        Ok(())
    }

    /// Whether a peer has returned an entry of this node that its trusted log lacked.
    pub(crate) async fn was_rolled_back(&self) -> Result<bool, NodeError> {
        Ok(self.handle.with_edge(|edge, _| edge.rolled_back).await?)
    }

    /// Waits until this node may write: until it knows, as far as it can, its own latest entry.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn writable(&self) -> Result<(), NodeError> {
        let synced = self.handle.with_edge(|edge, _| edge.synced()).await?;
        loop {
            let mut rung = std::pin::pin!(synced.notified());
            rung.as_mut().enable();
            if self.handle.query(|machine, _| machine.status().writable).await? {
                return Ok(());
            }
            // Time makes a node writable too, and rings no bell.
            drop(tokio::time::timeout(Duration::from_millis(250), rung).await);
        }
    }

    /// The nodes whose ids begin with `prefix`, of those this node has heard of.
    ///
    /// # Errors
    ///
    /// [`NodeError::Stopped`] where the node has stopped.
    pub async fn find(&self, prefix: &str) -> Result<Vec<NodeId>, NodeError> {
        let known = |machine: &Machine| {
            let mut known: BTreeSet<NodeId> = machine.contacts().map(|c| c.node).collect();
            known.extend(machine.store().into_iter().flat_map(|store| {
                store.membership().iter().map(|(node, _)| *node).collect::<Vec<_>>()
            }));
            known
        };
        let known = self.handle.query(move |machine, _| known(machine)).await?;
        let prefix = prefix.to_ascii_lowercase();
        Ok(known.into_iter().filter(|node| node.to_string().starts_with(&prefix)).collect())
    }
}

impl Members for Node {
    async fn has(&self, node: NodeId) -> bool {
        let has = move |machine: &Machine| {
            machine.store().is_some_and(|store| store.membership().may_hold(&node))
        };
        self.query(has).await.unwrap_or(false)
    }

    async fn address(&self, node: NodeId) -> Option<String> {
        let contacts = self.contacts().await.ok()?;
        contacts.into_iter().find(|contact| contact.node == node).map(|contact| contact.address)
    }

    async fn dial(&self, node: NodeId, address: String) {
        let me = self.id();
        let dial = move |_: &mut NodeEdge, actions: &mut Actions<'_, Machine>| {
            actions.dial_hearsay(address, node, me);
        };
        let _ = self.handle.with_edge(dial).await;
    }
}

/// For whom the ticket was made, if that is not `me`. Not every ticket says it: a mirror's does not.
fn other_guest(ticket: &Ticket, me: NodeId) -> Option<NodeId> {
    let last = Entry::decode(ticket.invitation.entries().last()?.clone()).ok()?;
    let guest = |op: &Op<'_>| match op {
        Op::Invite { node } => Some(*node),
        _ => None,
    };
    let guests: Vec<NodeId> = last.ops().iter().filter_map(guest).collect();
    guests.first().copied().filter(|_| !guests.contains(&me))
}
