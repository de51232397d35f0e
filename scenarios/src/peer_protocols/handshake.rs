//! The handshake, with peers of any version and mesh that answer late, twice, never, or in another
//! session.
//!
//! Properties, from `docs/protocols/handshake.md`: a link opens only on a well-formed answer to the
//! latest `Hello`, from a peer of the same mesh, with a version and features that both support. The
//! host learns of every link that opens or closes. A loopback address is sent only to peers on the
//! same machine. No message is repeated forever.

use std::collections::BTreeSet;

use quorate_core::handshake::{
    Command, Config, Event, Failure, HELLO_ATTEMPTS, Handshake, Introduction, MAX_ADDRESS,
    MAX_EXTENSION, MAX_PEERS, Message, RETRY_MS, Reason,
};
use quorate_core::hash::Hash;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Input, Machine, NodeId};
use quorate_sim::{joined, marks};

use super::environment::{BenchEnv, LOOPBACK, address, name, optional_address};

const PEERS: u64 = 4;
/// The refusal reasons in the order of their wire numbers, starting at 1.
pub(super) const REASONS: [Reason; 10] = [
    Reason::Malformed,
    Reason::TooOld,
    Reason::TooNew,
    Reason::OtherNetwork,
    Reason::NotAMember,
    Reason::Removed,
    Reason::Full,
    Reason::Misbehaved,
    Reason::Unknown(9),
    Reason::Unknown(10),
];

marks! {
    asked(Command) in ASKED {
        Command::Network(_) => "changes its mesh",
        Command::Address(_) => "changes its address",
        Command::Near(_) => "has a peer on its machine",
        Command::Extension(_) => "handshake extension changed",
        Command::Refuse { .. } => "refusal requested",
    }
    told(Event) in TOLD {
        Event::Opened { .. } => "opened",
        Event::Closed { .. } => "closed",
        Event::Refused { reason: Reason::Malformed, .. } => "refused as malformed",
        Event::Refused { reason: Reason::TooOld, .. } => "refused as too old",
        Event::Refused { reason: Reason::TooNew, .. } => "refused as too new",
        Event::Refused { reason: Reason::OtherNetwork, .. } => "refused as of another mesh",
        Event::Refused { reason: Reason::NotAMember, .. } => "refused as no member",
        Event::Refused { reason: Reason::Removed, .. } => "refused as removed",
        Event::Refused { reason: Reason::Full, .. } => "refused as full",
        Event::Refused { reason: Reason::Misbehaved, .. } => "refused as ill-behaved",
        Event::Refused { reason: Reason::Unknown(_), .. }
        | Event::RefusedBy { reason: Reason::Unknown(_), .. } => "unknown refusal reason",
        Event::RefusedBy { .. } => "was refused",
        Event::Failed { reason: Failure::Silent, .. } => "handshake timed out",
    }
}

pub(super) const MARKS: &[&str] = joined![ASKED, TOLD, &["peer limit reached"]];

#[derive(Clone, Debug)]
pub(super) struct HandshakeBench {
    machine: Handshake,
    own: Config,
    /// The session and nonce of the latest `Hello` to each peer.
    hellos: SortedMap<NodeId, (u64, u64)>,
    /// The peers that the host knows to be open.
    open: BTreeSet<NodeId>,
    /// The peers on the same machine.
    near: BTreeSet<NodeId>,
    /// Recent messages from peers, which may be delivered again.
    recent_messages: Vec<(NodeId, Message)>,
    /// How many more times the run may fill all peer slots.
    crowds: u64,
}

impl HandshakeBench {
    pub(super) fn new(env: &mut BenchEnv) -> HandshakeBench {
        let own = Config {
            version: 3 + env.below(2) as u16,
            min_version: 2 + env.below(2) as u16,
            features: env.below(256),
            ..Config::new(Hash::ZERO, Some(address(env)))
        };
        HandshakeBench {
            machine: Handshake::new(own.clone()),
            own,
            hellos: SortedMap::new(),
            open: BTreeSet::new(),
            near: BTreeSet::new(),
            recent_messages: Vec::new(),
            crowds: u64::from(env.one_in(4)),
        }
    }

    pub(super) fn act(&mut self, env: &mut BenchEnv) {
        if env.one_in(50) && self.crowds > 0 {
            self.crowds -= 1;
            self.fill_peer_slots(env);
        } else if env.one_in(5) {
            let retries_end = env.now.after_ms(RETRY_MS * u64::from(HELLO_ATTEMPTS + 1));
            let until = env.after_one_of(&[RETRY_MS, RETRY_MS, 2_000, 12_000]);
            while env.reaches(self.machine.deadline(), until) {
                self.step(env, Input::Tick);
            }
            assert!(until < retries_end || self.machine.deadline().is_none(), "retries must end");
        } else {
            let peer = name(env.below(PEERS));
            self.meet(env, peer);
        }
        self.machine.check();
    }

    fn meet(&mut self, env: &mut BenchEnv, peer: NodeId) {
        let (session, nonce) = self.hellos.get(&peer).copied().unwrap_or_default();
        let wrong = u64::from(env.one_in(6));
        let message = match env.below(20) {
            0..=2 => return self.step(env, Input::Link { peer, up: true }),
            3 => return self.step(env, Input::Link { peer, up: false }),
            4..=6 => {
                let command = command(env, peer);
                env.mark(asked(&command));
                return self.step(env, Input::Command(command));
            }
            7..=10 => Message::Hello { nonce: env.below(9), introduction: self.introduction(env) },
            11..=16 => {
                Message::Welcome { nonce: nonce ^ wrong, introduction: self.introduction(env) }
            }
            17 => {
                let number = env.below(REASONS.len() as u64) as u16;
                let reason = Reason::from(number + 1);
                assert_eq!(
                    (reason, reason.into()),
                    (REASONS[usize::from(number)], number + 1),
                    "a refusal reason must convert to and from its wire number"
                );
                Message::Refuse { session: session ^ wrong, reason }
            }
            _ => {
                let Some((from, message)) = env.any(&self.recent_messages).cloned() else {
                    return;
                };
                return self.step(env, Input::Message { from, message });
            }
        };
        self.recent_messages.insert(0, (peer, message.clone()));
        self.recent_messages.truncate(12);
        self.step(env, Input::Message { from: peer, message });
    }

    /// Draws a peer's introduction, which is usually acceptable.
    fn introduction(&self, env: &mut BenchEnv) -> Introduction {
        let mut it = Introduction {
            version: 3 + env.below(3) as u16,
            min_version: 1 + env.below(3) as u16,
            features: env.below(512),
            network: self.own.network,
            session: env.below(3),
            address: optional_address(env, 4),
            extension: vec![7; env.of(&[0, 3, MAX_EXTENSION])],
        };
        for _ in 0..env.of(&[0, 0, 0, 0, 0, 1, 2]) {
            match env.below(4) {
                0 => it.network = Hash([9; 32]),
                1 => it.address = Some("a".repeat(MAX_ADDRESS + env.below(2) as usize)),
                2 if env.one_in(2) => it.extension = vec![7; MAX_EXTENSION + 1],
                _ => {
                    it.version = 1 + env.below(6) as u16;
                    it.min_version = it.version + 1 - env.of(&[0, 1, 1, 2]);
                }
            }
        }
        it
    }

    /// Fills all peer slots with unauthenticated peers, connects more, and then disconnects them
    /// all.
    fn fill_peer_slots(&mut self, env: &mut BenchEnv) {
        let strangers = (PEERS..).take(MAX_PEERS).map(name);
        strangers.clone().for_each(|peer| self.step(env, Input::Link { peer, up: true }));
        env.mark("peer limit reached");
        for _ in 0..40 {
            let peer = name(env.below(2 * PEERS) + env.of(&[0, MAX_PEERS as u64]));
            self.meet(env, peer);
        }
        let all = strangers.chain((MAX_PEERS as u64..).take(2 * PEERS as usize).map(name));
        all.for_each(|peer| self.step(env, Input::Link { peer, up: false }));
    }

    fn step(&mut self, env: &mut BenchEnv, input: Input<Handshake>) {
        match input {
            Input::Command(Command::Network(network)) => self.own.network = network,
            Input::Command(Command::Near(peer)) => drop(self.near.insert(peer)),
            Input::Link { peer, up: false } => drop(self.near.remove(&peer)),
            _ => {}
        }
        let did = env.step(name(u64::MAX), &mut self.machine, input.clone());
        for event in &did.events {
            env.mark(told(event));
            match *event {
                Event::Opened { peer, version, features, .. } => {
                    assert!(
                        self.may_open(&input, version, features) && self.open.insert(peer),
                        "a link may open only once, on a valid answer: {event:?} after {input:?}"
                    );
                }
                Event::Closed { peer } => assert!(self.open.remove(&peer), "{peer:?} was not open"),
                _ => {}
            }
        }
        assert!(
            (0..PEERS).map(name).all(|it| self.machine.is_open(it) == self.open.contains(&it)),
            "the host must learn of every link that opens or closes"
        );
        for (to, message) in &did.sent {
            if let Message::Hello { nonce, introduction } = message {
                self.hellos.insert(*to, (introduction.session, *nonce));
            }
            if let Message::Hello { introduction, .. } | Message::Welcome { introduction, .. } =
                message
            {
                let is_local =
                    introduction.address.as_deref().is_some_and(|it| LOOPBACK.contains(&it));
                assert!(
                    !is_local || self.near.contains(to),
                    "a remote peer must not be sent a loopback address"
                );
            }
        }
    }

    fn may_open(&self, input: &Input<Handshake>, version: u16, features: u64) -> bool {
        let Input::Message { from, message: Message::Welcome { nonce, introduction: theirs } } =
            input
        else {
            return false;
        };
        self.hellos.get(from).is_some_and(|(_, latest)| latest == nonce)
            && theirs.network == self.own.network
            && (theirs.min_version..=theirs.version).contains(&version)
            && (self.own.min_version..=self.own.version).contains(&version)
            && features == theirs.features & self.own.features
            && theirs.address.as_ref().is_none_or(|it| it.len() <= MAX_ADDRESS)
            && theirs.extension.len() <= MAX_EXTENSION
    }
}

fn command(env: &mut BenchEnv, peer: NodeId) -> Command {
    match env.below(7) {
        0 => Command::Network(Hash([env.below(2) as u8; 32])),
        1 | 2 => Command::Address(optional_address(env, 5)),
        3 | 4 => Command::Near(peer),
        5 => Command::Extension(vec![8; env.of(&[0, 5, MAX_EXTENSION])]),
        _ => Command::Refuse { peer, reason: env.of(&REASONS[4..8]) },
    }
}
