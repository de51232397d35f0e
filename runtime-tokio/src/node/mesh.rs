//! Mesh membership: inviting, joining, removing members, and syncing with them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_cluster::cluster;
use quorate_machine::NodeId;
use quorate_machine::sorted::SortedSet;
use quorate_mesh::bootstrap::Removals;
use quorate_mesh::contact::is_loopback;
use quorate_mesh::sync::OFFER_GAP_MS;
use quorate_mesh::ticket::{MAX_TICKET_CONTACTS, Ticket};
use quorate_node::{Command, Contact, Node as Machine};
use quorate_store::entry::{Entry, Op};
use quorate_store::hash::Hash;
use quorate_store::invitation::Invitation;
use quorate_store::membership::State;
use quorate_store::store::{Change, WriteError};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use super::cluster::ClusterError;
use super::{Node, NodeDelegate, NodeError};
use crate::host::delegate::Actions;
use crate::net::relay::Members;

/// Time that a requested sync waits for the first link to a peer.
const REACH_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval at which a requested sync is repeated. A session that found differences is followed by
/// another only if it delivered the missing entries itself, not if they came from another peer.
/// Sessions cannot start more often than this.
const SYNC_RETRY: Duration = Duration::from_millis(OFFER_GAP_MS);

/// The result of a requested sync with one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Synced {
    /// The peer.
    pub peer: NodeId,
    /// Whether both nodes were found to have the same entries at some point after the request.
    pub in_sync: bool,
    /// Whether the peer is a mirror with no space for its missing entries, so that it cannot get in
    /// sync.
    pub full: bool,
}

/// A store's progress in receiving entries from its members.
#[cfg(feature = "rollout")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Incoming {
    /// The store's ID.
    pub(crate) store: Option<Hash>,
    /// Number of entries stored so far.
    pub(crate) held: u64,
    /// The number of known peers, and how many of them are connected.
    pub(crate) members: (usize, usize),
    /// Whether a connected peer still has entries to send, or some entries are not decrypted yet.
    pub(crate) more: bool,
}

impl Node {
    /// Returns the store's progress in receiving entries, and starts a sync if peers may have more.
    #[cfg(feature = "rollout")]
    pub(crate) async fn incoming(&self) -> Result<Incoming, NodeError> {
        let read = |machine: &Machine| {
            let (store, peers) = (machine.store(), machine.peers());
            let open = peers.iter().filter(|peer| peer.open);
            Incoming {
                store: store.map(|store| store.founding().store()),
                held: store.map_or(0, |store| store.held()),
                members: (peers.len(), open.clone().count()),
                more: machine.is_opening() || open.clone().any(|peer| !peer.abreast),
            }
        };
        let incoming = self.handle.query(move |machine, _| read(machine)).await?;
        if incoming.more {
            self.handle.command(Command::Sync(None)).await?;
        }
        Ok(incoming)
    }

    /// Admits `invited` to the mesh unless it is already a member, and returns its invitation
    /// ticket.
    ///
    /// # Errors
    ///
    /// Fails if this node is not listening, or if the write is refused.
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

    /// Admits `mirror` as a mirror unless it may already hold the store, and returns its invitation
    /// ticket.
    ///
    /// # Errors
    ///
    /// See [`invite`](Node::invite).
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

    /// Returns the invitation ticket with which the already invited node `guest` joins this node's
    /// mesh.
    ///
    /// # Errors
    ///
    /// Fails if this node is not listening or belongs to no store, or if the invitation is corrupt
    /// on disk.
    pub async fn ticket(&self, guest: NodeId) -> Result<Ticket, NodeError> {
        let address = self.address().ok_or(NodeError::NoAddress)?.to_owned();
        let me = Contact { node: self.id(), address };
        let parts = move |machine: &Machine| {
            let store = machine.store()?;
            let others = machine.contacts().cloned().collect::<Vec<_>>();
            Some((store.founding(), others, store.invitation_positions(&guest)))
        };
        let parts = self.handle.query(move |machine, _| parts(machine)).await?;
        let (founding, mut others, positions) =
            parts.ok_or(NodeError::Write(WriteError::NotAMember))?;
        let entries = self.load(positions).await?;
        let invitation =
            Invitation::new(entries.iter().map(|entry| entry.bytes().clone()).collect());
        // Include loopback addresses only if this node's own address is one, since the invitee may
        // then be local too.
        let of_use = |contact: &Contact| is_loopback(&me.address) || !is_loopback(&contact.address);
        // The guest's own address must fit, so that a clone of it can find the original.
        others.sort_by_key(|contact| contact.node != guest);
        let others =
            others.into_iter().filter(|contact| contact.node != me.node && of_use(contact));
        let contacts =
            std::iter::once(me.clone()).chain(others).take(MAX_TICKET_CONTACTS).collect();
        Ok(Ticket { founding, contacts, invitation })
    }

    /// Joins the store that `ticket` refers to, replacing this node's own empty store. Returns the
    /// store's ID. Its entries arrive in the syncs that follow.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Join`] if this node's own store is in use, or [`NodeError::OtherGuest`]
    /// if the ticket was issued for another node.
    pub async fn join(&self, ticket: Ticket) -> Result<Hash, NodeError> {
        if let Some(guest) = other_invitee(&ticket, self.id()) {
            return Err(NodeError::OtherGuest { guest, me: self.id() });
        }
        let (sender, receiver) = oneshot::channel();
        self.handle
            .with_delegate(move |delegate, actions| delegate.join(ticket, sender, actions))
            .await?;
        Ok(receiver.await.map_err(|_| NodeError::Stopped)??)
    }

    /// Maintains a link to whichever node answers at `address`, until this node stops.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn keep_link(&self, address: String) -> Result<(), NodeError> {
        Ok(self.handle.with_delegate(move |_, actions| actions.dial(address, None)).await?)
    }

    /// Returns whether this is a large mesh, in which each member connects to only a few
    /// neighbours.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn is_large(&self) -> Result<bool, NodeError> {
        Ok(self.handle.peek(Machine::is_large).await?)
    }

    /// Sets the time to live of this node's provider announcements, between a minute and a day. Stores
    /// that are opened later use the first value that was set.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn set_provider_ttl(&self, ttl: Duration) -> Result<(), NodeError> {
        let _ = self.about.provider_ttl.set(ttl);
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        Ok(self.command(Command::Providers(quorate_mesh::providers::Command::Ttl(ttl_ms))).await?)
    }

    pub(crate) fn provider_ttl(&self) -> Option<Duration> {
        self.about.provider_ttl.get().copied()
    }

    /// Announces to all members that this node publishes events on exactly these subjects.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn announce(&self, subjects: Vec<String>) -> Result<(), NodeError> {
        let command = quorate_mesh::providers::Command::Says(subjects);
        Ok(self.handle.command(Command::Providers(command)).await?)
    }

    /// Returns the other members that publish events, each with its announced subjects. Returns
    /// `None` in a small mesh, where all members are [known contacts](Self::contacts).
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn speakers(
        &self,
    ) -> Result<Option<Vec<(quorate_node::Contact, Vec<String>)>>, NodeError> {
        let speakers = |machine: &Machine| {
            let others = machine.announcements().filter(|it| it.node != machine.id());
            let all = others.filter(|it| it.subjects().next().is_some());
            let all = all.map(|it| (it.contact(), it.subjects().map(ToOwned::to_owned).collect()));
            machine.is_large().then(|| all.collect())
        };
        Ok(self.handle.peek(speakers).await?)
    }

    /// Returns the membership state of `node` in the mesh, or `None` if it was never admitted.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn standing(&self, node: NodeId) -> Result<Option<State>, NodeError> {
        let state = move |machine: &Machine| {
            machine.store().and_then(|store| Some(store.membership().get(&node)?.state))
        };
        Ok(self.handle.query(move |machine, _| state(machine)).await?)
    }

    /// Returns the removals of members that this node knows.
    pub async fn removals(&self) -> Result<Removals, NodeError> {
        let removals = |machine: &Machine| {
            machine.store().map_or_default(|store| Removals::of(store.membership()))
        };
        Ok(self.handle.query(move |machine, _| removals(machine)).await?)
    }

    /// Removes a node from the mesh, so that its later writes have no effect. Pass this node's own
    /// ID to leave. A voter of this node's cluster is removed from the cluster first; otherwise it
    /// would be unreachable but still count towards the quorum size.
    ///
    /// # Errors
    ///
    /// Fails if the write is refused. Returns [`NodeError::Votes`] if the node cannot be removed
    /// from the cluster.
    pub async fn remove(&self, node: NodeId) -> Result<quorate_store::entry::Link, NodeError> {
        let me = self.id();
        let votes = move |machine: &Machine| {
            let may =
                machine.store().is_some_and(|store| store.membership().may_remove(&me, &node));
            // The only member of a cluster stays in that cluster.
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

    /// Returns whether this node can remove `node`, by its own authority or through the cluster.
    pub async fn can_remove(&self, node: NodeId) -> Result<bool, NodeError> {
        let me = self.id();
        let outranks = self.handle.query(move |machine, _| {
            machine.store().is_some_and(|store| store.membership().may_remove(&me, &node))
        });
        Ok(outranks.await? || self.plan_expulsion(node).await?.is_some())
    }

    /// If no connected member can remove `node`, returns its keys, each with the end of its chain.
    pub async fn plan_expulsion(
        &self,
        node: NodeId,
    ) -> Result<Option<Vec<(NodeId, u64)>>, NodeError> {
        let peers = self.peers().await?.0;
        let connected = peers.iter().filter(|peer| peer.open).map(|peer| peer.node);
        let available: BTreeSet<NodeId> = connected.chain([self.id()]).collect();
        let plan = move |machine: &Machine| {
            let store = machine.store()?;
            let is_needed =
                store.membership().is_beyond_removal(&node, |it| available.contains(it));
            is_needed.then(|| store.revocations(&node, None))
        };
        Ok(self.handle.query(move |machine, _| plan(machine)).await?)
    }

    /// Ends the chains of a member that its cluster has expelled.
    pub async fn expel(&self, ends: Vec<(NodeId, u64)>) -> Result<(), NodeError> {
        for (node, height) in ends {
            self.handle.command(Command::Expel { node, height }).await?;
        }
        // The answer comes after the commands have run.
        Ok(self.handle.query(|_, _| ()).await?)
    }

    /// Syncs with `peer`, or with all connected peers if it is `None`. Waits until each has the
    /// same entries as this node, or until `limit` has elapsed.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn sync(
        &self,
        peer: Option<NodeId>,
        limit: Duration,
    ) -> Result<Vec<Synced>, NodeError> {
        let until = Instant::now() + limit;
        let synced = self.handle.with_delegate(|delegate, _| delegate.synced()).await?;
        let mut before = self.same_counts(peer).await?;
        if before.is_empty() && self.wait_for_first_sync(&synced, limit.min(REACH_TIMEOUT)).await? {
            // These peers connected after the request, so all their completed syncs count.
            before = self.same_counts(peer).await?.into_iter().map(|(peer, _)| (peer, 0)).collect();
        }
        self.handle.command(Command::Sync(peer)).await?;
        let (mut again, mut done) = (Instant::now() + SYNC_RETRY, SortedSet::new());
        loop {
            let mut rung = std::pin::pin!(synced.notified());
            rung.as_mut().enable();
            let now: BTreeMap<NodeId, u64> = self.same_counts(peer).await?.into_iter().collect();
            for (peer, same) in &mut before {
                // The count of a new connection starts at zero.
                if now.get(peer).is_none_or(|now| now < same) {
                    *same = 0;
                }
                done.extend(now.get(peer).is_some_and(|now| now > same).then_some(*peer));
            }
            // A large mesh replaces its neighbours, and does not reconnect to the old ones.
            let is_neighbour =
                |(peer, _): &(NodeId, u64)| now.contains_key(peer) || done.contains(peer);
            if !before.iter().all(is_neighbour) && !now.is_empty() && self.is_large().await? {
                before.retain(is_neighbour);
                if before.is_empty() {
                    before.extend(now);
                }
            }
            let full = self.handle.query(|machine, _| machine.peers()).await?;
            let full = |peer: &NodeId| full.iter().any(|one| one.node == *peer && one.full);
            let result = before.iter().map(|(peer, _)| Synced {
                peer: *peer,
                in_sync: done.contains(peer),
                full: full(peer),
            });
            let result: Vec<Synced> = result.collect();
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
                again = Instant::now() + SYNC_RETRY;
            }
        }
    }

    /// Waits for the first sync of a node that has just started or joined and is not connected yet.
    /// Returns whether it knows any peers.
    async fn wait_for_first_sync(
        &self,
        synced: &Notify,
        limit: Duration,
    ) -> Result<bool, NodeError> {
        let mut rung = std::pin::pin!(synced.notified());
        rung.as_mut().enable();
        let read = |machine: &Machine| (machine.contacts().count(), machine.peers());
        let (contacts, peers) = self.handle.query(move |machine, _| read(machine)).await?;
        if contacts > 0 && !peers.iter().any(|peer| peer.open) {
            let _ = timeout(limit, rung).await;
        }
        Ok(contacts > 0)
    }

    /// Returns, for each connected peer, the number of syncs that found both nodes equal.
    async fn same_counts(&self, peer: Option<NodeId>) -> Result<Vec<(NodeId, u64)>, NodeError> {
        let peers = self.handle.query(|machine, _| machine.peers()).await?;
        let wanted = peers.into_iter().filter(|one| one.open && peer.is_none_or(|p| p == one.node));
        Ok(wanted.map(|one| (one.node, one.sync.map_or(0, |sync| sync.same))).collect())
    }

    /// Returns this node's store ID, and whether it is missing members that other nodes on the
    /// local network may help to find.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn lacks_members(&self) -> Result<(Option<Hash>, bool), NodeError> {
        let read = |machine: &Machine| {
            let store = machine.store().map(|store| store.founding().store());
            (store, machine.lacks_members())
        };
        Ok(self.handle.query(move |machine, _| read(machine)).await?)
    }

    /// Returns whether a member claims that this node was removed, although the removal entry has
    /// not arrived here. If the claim is true, this node's writes reach no other node.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn is_said_to_be_removed(&self) -> Result<bool, NodeError> {
        Ok(self.handle.peek(|machine| machine.is_said_to_be_removed()).await?)
    }

    /// Dials `address` for a limited time, because a node that may be a member was discovered
    /// there.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn found_at(&self, address: String) -> Result<(), NodeError> {
        let me = self.id();
        Ok(self.handle.with_delegate(move |_, actions| actions.dial_found(address, me)).await?)
    }

    /// Disconnects `peer` and refuses links to it until this is called again with `false`. Use it
    /// for failure drills, or against a misbehaving peer.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn block(&self, peer: NodeId, block: bool) -> Result<(), NodeError> {
        let act = move |delegate: &mut super::NodeDelegate,
                        actions: &mut crate::host::delegate::Actions<'_, _>| {
            delegate.block(peer, block, actions);
        };
        Ok(self.handle.with_delegate(act).await?)
    }

    /// Lifts the write fence and resumes participation in the cluster, although the disk may have
    /// been rolled back. The caller asserts that anything missing from the disk is permanently
    /// lost. If newer data does exist, the node's chain forks, which makes its key unusable, and
    /// the cluster may lose acknowledged writes.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn trust_disk(&self) -> Result<(), NodeError> {
        self.handle.command(Command::TrustDisk).await?;
        self.handle.command(Command::Cluster(cluster::Command::TakePart)).await?;
        self.handle.query(|_, _| ()).await?;
        Ok(())
    }

    /// Refuses writes until every member has confirmed that the log is complete, unless that was required already.
    pub(crate) async fn suspect_disk(&self) -> Result<(), NodeError> {
        if !self.was_suspect() {
            // The order matters: a task that sees the flag then waits for the node to become
            // writable again.
            self.handle.command(Command::SuspectDisk).await?;
            self.about.suspect.send_replace(true);
        }
        Ok(())
    }

    /// Returns whether a peer has returned an entry of this node that was missing from its trusted
    /// log.
    pub(crate) async fn was_rolled_back(&self) -> Result<bool, NodeError> {
        Ok(self.handle.with_delegate(|delegate, _| delegate.rolled_back).await?)
    }

    /// Waits until this node may write, which is when it has established, as far as possible, its
    /// own latest entry.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
    pub async fn writable(&self) -> Result<(), NodeError> {
        let synced = self.handle.with_delegate(|delegate, _| delegate.synced()).await?;
        loop {
            let mut rung = std::pin::pin!(synced.notified());
            rung.as_mut().enable();
            if self.handle.query(|machine, _| machine.status().writable).await? {
                return Ok(());
            }
            // A timeout can also make the node writable, without a notification, so poll as well.
            drop(tokio::time::timeout(Duration::from_millis(250), rung).await);
        }
    }

    /// Returns the known nodes whose IDs start with `prefix`.
    ///
    /// # Errors
    ///
    /// Returns [`NodeError::Stopped`] if the node has stopped.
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
        let dial = move |_: &mut NodeDelegate, actions: &mut Actions<'_, Machine>| {
            actions.dial_hearsay(address, node, me);
        };
        let _ = self.handle.with_delegate(dial).await;
    }
}

/// Returns the node for which the ticket was issued, if that is not `me`. Some tickets, such as a
/// mirror's, name no invitee.
fn other_invitee(ticket: &Ticket, me: NodeId) -> Option<NodeId> {
    let last = Entry::decode(ticket.invitation.entries().last()?.clone()).ok()?;
    let guest = |op: &Op<'_>| match op {
        Op::Invite { node } => Some(*node),
        _ => None,
    };
    let guests: Vec<NodeId> = last.ops().iter().filter_map(guest).collect();
    guests.first().copied().filter(|_| !guests.contains(&me))
}
