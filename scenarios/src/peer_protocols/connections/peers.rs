//! The simulated peers and the entries that they write.

use bytes::Bytes;
use quorate_core::entry::{Draft, Entry, Op};
use quorate_core::hash::Hash;
use quorate_core::hlc::Hlc;
use quorate_core::identity::{Identity, Signature};
use quorate_core::invitation::Invitation;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::store::Founding;

use crate::peer_protocols::environment::{BenchEnv, signer};

/// Number of simulated peers. The first is the founder.
const PEERS: u8 = 8;

#[derive(Clone, Debug)]
pub(super) struct SimulatedPeers {
    own: Identity,
    peers: Vec<Identity>,
    pub(super) founding: Founding,
    /// The founder's chain, which defines the membership.
    pub(super) history: Vec<Entry>,
    /// The founder's entry that invites each invitee.
    invitations: SortedMap<NodeId, Bytes>,
}

impl SimulatedPeers {
    pub(super) fn new(env: &mut BenchEnv) -> SimulatedPeers {
        let (own, peers): (_, Vec<Identity>) = (signer(0), (1..=PEERS).map(signer).collect());
        let founding = Founding { founder: peers[0].id(), nonce: [0; 16] };
        let mut guests: Vec<NodeId> = peers[1..4].iter().chain([&own]).map(Identity::id).collect();
        let mut cast = SimulatedPeers {
            own,
            peers,
            founding,
            history: Vec::new(),
            invitations: SortedMap::new(),
        };
        env.rng.shuffle(&mut guests);
        guests.into_iter().for_each(|node| cast.decide(Op::Invite { node }));
        cast
    }

    pub(super) fn own(&self) -> Identity {
        self.own.clone()
    }

    pub(super) fn any_peer(&self, env: &mut BenchEnv) -> NodeId {
        self.peers[env.below(PEERS.into()) as usize].id()
    }

    /// Appends `op` to the founder's chain.
    pub(super) fn decide(&mut self, op: Op<'_>) {
        let before = self.history.last().map_or(Hash::ZERO, Entry::hash);
        let position = (self.history.len() as u64 + 1, before);
        let entry = written(&self.peers[0], self.founding.store(), position, op.clone());
        if let Op::Invite { node } = op {
            self.invitations.insert(node, entry.bytes().clone());
        }
        self.history.push(entry);
    }

    pub(super) fn invitation(&self, guest: NodeId) -> Invitation {
        Invitation::new(self.invitations.get(&guest).cloned().into_iter().collect())
    }

    /// Returns a first entry of the simulated peer `author`. Each `story` gives a different entry.
    pub(super) fn first(&self, author: NodeId, story: u8) -> Bytes {
        let author = self
            .peers
            .iter()
            .find(|peer| peer.id() == author)
            .expect("the author must be a simulated peer");
        let op = Op::Delete { key: &[b'a' + story] };
        written(author, self.founding.store(), (1, Hash::ZERO), op).bytes().clone()
    }

    /// Returns entries that must be refused: one of another store, one by a non-member, and one
    /// with a bad signature.
    pub(super) fn refused_entries(&self) -> [Bytes; 3] {
        let forger = self.peers[0].clone().signing_with(|_, _| Signature::from_bytes(&[0; 64]));
        let store = self.founding.store();
        [(self.peers[0].clone(), Hash([9; 32])), (signer(PEERS + 1), store), (forger, store)].map(
            |(by, store)| {
                written(&by, store, (1, Hash::ZERO), Op::Delete { key: b"k" }).bytes().clone()
            },
        )
    }
}

fn written(by: &Identity, store: Hash, (seq, prev): (u64, Hash), op: Op<'_>) -> Entry {
    let draft =
        Draft { store, seq, prev, parents: Vec::new(), hlc: Hlc::at(WallTime(seq)), ops: &[op] };
    Entry::sign(by, draft).expect("a test entry must be within the size limits")
}
