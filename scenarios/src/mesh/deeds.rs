//! What operators and hosts do besides writing, at any time and in any order: whoever runs a mesh does so while it fails.

use quorate_core::invitation::Invitation;
use quorate_core::machine::NodeId;
use quorate_core::node::{Command, Contact};
use quorate_core::store::{Change, Founding};
use quorate_sim::{HostCx, Rng, ms};
use serde::{Deserialize, Serialize};

use super::{Ask, Flaw, Mesh};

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
    /// Take what a node rests on out of a file, each part when the one before is taken.
    Carry {
        /// Which node.
        from: usize,
        /// After how many milliseconds.
        pace_ms: u16,
        /// What is wrong with the file.
        flaw: Option<Flaw>,
    },
    /// To read the log takes up to so many milliseconds, until all is well again.
    Crawl(u16),
    /// Keep history for so many seconds; or for ever.
    Keep(Option<u16>),
    /// Join another store, though this one has entries.
    Stray,
    /// The long value of this number is not on the disk any more.
    Drop(u8),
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
            | Deed::Carry { from: node, .. }
            | Deed::Mirror(node) => Some(*node),
            Deed::Found
            | Deed::Move(_)
            | Deed::Suspect
            | Deed::Trusts
            | Deed::Full { .. }
            | Deed::Crawl(_)
            | Deed::Keep(_)
            | Deed::Stray
            | Deed::Drop(_)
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

    /// Any of those after which everybody writes as before.
    pub(super) fn chore(nodes: usize, rng: &mut Rng) -> Deed {
        let from = rng.below(nodes as u64) as usize;
        match rng.below(8) {
            0 => Deed::Stray,
            1 => Deed::Keep(Some(rng.below(12) as u16)),
            2 => Deed::Keep(None),
            3 => Deed::Plan,
            4 => Deed::Full { for_ms: rng.below(3_000) as u16, room: 1 << rng.below(20) },
            _ => {
                let flaw = (rng.below(2) == 0).then(|| Flaw::drawn(rng));
                Deed::Carry { from, pace_ms: rng.below(2_000) as u16, flaw }
            }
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
            Deed::Carry { from, pace_ms, flaw } => return self.carry(from, pace_ms, flaw, cx),
            Deed::Crawl(read_ms) => {
                self.crawls.insert(cx.node(), read_ms);
                return;
            }
            Deed::Keep(seconds) => Command::KeepHistory(seconds.map(|it| 1_000 * u64::from(it))),
            Deed::Stray => {
                let store = cx.view().machine(cx.node()).and_then(|actor| actor.node.store());
                if store.is_none_or(|store| store.held() == 0) {
                    return;
                }
                let founding = Founding { nonce: [8; 16], ..self.founding };
                let (contacts, invitation) = (Vec::new(), Invitation::default());
                Command::Join { ticket: 0, founding, contacts, invitation }
            }
            Deed::Drop(value) => return self.drop_long(value, cx),
            Deed::Mirror(node) => {
                let change = Change::Mirror { node: id(node) };
                self.mirrored.insert(node);
                return self.write(cx, vec![change]);
            }
        };
        Self::ask(command, cx);
    }
}
