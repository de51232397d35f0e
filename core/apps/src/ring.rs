//! A ring: an application whose work is divided by key among the nodes that run it.
//!
//! A key belongs to a *partition*, by a sum that every language has ([`partition`]), and a partition to one node at a time.
//! So a key is looked after in one place, with a cache, an order or a file of its own, and soon in another when a machine
//! dies. The idea is that of consistent hashing (Karger et al., 1997), with a table in place of the circle: a table can keep
//! what is there, so that no more moves than has to, and gives each node as much as the others ([`table`]).
//!
//! **Who decides what.** Whoever says what runs where writes the table of who is *to* own each partition. It moves nothing by
//! that. A partition is owned by whoever has put its key there, and each node does that for itself:
//!
//! ```text
//!                 the table names another node, which is there      the program says "released"
//!         owned ────────────────────────────────────────▶ releasing ─────────────────────▶ free
//!           ▲                                                                               │
//!           └───────────────────────────────────────────────────────────────────────────────┘
//!                          the node that is to own it puts its key there
//! ```
//!
//! **Never two.** An owner's key is put only where there is none, and goes in two ways. Its node deletes it, once the program
//! has let the partition go or nothing of the program is left. Or it ends with the lease of the node's name in the ring, by
//! which time the program's guard has ended the program: the rule by which a singleton is never there twice. The revision
//! at which the key was put is the partition's *token*, which only rises.
//!
//! **Soon one again.** Nobody has to say who follows a node that died. Whoever takes part works it out from the table and
//! from who else takes part, by the same function as the table's writer, so that each takes its share at once and the next
//! table changes nothing. Should two of them see different things, one key is put and the other is not.
//!
//! **Nobody waits for ever.** A program that does not let a partition go in time is ended, and with it what it owned is free.
//! (In Akka, a hand-over whose answer was lost kept a shard without an owner until somebody restarted the cluster.) What
//! was asked of the registry and is not answered is asked for again, in words that do no harm when they come twice. What was
//! done so late that nobody expects it is found by comparing what stands there with what the node knows of.
//!
//! **What goes along.** An owner may say something of a partition, such as where its data is, and the next one is told it.
//!
//! **Starting.** Programs come up one after the other. A partition whose node is still to come waits [`PATIENCE_MS`] for it
//! instead of going to the first that is there, and back. A program that dies keeps what it owns while its node starts it
//! again: this is quicker than moving it.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time, earliest};

pub use crate::definition::{MAX_PARTITIONS, PARTITIONS, Partition};
use crate::record::{View, encode};
use crate::words::{Id, Name};
use registry::{Owner, Write, Written};
use words::{Said, Tell};

mod ask;
pub mod registry;
pub mod table;
pub mod words;

/// So long a partition waits for a node that has not taken part yet.
pub const PATIENCE_MS: u64 = 500;

/// So many partitions are claimed, or given back, in one change of the registry.
const BATCH: usize = 32;
/// What was not answered is asked again after so long.
const RETRY_MS: u64 = 200;
/// After a claim that came to nothing the node's view has so long to show why.
const LOOK_MS: u64 = 20;
/// What stands in the registry and is not known of is looked into after so long.
const DOUBT_MS: u64 = 1_000;

/// The partition to which a key belongs: the CRC-32 of its bytes, as gzip and zlib have it, modulo the number of partitions.
///
/// ```
/// use quorate_apps::ring::partition;
///
/// assert_eq!(partition(b"123456789", 256), 0x26); // of 0xcbf43926
/// ```
#[must_use]
pub fn partition(key: &[u8], partitions: u32) -> Partition {
    let shift = |crc: u32, _| if crc & 1 == 0 { crc >> 1 } else { (crc >> 1) ^ 0xedb8_8320 };
    let crc = !key.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift));
    let partition = crc % partitions.clamp(1, MAX_PARTITIONS);
    Partition::try_from(partition).expect("there are fewer")
}

/// News for a node's part in a ring.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum News {
    /// What the registry has answered; nothing where it is not known whether it did what was asked.
    Answered {
        /// To which [`Order::Ask`].
        run: u64,
        /// What came of it.
        written: Option<Written>,
    },
    /// What a program has said.
    Said {
        /// The run that started the program.
        run: u64,
        /// What.
        said: Said,
    },
}

/// What a node's part in a ring asks for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Order {
    /// Change the registry, under this token of the node's name; then say [`News::Answered`].
    Ask {
        /// Names it.
        run: u64,
        /// The token.
        seat: u64,
        /// What.
        write: Write,
    },
    /// Tell the program.
    Tell(Tell),
}

/// A node's part in a ring. See the [module](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct Ring {
    /// The token of the node's name, while it takes part.
    seat: Option<u64>,
    program: Program,
    address: String,
    /// What stands in the registry of it: nothing while no program takes partitions.
    stands: Option<String>,
    held: BTreeMap<Partition, Held>,
    /// What was asked of the registry. One thing at a time, so that all that comes up meanwhile is asked together.
    asked: Option<(u64, Wish)>,
    runs: u64,
    /// Nothing is asked before.
    again: Option<Time>,
    /// Who has taken part since the program came up. Who does no longer has gone.
    seen: BTreeSet<NodeId>,
    /// Until when partitions wait for nodes that are to come, if some do.
    patient_until: Time,
    waits: bool,
    /// When something is looked into that stands in the registry.
    doubt: Option<Time>,
}

/// How the program stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Program {
    /// There is none.
    #[default]
    Away,
    /// It takes partitions.
    Serves,
    /// It hands over all that it has.
    Parts,
    /// It ends, and is told nothing more.
    Ends,
}

/// A partition whose key is this node's.
#[derive(Clone, Debug)]
struct Held {
    token: u64,
    /// What was said of it last.
    word: String,
    /// Whether the registry has that.
    kept: bool,
    /// Whether the program was told that it is its own.
    told: bool,
    /// Whether it is given back by itself: together with others that was refused.
    alone: bool,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Owned,
    /// The program was asked to let it go. Without a time it has had its time.
    Releasing {
        until: Option<Time>,
    },
    /// Nobody works on it, and its key is to go.
    Free,
}

/// What is to be changed in the registry.
#[derive(Clone, Debug)]
enum Wish {
    /// Whether the node takes part, and where its program is reached.
    Sit(Option<String>),
    Claim(Vec<Partition>),
    Free(Vec<Partition>),
    /// What was said of a partition.
    Keep(Partition, String),
}

/// What a ring's part knows of the outside.
pub(crate) struct Here<'a> {
    pub(crate) me: NodeId,
    pub(crate) now: Time,
    pub(crate) view: &'a View,
    pub(crate) name: &'a Name,
    /// A program has so long to let a partition go.
    pub(crate) release_ms: u64,
}

impl Ring {
    /// The program is there, under this token of the node's name.
    pub(crate) fn serve(&mut self, now: Time, seat: u64) {
        if self.seat != Some(seat) {
            self.leave();
            self.seat = Some(seat);
        }
        self.program = Program::Serves;
        self.seen.clear();
        self.patient_until = now.after_ms(PATIENCE_MS);
    }

    /// The program is to end: it hands over what it has, if it has to be for long, or keeps it.
    pub(crate) fn end(&mut self, hands_over: bool) {
        self.program = if hands_over { Program::Parts } else { Program::Ends };
    }

    /// Whether nothing is left that others wait for.
    pub(crate) fn is_clear(&self) -> bool {
        self.program != Program::Parts
            || self.held.is_empty() && self.stands.is_none() && self.asked.is_none()
    }

    /// Nothing is left of the program.
    pub(crate) fn gone(&mut self) {
        self.program = Program::Away;
        self.address.clear();
        for held in self.held.values_mut() {
            held.told &= bug!(restarted_programs_are_not_told);
            if matches!(held.stage, Stage::Releasing { .. })
                && !bug!(hand_overs_outlive_the_program)
            {
                held.stage = Stage::Free;
            }
        }
    }

    /// The node gives its name back, and with it ends what hangs on that.
    pub(crate) fn leave(&mut self) {
        *self = Ring {
            runs: self.runs,
            address: core::mem::take(&mut self.address),
            ..Ring::default()
        };
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let until = |held: &Held| match held.stage {
            Stage::Releasing { until } if self.program == Program::Serves => until,
            _ => None,
        };
        let first = self.held.values().filter_map(until).min();
        match self.again {
            // What there is to ask waits for the answer.
            _ if self.asked.is_some() => first,
            Some(again) => earliest(first, Some(again)),
            None => {
                let patience = Some(self.patient_until).filter(|_| self.waits);
                earliest(first, earliest(patience, self.doubt))
            }
        }
    }

    /// The program has said something.
    pub(crate) fn said(&mut self, said: Said) {
        match said {
            Said::Address(address) => self.address = address,
            Said::Note { partition, word } => {
                if let Some(held) = self.held.get_mut(&partition).filter(|held| held.told) {
                    (held.word, held.kept) = (word, false);
                }
            }
            Said::Released { partition, word } => {
                // What it was not asked for it may give back too.
                if let Some(held) = self.held.get_mut(&partition).filter(|held| held.told) {
                    let empty = bug!(silent_releases_erase_the_word).then(String::new);
                    if let Some(word) = word.or(empty) {
                        (held.word, held.kept) = (word, false);
                    }
                    held.stage = Stage::Free;
                }
            }
        }
    }

    /// The registry has answered.
    pub(crate) fn answered(&mut self, run: u64, written: Option<Written>, here: &Here<'_>) {
        let Some((_, wish)) = self.asked.take_if(|(asked, _)| *asked == run) else { return };
        let Some(written) = written else {
            // What is still to be done then is asked for again.
            self.again = Some(here.now.after_ms(RETRY_MS));
            return;
        };
        match wish {
            Wish::Sit(address) => self.stands = address,
            // One of them was gone already, by what was not answered. The others are still there, and their words are not.
            Wish::Free(all)
                if !written.held && all.len() > 1 && !bug!(refused_releases_count_as_done) =>
            {
                let refused = self.held.iter_mut().filter(|(partition, _)| all.contains(partition));
                refused.for_each(|(_, held)| held.alone = true);
            }
            // If the key was another one, that was gone already.
            Wish::Free(all) => all.iter().for_each(|partition| drop(self.held.remove(partition))),
            Wish::Keep(partition, word) => {
                if let Some(held) = self.held.get_mut(&partition) {
                    held.kept = held.word == word || bug!(word_said_meanwhile_is_lost);
                }
            }
            Wish::Claim(all) => {
                let mut got = written.got.into_iter();
                let before = self.held.len();
                for partition in all {
                    let token = match written.held {
                        true => Some(written.revision),
                        // It may have been put there by what was not answered.
                        false => got
                            .next()
                            .flatten()
                            .filter(|(_, value)| {
                                self.is_own(value, here) || bug!(lost_claims_count_as_won)
                            })
                            .map(|own| own.0),
                    };
                    let word = got
                        .next()
                        .flatten()
                        .map(|(_, word)| String::from_utf8_lossy(&word).into_owned());
                    if let Some(token) = token {
                        let word = word.unwrap_or_default();
                        let held = Held {
                            token,
                            word,
                            kept: true,
                            told: false,
                            alone: false,
                            stage: Stage::Owned,
                        };
                        self.held.insert(partition, held);
                    }
                }
                if self.held.len() == before {
                    self.again = Some(here.now.after_ms(LOOK_MS));
                }
            }
        }
    }

    fn is_own(&self, owner: &[u8], here: &Here<'_>) -> bool {
        self.seat.is_some_and(|seat| encode(&Owner { node: Id(here.me), seat }) == owner)
    }

    /// Does what there is to do.
    ///
    /// # Errors
    ///
    /// The program has to be ended, and why.
    pub(crate) fn settle(
        &mut self,
        here: &Here<'_>,
        out: &mut VecDeque<Order>,
    ) -> Result<(), String> {
        let Some(seat) = self.seat else { return Ok(()) };
        let ring = here.view.ring(here.name);
        self.seen.extend(ring.into_iter().flat_map(|ring| ring.seated()));
        let late = self.hand_on(here, out);
        self.again.take_if(|again| *again <= here.now);
        if self.again.is_none()
            && self.asked.is_none()
            && let Some(wish) = self.next(here)
        {
            self.runs += 1;
            let (run, write) = (self.runs, self.write(&wish, seat, here));
            self.asked = Some((run, wish));
            out.push_back(Order::Ask { run, seat, write });
        }
        match late {
            Some(partition) => Err(format!(
                "it has not let partition {partition} go within {} ms: it is to answer `release {partition}` with \
                 `released {partition}`",
                here.release_ms
            )),
            None => Ok(()),
        }
    }

    /// Tells the program what is its own and what is to be another's; the first that it does not let go in time.
    fn hand_on(&mut self, here: &Here<'_>, out: &mut VecDeque<Order>) -> Option<Partition> {
        let (table, ring) = (here.view.tables.get(here.name), here.view.ring(here.name));
        // It is let go once somebody is there who takes it.
        let goes = |partition: Partition| {
            let next = table.and_then(|table| table.owner(partition)).filter(|id| id.0 != here.me);
            next.is_some_and(|id| ring.is_some_and(|ring| ring.seat(id.0).is_some()))
        };
        let (program, mut late) = (self.program, None);
        for (partition, held) in &mut self.held {
            let partition = *partition;
            let goes = program == Program::Parts || goes(partition);
            match &mut held.stage {
                Stage::Owned if program == Program::Ends => {}
                Stage::Owned if goes && held.told => {
                    out.push_back(Order::Tell(Tell::Release(partition)));
                    let until = Some(here.now.after_ms(here.release_ms.max(1)));
                    held.stage = Stage::Releasing { until };
                    bug!(free_once_it_is_told => held.stage = Stage::Free);
                }
                Stage::Owned if goes => held.stage = Stage::Free,
                Stage::Owned if program == Program::Serves && !held.told => {
                    held.told = true;
                    let (token, word) = (held.token, held.word.clone());
                    out.push_back(Order::Tell(Tell::Own { partition, token, word }));
                }
                Stage::Releasing { until }
                    if program == Program::Serves
                        && until.is_some_and(|until| until <= here.now) =>
                {
                    *until = None;
                    bug!(hand_overs_wait_for_ever => continue);
                    late.get_or_insert(partition);
                }
                _ => {}
            }
        }
        late
    }
}

#[cfg(test)]
mod tests;
