//! Messages of a malicious member: entries that no honest node would write, signed with the
//! member's real key.

mod garbled;

use bytes::Bytes;
use quorate_core::bisect;
use quorate_core::entry::{Draft, Entry, Header, Link, Op};
use quorate_core::gossip::News;
use quorate_core::hash::Hash;
use quorate_core::hlc::{Hlc, MAX_DRIFT_MS};
use quorate_core::identity::Identity;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::node::Message;
use quorate_core::transfer::{self, PAGE_ENTRIES};
use quorate_sim::Rng;
use serde::{Deserialize, Serialize};

use crate::limits::{ENTRIES_MAX, at_most};
pub(crate) use garbled::{GARBLED, garbled};

/// A kind of malicious behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Lie {
    /// Sends two different entries with the same sequence number to different nodes, each followed
    /// by one more entry.
    Equivocate,
    /// Sends this many entries without their predecessor.
    Orphans(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u64),
    /// Sends this many entries with timestamps far in the future.
    Future(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u64),
    /// Sends a run of entries with one broken signature: in one batch to some nodes, one by one to
    /// the others.
    BrokenSignature,
    /// Sends bytes that are not an entry.
    Garbage,
    /// Sends this many entries signed by a non-member.
    Strangers(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u64),
    /// Sends an entry of another store.
    OtherStore,
    /// Sends an entry that depends on a nonexistent entry of the last node, and one more entry
    /// after it.
    CiteNothing,
    /// Sends a run of entries. For half of the nodes the second is replaced by one with an invalid
    /// signature.
    Substitute,
    /// Sends an entry in the last node's name, with an invalid signature.
    Forge,
    /// Sends this many copies of a forged entry to the first other node.
    Forgeries(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u64),
    /// Claims, with an invalid signature, that the last node forked at the tip of its chain.
    Slander,
    /// Sends two entries with the same sequence number to all nodes, one after the other.
    Retell,
    /// Sends two branches of this many entries, each to half of the nodes.
    Stories(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u64),
    /// Not malicious: sends entry `seq` of each of several members that have no simulated node.
    Chorus {
        /// Number of members.
        voices: u8,
        /// Sequence number of the entries.
        #[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")]
        seq: u64,
    },
    /// Sends an entry that replays another member's latest ciphertext.
    SayAgain,
    /// Sends an entry with the same timestamp as its predecessor.
    Backwards,
}

impl Lie {
    /// Returns a random lie that leaves no long-lived orphans.
    pub(crate) fn drawn(rng: &mut Rng) -> Lie {
        match rng.below(11) {
            0 => Lie::Equivocate,
            1 => Lie::Stories(2 + rng.below(10)),
            2 => Lie::BrokenSignature,
            3 => Lie::Garbage,
            4 => Lie::Strangers(1 + rng.below(80)),
            5 => Lie::OtherStore,
            6 => Lie::Substitute,
            7 => Lie::Forge,
            8 => Lie::Slander,
            9 => Lie::SayAgain,
            _ => Lie::Retell,
        }
    }
}

/// The tip of the chain that a malicious node extends, and the node's wall-clock time.
#[derive(Clone, Copy)]
pub(crate) struct ForgedTip {
    pub(crate) store: Hash,
    pub(crate) height: u64,
    pub(crate) hash: Hash,
    pub(crate) hlc: Hlc,
    pub(crate) wall: WallTime,
}

/// Builds entries with their author's key, honestly or not.
pub(crate) struct EntryForger<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) place: ForgedTip,
    /// The latest encrypted entry of another member.
    pub(crate) said: Option<Entry>,
}

impl EntryForger<'_> {
    /// Returns an entry with sequence number `seq`, predecessor `prev` and timestamp `hlc`.
    fn entry(&self, seq: u64, prev: Hash, hlc: Hlc, value: &str) -> Entry {
        self.citing(Vec::new(), seq, prev, hlc, value)
    }

    /// Returns an entry that also depends on `parents`.
    fn citing(&self, parents: Vec<Link>, seq: u64, prev: Hash, hlc: Hlc, value: &str) -> Entry {
        self.signed(parents, seq, prev, hlc, &[Op::Put { key: b"k0", value: value.as_bytes() }])
    }

    fn signed(&self, parents: Vec<Link>, seq: u64, prev: Hash, hlc: Hlc, ops: &[Op<'_>]) -> Entry {
        let store = self.place.store;
        let draft = Draft { store, seq, prev, parents, hlc, ops };
        Entry::sign(self.identity, draft).expect("the entry should be within the size limit")
    }

    /// Returns the next entry, containing another member's ciphertext.
    fn replayed_ciphertext(&self) -> Option<Entry> {
        let sealed = self.said.as_ref()?;
        let ops: Vec<Op<'_>> =
            sealed.ops().into_iter().filter(|op| matches!(op, Op::Sealed { .. })).collect();
        let ForgedTip { height, hash, hlc, wall, .. } = self.place;
        let hlc = Hlc(hlc.max(Hlc::at(wall)).max(sealed.header().hlc).0 + 1);
        Some(self.signed(Vec::new(), height + 1, hash, hlc, &ops))
    }

    /// Returns `count` entries that extend the chain.
    fn run(&self, count: u64, value: &str) -> Vec<Entry> {
        let ForgedTip { height, hash, hlc, wall, .. } = self.place;
        let mut clock = hlc.max(Hlc::at(wall)).0;
        let mut prev = hash;
        let mut run = Vec::new();
        for n in 1..=count {
            clock += 1;
            let entry = self.entry(height + n, prev, Hlc(clock), value);
            prev = entry.hash();
            run.push(entry);
        }
        run
    }

    /// Returns the messages to send to each of `others` for `lie`.
    pub(crate) fn messages_for(&self, lie: Lie, others: &[NodeId]) -> Vec<(NodeId, Message)> {
        let everyone = |messages: Vec<Message>| to_each(others, &messages);
        match lie {
            Lie::Equivocate | Lie::Stories(_) => {
                let count = if let Lie::Stories(count) = lie { count } else { 2 };
                let stories = [self.run(count, "left"), self.run(count, "right")];
                let to_message = |(n, to): (usize, &NodeId)| (*to, news(&stories[n % 2]));
                others.iter().enumerate().map(to_message).collect()
            }
            Lie::Orphans(count) => {
                let run = self.run(count + 1, "orphan");
                everyone(run[1..].chunks(50).map(news).collect())
            }
            Lie::Future(count) => everyone(self.future_run(count).chunks(50).map(news).collect()),
            Lie::BrokenSignature => {
                let run = self.spoilt_run();
                let one_by_one = |to: NodeId| {
                    run.iter().map(move |entry| (to, news(core::slice::from_ref(entry))))
                };
                let (whole, single) = others.split_at(others.len() / 2);
                let whole = whole.iter().map(|to| (*to, news(&run)));
                whole.chain(single.iter().flat_map(|to| one_by_one(*to))).collect()
            }
            Lie::Garbage => everyone(vec![Message::News(News(vec![Bytes::from_static(b"junk")]))]),
            Lie::Strangers(count) => {
                let stranger = Identity::from_seed([0xaa; 32]);
                let tip = ForgedTip { height: 0, hash: Hash::ZERO, ..self.place };
                let pen = EntryForger { identity: &stranger, place: tip, said: None };
                everyone(pen.run(count, "stranger").chunks(50).map(news).collect())
            }
            Lie::OtherStore => {
                let tip = ForgedTip { store: Hash([0xbb; 32]), ..self.place };
                let pen = EntryForger { identity: self.identity, place: tip, said: None };
                everyone(vec![news(&pen.run(1, "other"))])
            }
            Lie::CiteNothing => {
                let author = *others.last().expect("a malicious node has at least one peer");
                everyone(vec![news(&self.citing_nothing(author))])
            }
            Lie::Substitute => {
                let runs = self.substituted_runs().map(|run| news(&run));
                let to_message = |(n, to): (usize, &NodeId)| (*to, runs[n % 2].clone());
                others.iter().enumerate().map(to_message).collect()
            }
            Lie::Chorus { voices, seq } => {
                let sung: Vec<Entry> = (0..voices)
                    .map(|voice| self.deterministic_entry(&self::voice(voice), seq))
                    .collect();
                everyone(sung.chunks(50).map(news).collect())
            }
            Lie::Forge | Lie::Forgeries(_) | Lie::Slander => self.impersonate(lie, others),
            Lie::SayAgain => everyone(
                self.replayed_ciphertext()
                    .iter()
                    .map(|sealed| news(std::slice::from_ref(sealed)))
                    .collect(),
            ),
            Lie::Backwards => {
                let ForgedTip { height, hash, hlc, .. } = self.place;
                let again = (height > 0).then(|| self.entry(height + 1, hash, hlc, "backwards"));
                everyone(again.into_iter().map(|entry| news(&[entry])).collect())
            }
            Lie::Retell => {
                let stories = [self.run(2, "first"), self.run(2, "second")];
                everyone(stories.iter().map(|story| news(story)).collect())
            }
        }
    }

    /// Returns messages that impersonate the last of `others`.
    fn impersonate(&self, lie: Lie, others: &[NodeId]) -> Vec<(NodeId, Message)> {
        let author = *others.last().expect("a malicious node has at least one peer");
        if lie == Lie::Slander {
            let ForgedTip { height: seq, hlc, .. } = self.place;
            let prev = if seq > 1 { Hash([0xdd; 32]) } else { Hash::ZERO };
            let forgery = in_the_name_of(author, &self.entry(seq.max(1), prev, hlc, "slander"));
            let headers = vec![forgery.head()];
            return to_each(
                others,
                &[Message::Hunt(bisect::Message::Story { author, seq, headers })],
            );
        }
        let forged = in_the_name_of(author, &self.run(1, "forged")[0]);
        let Lie::Forgeries(count) = lie else { return to_each(others, &[news(&[forged])]) };
        let pages = (0..count).step_by(PAGE_ENTRIES).map(|from| {
            let length = (count - from).min(PAGE_ENTRIES as u64) as usize;
            let (serial, entries) = (from, vec![forged.bytes().clone(); length]);
            let page = transfer::Message::Page { serial, entries, last: false };
            (others[0], Message::Transfer(page))
        });
        pages.collect()
    }

    /// Returns entry `seq` of a deterministic chain, which is the same whichever node generates it.
    fn deterministic_entry(&self, identity: &Identity, seq: u64) -> Entry {
        let tip =
            ForgedTip { height: 0, hash: Hash::ZERO, hlc: Hlc(0), wall: WallTime(1), ..self.place };
        let mut chain = EntryForger { identity, place: tip, said: None }.run(seq, "sung");
        chain.pop().expect("sequence numbers start at 1")
    }

    /// Returns entries with timestamps far ahead of every clock.
    fn future_run(&self, count: u64) -> Vec<Entry> {
        let ahead = WallTime(self.place.wall.0 + 3 * MAX_DRIFT_MS);
        let ForgedTip { height, hash, .. } = self.place;
        let mut prev = hash;
        let mut run = Vec::new();
        for n in 1..=count {
            let entry = self.entry(height + n, prev, Hlc(Hlc::at(ahead).0 + n), "future");
            prev = entry.hash();
            run.push(entry);
        }
        run
    }

    /// Returns an entry that depends on a nonexistent entry of `author`, and its successor.
    fn citing_nothing(&self, author: NodeId) -> [Entry; 2] {
        let ForgedTip { height, hash, hlc, wall, .. } = self.place;
        let hlc = hlc.max(Hlc::at(wall)).0;
        let nothing = Link { author, seq: 900, hash: Hash([0xcc; 32]) };
        let cites = self.citing(vec![nothing], height + 1, hash, Hlc(hlc + 1), "cites");
        let next = self.entry(height + 2, cites.hash(), Hlc(hlc + 2), "next");
        [cites, next]
    }

    /// Returns three entries, and a copy in which the second is replaced.
    fn substituted_runs(&self) -> [Vec<Entry>; 2] {
        let honest = self.run(3, "own");
        let mut spoilt = honest.clone();
        let Header { seq, prev, hlc, .. } = *honest[1].header();
        spoilt[1] = unsigned(&self.entry(seq, prev, hlc, "another"));
        [honest, spoilt]
    }

    /// Returns five entries. The second has an invalid signature, and the later ones build on it.
    fn spoilt_run(&self) -> Vec<Entry> {
        let mut run = self.run(5, "spoilt");
        run[1] = unsigned(&run[1]);
        for n in 2..run.len() {
            let hlc = run[n].header().hlc;
            run[n] = self.entry(run[n].header().seq, run[n - 1].hash(), hlc, "spoilt");
        }
        run
    }
}

/// Returns the identity of a member that has no simulated node.
pub(crate) fn voice(number: u8) -> Identity {
    let mut seed = [0xcc; 32];
    seed[0] = number;
    Identity::from_seed(seed)
}

/// Returns `entry` with an invalid signature.
fn unsigned(entry: &Entry) -> Entry {
    let mut bytes = entry.bytes().to_vec();
    bytes[entry.head().len() - 1] ^= 1;
    Entry::decode(bytes.into()).expect("the altered entry is still well-formed")
}

/// Returns `entry` attributed to `author`. Only its signature is invalid.
fn in_the_name_of(author: NodeId, entry: &Entry) -> Entry {
    let (mut bytes, own) = (entry.bytes().to_vec(), entry.header().author.0);
    let at = bytes.windows(32).position(|window| window == own).expect("an entry names its author");
    bytes[at..at + 32].copy_from_slice(&author.0);
    Entry::decode(bytes.into()).expect("the altered entry is still well-formed")
}

fn to_each(others: &[NodeId], messages: &[Message]) -> Vec<(NodeId, Message)> {
    others.iter().flat_map(|to| messages.iter().map(|message| (*to, message.clone()))).collect()
}

fn news(entries: &[Entry]) -> Message {
    Message::News(News(entries.iter().map(|entry| entry.bytes().clone()).collect()))
}
