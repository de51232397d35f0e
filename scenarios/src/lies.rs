//! What a dishonest member says: entries that no honest node would write, made with its real key.

mod garbled;

use bytes::Bytes;
use quorate_core::entry::{Draft, Entry, Header, Link, Op};
use quorate_core::hash::Hash;
use quorate_core::hlc::{Hlc, MAX_DRIFT_MS};
use quorate_core::hunt;
use quorate_core::identity::Identity;
use quorate_core::machine::{NodeId, WallTime};
use quorate_core::node::Message;
use quorate_core::spread::News;
use quorate_core::transfer::{self, PAGE_ENTRIES};
use quorate_sim::Rng;
use serde::{Deserialize, Serialize};

use crate::limits::{ENTRIES_MAX, at_most};
pub(crate) use garbled::{GARBLED, garbled};

/// A way to lie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Lie {
    /// Two entries for one place, one told to these nodes and one to the others; then an entry on top
    /// of each.
    Equivocate,
    /// Entries far above the chain, without what lies between.
    Orphans(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u64),
    /// Entries from the far future.
    Future(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u64),
    /// A run of entries, one of them with a broken signature: whole to some, one by one to others.
    BrokenSignature,
    /// Bytes that are no entry.
    Garbage,
    /// Entries signed by somebody who is not a member.
    Strangers(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u64),
    /// Entries of another store.
    OtherStore,
    /// An entry that cites a place of the last node's chain which that never wrote, and one upon it.
    CiteNothing,
    /// A run of entries; half of the nodes get it with another in the place of the second, unsigned.
    Substitute,
    /// An entry in the last node's name, with a signature that is none.
    Forge,
    /// The same so many times, to the first of the others.
    Forgeries(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u64),
    /// That the last node has told another story at the end of its chain, which nobody has signed.
    Slander,
    /// Two entries for one place, the second told once everybody has the first.
    Retell,
    /// Two stories of so many entries from one place on, each told to half of the nodes.
    Stories(#[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")] u64),
    /// No lie: the entry at `seq` of the chains of so many members that have no node of their own.
    Chorus {
        /// How many.
        voices: u8,
        /// At which place.
        #[serde(deserialize_with = "at_most::<ENTRIES_MAX, _, _>")]
        seq: u64,
    },
    /// An entry with the text that somebody else has sealed last.
    SayAgain,
    /// An entry whose clock is that of the one before.
    Backwards,
}

impl Lie {
    /// One of those after which nothing is left that waits for long.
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

/// Where the chain ends that a liar adds to, and what time it is there.
#[derive(Clone, Copy)]
pub(crate) struct Place {
    pub(crate) store: Hash,
    pub(crate) height: u64,
    pub(crate) hash: Hash,
    pub(crate) hlc: Hlc,
    pub(crate) wall: WallTime,
}

/// Writes the entries of a chain as its author could, honestly or not.
pub(crate) struct Pen<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) place: Place,
    /// The last entry that somebody else has sealed.
    pub(crate) said: Option<Entry>,
}

impl Pen<'_> {
    /// The entry at `seq` upon `prev`, at `hlc`.
    fn entry(&self, seq: u64, prev: Hash, hlc: Hlc, value: &str) -> Entry {
        self.citing(Vec::new(), seq, prev, hlc, value)
    }

    /// The same, citing `parents`.
    fn citing(&self, parents: Vec<Link>, seq: u64, prev: Hash, hlc: Hlc, value: &str) -> Entry {
        self.signed(parents, seq, prev, hlc, &[Op::Put { key: b"k0", value: value.as_bytes() }])
    }

    fn signed(&self, parents: Vec<Link>, seq: u64, prev: Hash, hlc: Hlc, ops: &[Op<'_>]) -> Entry {
        let store = self.place.store;
        let draft = Draft { store, seq, prev, parents, hlc, ops };
        Entry::sign(self.identity, draft).expect("a small entry")
    }

    /// The next entry, with what somebody else has sealed.
    fn said_again(&self) -> Option<Entry> {
        let said = self.said.as_ref()?;
        let ops: Vec<Op<'_>> =
            said.ops().into_iter().filter(|op| matches!(op, Op::Sealed { .. })).collect();
        let Place { height, hash, hlc, wall, .. } = self.place;
        let hlc = Hlc(hlc.max(Hlc::at(wall)).max(said.header().hlc).0 + 1);
        Some(self.signed(Vec::new(), height + 1, hash, hlc, &ops))
    }

    /// `count` entries from the chain's end on.
    fn run(&self, count: u64, value: &str) -> Vec<Entry> {
        let Place { height, hash, hlc, wall, .. } = self.place;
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

    /// What to say to each of `others`.
    pub(crate) fn tell(&self, lie: Lie, others: &[NodeId]) -> Vec<(NodeId, Message)> {
        let everyone = |messages: Vec<Message>| to_each(others, &messages);
        match lie {
            Lie::Equivocate | Lie::Stories(_) => {
                let count = if let Lie::Stories(count) = lie { count } else { 2 };
                let stories = [self.run(count, "left"), self.run(count, "right")];
                let tell = |(n, to): (usize, &NodeId)| (*to, news(&stories[n % 2]));
                others.iter().enumerate().map(tell).collect()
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
                let place = Place { height: 0, hash: Hash::ZERO, ..self.place };
                let pen = Pen { identity: &stranger, place, said: None };
                everyone(pen.run(count, "stranger").chunks(50).map(news).collect())
            }
            Lie::OtherStore => {
                let place = Place { store: Hash([0xbb; 32]), ..self.place };
                let pen = Pen { identity: self.identity, place, said: None };
                everyone(vec![news(&pen.run(1, "other"))])
            }
            Lie::CiteNothing => {
                let author = *others.last().expect("a liar is not alone");
                everyone(vec![news(&self.citing_nothing(author))])
            }
            Lie::Substitute => {
                let runs = self.substituted_runs().map(|run| news(&run));
                let tell = |(n, to): (usize, &NodeId)| (*to, runs[n % 2].clone());
                others.iter().enumerate().map(tell).collect()
            }
            Lie::Chorus { voices, seq } => {
                let sung: Vec<Entry> =
                    (0..voices).map(|voice| self.sung(&self::voice(voice), seq)).collect();
                everyone(sung.chunks(50).map(news).collect())
            }
            Lie::Forge | Lie::Forgeries(_) | Lie::Slander => self.tell_of(lie, others),
            Lie::SayAgain => everyone(
                self.said_again().iter().map(|said| news(std::slice::from_ref(said))).collect(),
            ),
            Lie::Backwards => {
                let Place { height, hash, hlc, .. } = self.place;
                let again = (height > 0).then(|| self.entry(height + 1, hash, hlc, "backwards"));
                everyone(again.into_iter().map(|entry| news(&[entry])).collect())
            }
            Lie::Retell => {
                let stories = [self.run(2, "first"), self.run(2, "second")];
                everyone(stories.iter().map(|story| news(story)).collect())
            }
        }
    }

    /// What the last of `others` is said to have signed.
    fn tell_of(&self, lie: Lie, others: &[NodeId]) -> Vec<(NodeId, Message)> {
        let author = *others.last().expect("a liar is not alone");
        if lie == Lie::Slander {
            let Place { height: seq, hlc, .. } = self.place;
            let prev = if seq > 1 { Hash([0xdd; 32]) } else { Hash::ZERO };
            let told = in_the_name_of(author, &self.entry(seq.max(1), prev, hlc, "slander"));
            let headers = vec![told.head()];
            return to_each(
                others,
                &[Message::Hunt(hunt::Message::Story { author, seq, headers })],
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

    /// The entry at `seq` of a chain that is the same whoever writes it down.
    fn sung(&self, identity: &Identity, seq: u64) -> Entry {
        let place =
            Place { height: 0, hash: Hash::ZERO, hlc: Hlc(0), wall: WallTime(1), ..self.place };
        let mut chain = Pen { identity, place, said: None }.run(seq, "sung");
        chain.pop().expect("places are counted from 1")
    }

    /// Entries from far ahead of every clock.
    fn future_run(&self, count: u64) -> Vec<Entry> {
        let ahead = WallTime(self.place.wall.0 + 3 * MAX_DRIFT_MS);
        let Place { height, hash, .. } = self.place;
        let mut prev = hash;
        let mut run = Vec::new();
        for n in 1..=count {
            let entry = self.entry(height + n, prev, Hlc(Hlc::at(ahead).0 + n), "future");
            prev = entry.hash();
            run.push(entry);
        }
        run
    }

    /// An entry that cites what `author` never wrote, and the one after it.
    fn citing_nothing(&self, author: NodeId) -> [Entry; 2] {
        let Place { height, hash, hlc, wall, .. } = self.place;
        let hlc = hlc.max(Hlc::at(wall)).0;
        let nothing = Link { author, seq: 900, hash: Hash([0xcc; 32]) };
        let cites = self.citing(vec![nothing], height + 1, hash, Hlc(hlc + 1), "cites");
        let next = self.entry(height + 2, cites.hash(), Hlc(hlc + 2), "next");
        [cites, next]
    }

    /// Three entries, and the same with another in the place of the second.
    fn substituted_runs(&self) -> [Vec<Entry>; 2] {
        let honest = self.run(3, "own");
        let mut spoilt = honest.clone();
        let Header { seq, prev, hlc, .. } = *honest[1].header();
        spoilt[1] = unsigned(&self.entry(seq, prev, hlc, "another"));
        [honest, spoilt]
    }

    /// Five entries, the second with a spoilt signature and the rest signed on top of it.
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

/// A member that has no node.
pub(crate) fn voice(number: u8) -> Identity {
    let mut seed = [0xcc; 32];
    seed[0] = number;
    Identity::from_seed(seed)
}

/// The entry with a signature that is none.
fn unsigned(entry: &Entry) -> Entry {
    let mut bytes = entry.bytes().to_vec();
    bytes[entry.head().len() - 1] ^= 1;
    Entry::decode(bytes.into()).expect("its form is fine")
}

/// The entry as if `author` had written it; only the signature tells.
fn in_the_name_of(author: NodeId, entry: &Entry) -> Entry {
    let (mut bytes, own) = (entry.bytes().to_vec(), entry.header().author.0);
    let at = bytes.windows(32).position(|window| window == own).expect("an entry names its author");
    bytes[at..at + 32].copy_from_slice(&author.0);
    Entry::decode(bytes.into()).expect("its form is fine")
}

fn to_each(others: &[NodeId], messages: &[Message]) -> Vec<(NodeId, Message)> {
    others.iter().flat_map(|to| messages.iter().map(|message| (*to, message.clone()))).collect()
}

fn news(entries: &[Entry]) -> Message {
    Message::News(News(entries.iter().map(|entry| entry.bytes().clone()).collect()))
}
