//! The actions of peers and the operator on the node under test.

use bytes::Bytes;
use quorate_core::content::{self, layout::Part};
use quorate_core::entry::Op;
use quorate_core::gossip::{MAX_NEWS, News};
use quorate_core::handshake::{self, Introduction, MAX_ADDRESS, Reason, feature};
use quorate_core::hash::Hash;
use quorate_core::invitation::Invitation;
use quorate_core::machine::{Input, Machine, NodeId};
use quorate_core::node::{
    Command, Contact, MAX_CONTACTS, MAX_CONTACTS_SENT, MAX_FORGERIES, MAX_STRIKES, Message,
    SMALL_MESH, STRIKES_MS,
};
use quorate_core::store::{Change, Founding};
use quorate_core::transfer::{self, PAGE_ENTRIES};
use quorate_core::{gap, providers};
use quorate_sim::marks;
use serde::{Deserialize, Serialize};

use super::ConnectionBench;
use crate::peer_protocols::environment::{BenchEnv, address, name, optional_address};
use crate::peer_protocols::handshake::REASONS;

/// The kind of the next action. Its peer and details are drawn at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Turn {
    Comes,
    Knocks,
    Answers,
    Leaves,
    Refuses,
    Tires,
    Moves,
    Gossips,
    Brings,
    Wants,
    Seeks,
    Litters,
    Forges,
    Garbles,
    Forks,
    Throng,
    Decision,
    Join,
    Write,
    Readdress,
    Operate,
    Restart,
    Wait,
}

/// Each kind of action, with its weight.
pub(crate) const TURNS: [(Turn, u64); 23] = [
    (Turn::Comes, 22),
    (Turn::Knocks, 2),
    (Turn::Answers, 4),
    (Turn::Leaves, 5),
    (Turn::Refuses, 2),
    (Turn::Tires, 4),
    (Turn::Moves, 4),
    (Turn::Gossips, 6),
    (Turn::Brings, 4),
    (Turn::Wants, 3),
    (Turn::Seeks, 3),
    (Turn::Litters, 5),
    (Turn::Forges, 2),
    (Turn::Garbles, 1),
    (Turn::Forks, 1),
    (Turn::Throng, 1),
    (Turn::Decision, 3),
    (Turn::Join, 2),
    (Turn::Write, 6),
    (Turn::Readdress, 2),
    (Turn::Operate, 6),
    (Turn::Restart, 3),
    (Turn::Wait, 10),
];

marks! {
    turned(Turn) in TURNED {
        Turn::Comes => "a peer connects",
        Turn::Knocks => "a peer connects and stays silent",
        Turn::Answers => "a peer answers late, or has restarted",
        Turn::Leaves => "a peer leaves",
        Turn::Refuses => "a peer refuses",
        Turn::Tires => "a peer's responsiveness changes",
        Turn::Moves => "a peer moves",
        Turn::Gossips => "a peer shares contacts",
        Turn::Brings => "a peer delivers membership entries",
        Turn::Wants => "a peer asks for entries",
        Turn::Seeks => "seeks a blob and announces subjects",
        Turn::Litters => "a peer brings entries that are refused",
        Turn::Forges => "a peer brings bad signatures",
        Turn::Garbles => "a peer sends a malformed message",
        Turn::Forks => "a member forks",
        Turn::Throng => "many unauthenticated peers connect",
        Turn::Decision => "the members change",
        Turn::Join => "takes a ticket",
        Turn::Write => "write requested",
        Turn::Readdress => "moves",
        Turn::Operate => "operator command about a peer or the disk",
        Turn::Restart => "restarts",
        Turn::Wait => "time passes",
    }
}

impl Turn {
    pub(super) fn draw(env: &mut BenchEnv) -> Turn {
        let all = TURNS.into_iter().flat_map(|(turn, times)| (0..times).map(move |_| turn));
        env.any(all).unwrap_or(Turn::Wait)
    }
}

impl ConnectionBench {
    pub(super) fn take(&mut self, env: &mut BenchEnv, turn: Turn) {
        env.mark(turned(&turn));
        // Prefer an open peer, because messages from other peers are ignored.
        let anybody = self.cast.any_peer(env);
        let peer = env.any(self.observer.open()).filter(|_| !env.one_in(8)).unwrap_or(anybody);
        match turn {
            Turn::Comes => self.come(env, anybody),
            Turn::Knocks => self.connect_silently(env, anybody),
            Turn::Answers => {
                let linked = env.any(self.greeted.keys().copied());
                self.welcome(env, linked.unwrap_or(peer));
            }
            Turn::Leaves => self.leave(env, peer),
            Turn::Refuses => {
                let session = self.greeted.get(&peer).map_or(0, |(session, _)| *session);
                let reason = if env.one_in(2) { Reason::Removed } else { env.of(&REASONS) };
                self.receive(
                    env,
                    peer,
                    Message::Handshake(handshake::Message::Refuse { session, reason }),
                );
            }
            Turn::Tires => {
                self.are_dull &= !env.one_in(4);
                let who = if env.one_in(2) { &mut self.mute } else { &mut self.dull };
                *who = who.iter().copied().filter(|_| env.one_in(2)).chain([peer]).collect();
            }
            Turn::Moves => {
                let moved = contact(env, peer);
                self.receive(env, peer, Message::Contacts(vec![moved]));
            }
            Turn::Gossips => self.gossip(env, peer),
            Turn::Brings => self.bring(env, peer),
            Turn::Wants => self.want(env, peer),
            Turn::Seeks => self.seek(env),
            Turn::Litters => self.send_refused_entries(env, peer),
            Turn::Forges => self.forge(env, peer),
            Turn::Garbles => self.garble(env, peer),
            Turn::Forks if anybody == self.cast.founding.founder => {}
            Turn::Forks => {
                (0..2)
                    .for_each(|story| self.page(env, peer, vec![self.cast.first(anybody, story)]));
            }
            Turn::Throng => (0..env.of(&[3, 40])).for_each(|n| self.come(env, name(n))),
            Turn::Decision => self.decide(env, anybody, peer),
            Turn::Join => {
                // A node without entries accepts a ticket for another mesh, assuming that the
                // previous ticket was a mistake.
                if env.one_in(2) {
                    self.join(env, 1);
                }
                self.join(env, 0);
            }
            Turn::Write => self.write(env),
            Turn::Readdress => {
                let address = optional_address(env, 5);
                self.command(env, Command::Address(address));
            }
            Turn::Operate => self.operate(env, anybody),
            Turn::Restart => self.restart(env),
            Turn::Wait => self.wait(env, &[500, 1_000, 2_000, 2_000, 10_000, 10_000, 25_000]),
        }
    }

    fn wait(&mut self, env: &mut BenchEnv, spans_ms: &[u64]) {
        let until = env.after_one_of(spans_ms);
        while env.reaches(self.node.deadline(), until) {
            self.step(env, Input::Tick);
        }
    }

    /// Disconnects `peer`, or sometimes all peers while a write may be waiting.
    fn leave(&mut self, env: &mut BenchEnv, peer: NodeId) {
        let mut leaving = vec![peer];
        if env.one_in(3) {
            self.write(env);
            leaving.extend(self.observer.open());
        }
        for peer in leaving {
            self.step(env, Input::Link { peer, up: false });
        }
    }

    fn connect_silently(&mut self, env: &mut BenchEnv, peer: NodeId) {
        if env.one_in(3) {
            self.command(env, Command::Near(peer));
        }
        self.step(env, Input::Link { peer, up: true });
    }

    fn come(&mut self, env: &mut BenchEnv, peer: NodeId) {
        self.mute.retain(|it| *it != peer || env.one_in(2));
        self.connect_silently(env, peer);
        self.welcome(env, peer);
    }

    /// Makes `peer` answer the handshake in a new session. An already open peer is treated as
    /// restarted, and sends `Hello` first.
    fn welcome(&mut self, env: &mut BenchEnv, peer: NodeId) {
        let other = self.cast.any_peer(env);
        let guest = env.of(&[Some(peer), Some(peer), Some(other), None]);
        let invitation = guest.map_or_default(|guest| self.cast.invitation(guest));
        self.observer.shows_own = guest == Some(peer) && !invitation.entries().is_empty();
        let introduction = Introduction {
            version: handshake::PROTOCOL_VERSION,
            min_version: handshake::MIN_PROTOCOL_VERSION,
            features: env.of(&[feature::ALL, feature::ALL, feature::ALL, feature::ALL >> 1]),
            network: self.cast.founding.store(),
            session: env.rng.next_u64(),
            address: optional_address(env, 4),
            // Later versions may append to the extension.
            extension: [invitation.encode(), vec![0xff; env.of(&[0, 0, 9])]].concat(),
        };
        if self.observer.open().any(|open| open == peer) {
            let hello = handshake::Message::Hello { nonce: 0, introduction: introduction.clone() };
            self.receive(env, peer, Message::Handshake(hello));
        }
        let nonce = self.greeted.get(&peer).map_or(0, |(_, nonce)| *nonce);
        self.receive(
            env,
            peer,
            Message::Handshake(handshake::Message::Welcome { nonce, introduction }),
        );
    }

    fn gossip(&mut self, env: &mut BenchEnv, peer: NodeId) {
        let mut nodes: Vec<NodeId> = (0..env.below(5)).map(|_| self.cast.any_peer(env)).collect();
        nodes.extend(env.one_in(4).then_some(self.node.id()));
        if env.one_in(3) {
            let limit = env.of(&[SMALL_MESH, MAX_CONTACTS_SENT]);
            let strangers = (100 * env.below(4)..).map(name);
            nodes.extend(strangers.take(env.around(limit) - nodes.len()));
            env.rng.shuffle(&mut nodes);
        }
        let contacts = nodes.into_iter().map(|node| contact(env, node)).collect();
        self.receive(env, peer, Message::Contacts(contacts));
    }

    fn page(&mut self, env: &mut BenchEnv, peer: NodeId, entries: Vec<Bytes>) {
        let page = transfer::Message::Page { serial: 1, entries, last: env.one_in(2) };
        self.receive(env, peer, Message::Transfer(page));
    }

    /// Makes `peer` push the founder's chain: all of it, a prefix, or only the last entry.
    fn bring(&mut self, env: &mut BenchEnv, peer: NodeId) {
        let (all, author) = (self.cast.history.len(), self.cast.founding.founder);
        let some = 1 + env.below(all as u64) as usize;
        let range = env.of(&[0..all, 0..all, 0..some, all - 1..all]);
        let shows_gap = self.observer.takes_entries_of(peer)
            && self.node.status().orphans + self.node.status().gaps == 0
            && self.height(author) < range.start as u64;
        let entries = self.cast.history[range].iter().map(|entry| entry.bytes().clone()).collect();
        let sent = self.receive(env, peer, Message::News(News(entries)));
        let target = sent.iter().find_map(|(to, message)| match message {
            Message::Gap(gap::Message::Want { author: of, .. }) if *of == author => Some(*to),
            _ => None,
        });
        assert!(
            !shows_gap || target == Some(peer),
            "a gap must first be requested from the peer that revealed it: found {target:?}"
        );
    }

    fn height(&self, author: NodeId) -> u64 {
        self.node.store().map_or(0, |store| store.tip(&author).height)
    }

    /// Makes `peer` request entries, and checks that an open peer's first request is served.
    fn want(&mut self, env: &mut BenchEnv, peer: NodeId) {
        if env.one_in(3) {
            let is_full = env.one_in(2);
            self.receive(env, peer, Message::Full(is_full));
        }
        let author = self.cast.founding.founder;
        let is_first = self.observer.first_want(peer) && self.height(author) > 0;
        let sent =
            self.receive(env, peer, Message::Gap(gap::Message::Want { author, from: 1, to: 2 }));
        let is_served = sent.iter().any(|(to, message)| *to == peer && message.is_page());
        assert!(is_served || !is_first, "an open peer's first request for entries must be served");
    }

    /// Checks that the blob and provider protocols use only open peers that support them.
    fn seek(&mut self, env: &mut BenchEnv) {
        self.tickets += 1;
        let (reader, hash, part) = (
            self.tickets,
            Hash::of(&self.tickets.to_le_bytes()),
            Part::Bytes { first: 0, count: 1 },
        );
        let want =
            content::Command::Want { reader, content: hash, bytes: 9, part, expected: vec![hash] };
        let sent = self.command(env, Command::Content(want));
        let requests =
            sent.iter().filter(|(_, message)| matches!(message, Message::Content(_))).count();
        assert_eq!(
            requests > 0,
            self.observer.has_peer_for_blobs(),
            "a blob must be requested exactly when an open peer supports blobs: sent {sent:?}"
        );
        self.command(env, Command::Content(content::Command::Leave(reader)));
        let subjects = vec![format!("s{}", env.below(3))];
        self.command(env, Command::Providers(providers::Command::Says(subjects)));
    }

    fn send_refused_entries(&mut self, env: &mut BenchEnv, peer: NodeId) {
        let most = MAX_STRIKES as usize;
        let (entry, count) =
            (env.of(&self.cast.refused_entries()), env.of(&[1, 1, most / 2, most - 1, most]));
        self.page(env, peer, vec![entry; count]);
        if env.one_in(12) {
            self.wait(env, &[STRIKES_MS]);
        }
    }

    /// Sends one bad signature fewer than the limit, then single ones, with reconnections and waits
    /// until the penalty expires.
    fn forge(&mut self, env: &mut BenchEnv, peer: NodeId) {
        let [.., forged] = self.cast.refused_entries();
        if self.floods == 0 || !self.observer.takes_entries_of(peer) {
            return self.page(env, peer, vec![forged]);
        }
        self.floods -= 1;
        let all = vec![forged.clone(); MAX_FORGERIES as usize - 1];
        all.chunks(PAGE_ENTRIES).for_each(|page| self.page(env, peer, page.to_vec()));
        for _ in 0..30 {
            if !self.observer.takes_entries_of(peer) && env.one_in(2) {
                self.come(env, peer);
            }
            match env.below(8) {
                0 => self.decide(env, name(500), peer),
                1..=3 => self.page(env, peer, vec![forged.clone()]),
                4 => self.come(env, peer),
                5 => {
                    let other = self.cast.any_peer(env);
                    self.come(env, other);
                }
                6 => self.wait(env, &[STRIKES_MS / 4, STRIKES_MS / 2]),
                _ => drop(self.step(env, Input::Link { peer, up: false })),
            }
        }
    }

    fn garble(&mut self, env: &mut BenchEnv, peer: NodeId) {
        let stored = self.cast.history[0].bytes().clone();
        let (of_page, of_news) = (env.around(PAGE_ENTRIES), env.around(MAX_NEWS));
        match env.below(3) {
            0 => self.page(env, peer, vec![Bytes::new()]),
            1 => self.page(env, peer, vec![stored; of_page]),
            _ => drop(self.receive(env, peer, Message::News(News(vec![stored; of_news])))),
        }
    }

    /// Makes the founder change the membership of `node`. Usually `peer` then delivers the entry.
    fn decide(&mut self, env: &mut BenchEnv, node: NodeId, peer: NodeId) {
        let node = if env.one_in(25) { self.node.id() } else { node };
        if node != self.cast.founding.founder && self.cast.history.len() < MAX_NEWS {
            let removal = Op::Remove { node, height: 0, hash: Hash::ZERO };
            let op =
                env.of(&[Op::Invite { node }, Op::Invite { node }, Op::Mirror { node }, removal]);
            self.cast.decide(op);
        }
        if !env.one_in(3) {
            self.bring(env, peer);
        }
    }

    pub(super) fn join(&mut self, env: &mut BenchEnv, mesh: u8) {
        let mut nodes: Vec<NodeId> = (0..=env.below(4)).map(|_| self.cast.any_peer(env)).collect();
        let limit = if env.one_in(4) { MAX_CONTACTS } else { MAX_CONTACTS_SENT };
        if self.tickets == 0 && env.one_in(5) {
            nodes.extend((1_000..).map(name).take(env.around(limit) - nodes.len()));
        }
        let contacts =
            nodes.into_iter().map(|node| Contact { node, address: address(env) }).collect();

        let founding = Founding { nonce: [mesh; 16], ..self.cast.founding };
        let invitation = env.of(&[self.cast.invitation(self.node.id()), Invitation::default()]);
        self.tickets += 1;
        self.command(env, Command::Join { ticket: self.tickets, founding, contacts, invitation });
    }

    /// Writes an entry, and checks that an immediate write is pushed to all open peers.
    fn write(&mut self, env: &mut BenchEnv) {
        let changes = vec![Change::Put { key: Bytes::from_static(b"k"), value: Bytes::new() }];
        let before = self.height(self.node.id());
        self.tickets += 1;
        let sent = self.command(env, Command::Write { ticket: self.tickets, changes });
        let pushed = sent.iter().filter(|(_, message)| matches!(message, Message::News(_)));
        let is_written = self.height(self.node.id()) > before;
        assert!(
            !is_written || pushed.map(|(to, _)| *to).eq(self.observer.open()),
            "a new entry must be pushed to exactly the open peers: sent {sent:?}"
        );
    }

    fn operate(&mut self, env: &mut BenchEnv, peer: NodeId) {
        let command = match env.below(16) {
            0..=4 => Command::Part(peer),
            5..=7 => Command::Trust(peer),
            8 => Command::Meet(Contact { node: peer, address: address(env) }),
            9 | 10 => Command::Hears(peer),
            11 => Command::SuspectDisk,
            12 => env.of(&[Command::TrustDisk, Command::Found]),
            _ => {
                self.command(env, Command::Full(Some(0)));
                self.come(env, peer);
                Command::Full(None)
            }
        };
        self.command(env, command);
    }
}

/// Draws a contact as a peer would send it, sometimes with an invalid address.
fn contact(env: &mut BenchEnv, node: NodeId) -> Contact {
    let address =
        if env.one_in(8) { "a".repeat(env.of(&[0, MAX_ADDRESS + 1])) } else { address(env) };
    Contact { node, address }
}
