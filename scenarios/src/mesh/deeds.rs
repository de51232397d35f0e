//! What operators and hosts do besides writing, at any time and in any order: whoever runs a mesh does so while it fails.

use quorate_core::checkpoint::{Page, Part};
use quorate_core::machine::NodeId;
use quorate_core::node::{Command, Contact, next_page};
use quorate_core::store::Change;
use quorate_sim::{HostCx, Rng, ms};
use serde::{Deserialize, Serialize};

use super::{Ask, Mesh};

/// Something that is asked of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Deed {
    /// Make a store, though there is one.
    Found,
    /// Sync with everybody, or with one.
    Sync(Option<usize>),
    /// This peer is to be let in, lives, or is on the same machine.
    Trust(usize),
    /// See [`Deed::Trust`].
    Hears(usize),
    /// See [`Deed::Trust`].
    Near(usize),
    /// It listens elsewhere now; nowhere, for 0.
    Move(u8),
    /// This peer was dialled in vain.
    Unreachable(usize),
    /// This member listens where it does.
    Meet(usize),
    /// Keep no link to this peer.
    Part(usize),
    /// The disk may be an old copy.
    Suspect,
    /// It is not.
    Trusts,
    /// There is no room for so long, but for a snapshot of so many bytes.
    Full {
        /// In milliseconds.
        for_ms: u16,
        /// In bytes.
        room: u32,
    },
    /// Say what pruning would do.
    Plan,
    /// Take what this node rests on, out of a file.
    Load(usize),
    /// Admit a node as a mirror.
    Mirror(usize),
}

impl Deed {
    /// The node it names, if there is one.
    pub(crate) fn mentions(&self) -> Option<usize> {
        match self {
            Deed::Sync(node) => *node,
            Deed::Trust(node)
            | Deed::Hears(node)
            | Deed::Near(node)
            | Deed::Unreachable(node)
            | Deed::Meet(node)
            | Deed::Part(node)
            | Deed::Load(node)
            | Deed::Mirror(node) => Some(*node),
            Deed::Found
            | Deed::Move(_)
            | Deed::Suspect
            | Deed::Trusts
            | Deed::Full { .. }
            | Deed::Plan => None,
        }
    }

    /// Any of them that changes nobody's standing, among so many nodes.
    pub(super) fn drawn(nodes: usize, rng: &mut Rng) -> Deed {
        let other = rng.below(nodes as u64) as usize;
        match rng.below(14) {
            0 => Deed::Found,
            1 => Deed::Sync(None),
            2 => Deed::Sync(Some(other)),
            3 => Deed::Trust(other),
            4 => Deed::Hears(other),
            5 => Deed::Near(other),
            6 => Deed::Move(rng.below(3) as u8),
            7 => Deed::Unreachable(other),
            8 => Deed::Part(other),
            9 => Deed::Suspect,
            10 => Deed::Trusts,
            11 => Deed::Full { for_ms: rng.below(8_000) as u16, room: 1 << rng.below(20) },
            12 => Deed::Plan,
            _ => Deed::Load(other),
        }
    }
}

impl Mesh {
    /// Gives a node a command; whether it runs.
    pub(super) fn ask(command: Command, cx: &mut HostCx<'_, Self>) -> bool {
        cx.command(Ask::Node(command))
    }

    pub(super) fn operate(&mut self, deed: Deed, cx: &mut HostCx<'_, Self>) {
        let id = |node: usize| -> NodeId { self.identities[node].id() };
        let command = match deed {
            Deed::Found => Command::Found,
            Deed::Sync(with) => Command::Sync(with.map(id)),
            Deed::Trust(peer) => Command::Trust(id(peer)),
            Deed::Hears(peer) => Command::Hears(id(peer)),
            Deed::Near(peer) => Command::Near(id(peer)),
            Deed::Move(place) => {
                let address = (place > 0).then(|| format!("node-{}-{place}", cx.node()));
                Command::Address(address)
            }
            Deed::Unreachable(peer) => Command::Unreachable(id(peer)),
            Deed::Meet(node) => {
                Command::Meet(Contact { node: id(node), address: format!("node-{node}") })
            }
            Deed::Part(peer) => Command::Part(id(peer)),
            Deed::Suspect => Command::SuspectDisk,
            Deed::Trusts => Command::TrustDisk,
            Deed::Full { for_ms, room } => {
                cx.command_after(ms(for_ms.into()), Ask::Node(Command::Full(None)));
                Command::Full(Some(room.into()))
            }
            Deed::Plan => {
                let (older_than_ms, absent_after_ms) = (Some(cx.now().0 / 2_000), None);
                Command::Prune { ticket: 0, older_than_ms, absent_after_ms, propose: false }
            }
            Deed::Load(from) => return self.load(from, cx),
            Deed::Mirror(node) => {
                let change = Change::Mirror { node: id(node) };
                self.mirrored.insert(node);
                return self.write(cx, vec![change]);
            }
        };
        Self::ask(command, cx);
    }

    /// Carries what `from` rests on to the node, as a file would.
    fn load(&mut self, from: usize, cx: &mut HostCx<'_, Self>) {
        let parts = self.saved(from, cx).unwrap_or_default();
        for part in parts {
            Self::ask(Command::Load { ticket: 0, part }, cx);
        }
    }

    fn saved(&self, from: usize, cx: &HostCx<'_, Self>) -> Option<Vec<Part>> {
        let view = cx.view();
        let (store, log) = (view.machine(from)?.node.store()?, view.log(from));
        let certificate = store.rest().single()?.clone();
        let root = certificate.checkpoint.root;
        let mut parts = vec![Part::Of(certificate)];
        let mut left = store.retained(None);
        loop {
            let (positions, lasting) = next_page(&mut left);
            if positions.is_empty() {
                parts.push(Part::End);
                return Some(parts);
            }
            let entry = |position| log.get(self.place(position, log)?)?.entry();
            let entries: Option<Vec<_>> = positions.into_iter().map(entry).collect();
            let entries = entries?.into_iter().zip(lasting).collect();
            parts.push(Part::Page(Page { root, entries }));
        }
    }
}
