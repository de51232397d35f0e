//! Finds the mirrors that a removed member has admitted, so that this node renews their leases.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_machine::NodeId;
use quorate_mirror::Command;
use quorate_node::{Contact, Node as Machine};
use quorate_store::membership::State;
use tokio::time::sleep;

use super::Owner;
use crate::host::handle::Stopped;
use crate::net::shared_listener;
use crate::node::mirrored::endpoint_of;
use crate::node::{Node, NodeError};

const INTERVAL: Duration = Duration::from_secs(5);

/// A mirror whose inviter was removed.
struct Orphan {
    mirror: NodeId,
    address: String,
    inviter: NodeId,
}

impl Owner {
    /// Reports those mirrors to the control plane, until that stops.
    pub(in crate::mirror) async fn inherit_mirrors(&self) -> Result<(), Stopped> {
        loop {
            sleep(INTERVAL).await;
            for orphan in self.main.query(orphans).await.unwrap_or_default() {
                self.inherit(orphan).await?;
            }
        }
    }

    async fn inherit(&self, orphan: Orphan) -> Result<(), Stopped> {
        let mirror = orphan.mirror;
        let known = self.accounting.query(move |machine, _| {
            let is_chosen = machine.sides().any(|it| it.using.mirror == mirror && !it.is_inherited);
            (!is_chosen).then(|| machine.selection(&mirror))
        });
        let Some(known) = known.await? else { return Ok(()) };

        let mut stores = BTreeSet::new();
        for (store, (_, node)) in self.open_stores() {
            if !known.contains(&store) && belongs_on(&orphan, &node).await.unwrap_or(false) {
                stores.insert(store);
            }
        }
        self.accounting.command(Command::Inherit { mirror, address: orphan.address, stores }).await
    }
}

/// Returns the orphans of the main store. Only a connected one counts: a mirror stays admitted after
/// the store was deleted from it.
fn orphans(machine: &Machine) -> Vec<Orphan> {
    let Some(store) = machine.store().filter(|it| it.membership().is_active(&machine.id())) else {
        return Vec::new();
    };
    let (members, endpoint) = (store.membership(), endpoint_of(&store.founding().store()));
    let orphan = |contact: &Contact| {
        let inviter = members.get(&contact.node).filter(|it| it.state == State::Mirror)?.invited_by;
        // A node that has joined with `invite --mirror` has no endpoint, and no leases.
        let (address, room) = shared_listener::split(&contact.address);
        let is_orphan = room == endpoint
            && members.get(&inviter)?.state == State::Removed
            && machine.peers().iter().any(|peer| peer.node == contact.node && peer.open);
        is_orphan.then(|| Orphan { mirror: contact.node, address: address.to_owned(), inviter })
    };
    machine.contacts().filter_map(orphan).collect()
}

/// Returns whether the mirror is to keep a secondary store. Its inviter's choice is not replicated, so
/// that is a store which has admitted it, or an encrypted one which its inviter never had.
async fn belongs_on(orphan: &Orphan, node: &Node) -> Result<bool, NodeError> {
    let nodes = [orphan.mirror, orphan.inviter];
    let states = move |machine: &Machine| {
        nodes.map(|it| Some(machine.store()?.membership().get(&it)?.state))
    };
    match node.query(states).await? {
        [Some(State::Mirror), _] => Ok(true),
        [None, None] => Ok(!node.has_plaintext().await?),
        _ => Ok(false),
    }
}
