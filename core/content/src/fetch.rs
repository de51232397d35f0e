//! What is being fetched of one content: which parts are wanted, who waits for them, and who has it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};
use quorate_store::hash::Hash;

use super::shape::{Part, Shape};
use super::{ASKED, FIND_MS, LINGER_MS, MAX_READERS, MAX_WANTED, PATIENCE_MS, RETURN_MS, SEEK_MS};

/// A fetch. It stays a little after the last reader was served, for who has the content is known then.
#[derive(Clone, Debug)]
pub(super) struct Fetch {
    pub(super) shape: Shape,
    /// By the order in which they were wanted.
    wanted: BTreeMap<u64, Wanted>,
    peers: BTreeMap<NodeId, Said>,
    /// Who is asked for parts now.
    provider: Option<NodeId>,
    /// How long somebody is waited for who has it; or, once nothing is wanted, how long this stays.
    until: Time,
    /// If it is worth further links: when these are sought next, and whether they were since a part came.
    afar: Option<(Time, bool)>,
}

#[derive(Clone, Debug)]
struct Wanted {
    part: Part,
    expected: Vec<Hash>,
    readers: BTreeSet<u64>,
    /// Of whom, and since when.
    asked: Option<(NodeId, Time)>,
    /// Who has the content, and has said that it lacks this part.
    lacked_by: BTreeSet<NodeId>,
}

/// What a peer has said of having it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Said {
    /// Nothing yet; it is waited for until then.
    Nothing(Time),
    /// Its parts took so many microseconds then.
    Yes(u64),
    /// Or it did not send what it has.
    No,
}

impl Fetch {
    pub(super) fn new(shape: Shape, now: Time) -> Fetch {
        let (wanted, peers) = (BTreeMap::new(), BTreeMap::new());
        Fetch { shape, wanted, peers, provider: None, until: now.after_ms(PATIENCE_MS), afar: None }
    }

    /// Adds a reader; `false` if there is no room.
    pub(super) fn want(
        &mut self,
        (number, now): (u64, Time),
        reader: u64,
        part: Part,
        expected: Vec<Hash>,
    ) -> bool {
        let mut same = self.wanted.values_mut().filter(|_| !bug!(each_reader_fetches));
        if let Some(wanted) = same.find(|wanted| wanted.part == part) {
            return wanted.readers.len() < MAX_READERS && {
                wanted.readers.insert(reader);
                true
            };
        }
        if self.wanted.len() >= MAX_WANTED {
            return false;
        }
        if self.wanted.is_empty() {
            self.until = now.after_ms(PATIENCE_MS);
        }
        let readers = BTreeSet::from([reader]);
        let lacked_by = BTreeSet::new();
        self.wanted.insert(number, Wanted { part, expected, readers, asked: None, lacked_by });
        true
    }

    /// The reader wants nothing any more. What is on its way for nobody else is not taken.
    pub(super) fn leave(&mut self, reader: u64, now: Time) {
        // Or readers of other content would keep it alive, and with it a no that has long ceased to be true.
        if self.is_idle() && !bug!(other_readers_keep_a_fetch_alive) {
            return;
        }
        for wanted in self.wanted.values_mut() {
            let was_first = wanted.readers.first() == Some(&reader);
            if wanted.readers.remove(&reader) && was_first {
                bug!(fetches_belong_to_the_first => wanted.readers.clear());
            }
        }
        self.wanted.retain(|_, wanted| !wanted.readers.is_empty());
        self.linger(now);
    }

    fn linger(&mut self, now: Time) {
        if self.wanted.is_empty() {
            self.until = now.after_ms(LINGER_MS);
        }
    }

    /// Whether nobody wants anything of it.
    pub(super) fn is_idle(&self) -> bool {
        self.wanted.is_empty()
    }

    /// Whether it is of no more use.
    pub(super) fn is_over(&self, now: Time) -> bool {
        self.is_idle() && self.until <= now
    }

    /// A peer whose parts take so long says that it has it.
    pub(super) fn has(&mut self, peer: NodeId, delay_us: u64) {
        self.peers.insert(peer, Said::Yes(delay_us));
        self.provider.get_or_insert(peer);
    }

    /// A peer says that it has not got it, or shows that.
    pub(super) fn has_not(&mut self, peer: NodeId, now: Time) {
        self.peers.insert(peer, Said::No);
        self.lose(&peer, now);
    }

    /// Of those who have it and `fit`, the one whose parts have come soonest.
    fn quickest(&self, fit: impl Fn(&NodeId) -> bool) -> Option<NodeId> {
        let have = self.peers.iter().filter_map(|(peer, said)| match said {
            Said::Yes(delay_us) if fit(peer) => Some((*delay_us, *peer)),
            _ => None,
        });
        have.min().map(|(_, peer)| peer)
    }

    /// A peer that was asked for this part lacks it. It may have all the others.
    pub(super) fn lacks(&mut self, peer: NodeId, part: Part) {
        for wanted in self.wanted.values_mut().filter(|wanted| wanted.part == part) {
            if wanted.asked.take_if(|(asked, _)| *asked == peer).is_some() {
                wanted.lacked_by.insert(peer);
            }
        }
    }

    /// Whoever is asked for parts has to have the first of those that nobody was asked for.
    pub(super) fn choose(&mut self, now: Time) {
        let Some(first) = self.wanted.values().find(|wanted| wanted.asked.is_none()) else {
            return;
        };
        if self.provider.is_some_and(|provider| !first.lacked_by.contains(&provider)) {
            return;
        }
        let next = self.quickest(|peer| !first.lacked_by.contains(peer));
        if core::mem::replace(&mut self.provider, next).is_some() && next.is_none() {
            self.until = now.after_ms(RETURN_MS);
        }
    }

    /// The link to a peer is new, or gone: nothing is known of it.
    pub(super) fn forget(&mut self, peer: &NodeId, now: Time) {
        self.peers.remove(peer);
        for wanted in self.wanted.values_mut() {
            wanted.lacked_by.remove(peer);
        }
        self.lose(peer, now);
    }

    /// Nothing comes from this peer any more. If nobody else has the content, it may yet come back.
    fn lose(&mut self, peer: &NodeId, now: Time) {
        for wanted in self.wanted.values_mut() {
            if self.provider == Some(*peer) || !bug!(former_providers_owe_for_ever) {
                wanted.asked.take_if(|(asked, _)| asked == peer);
            }
        }
        if self.provider.take_if(|provider| provider == peer).is_some() {
            self.provider = self.quickest(|_| true);
            if !self.is_idle() && !bug!(lost_providers_are_not_waited_for) {
                self.until = now.after_ms(RETURN_MS);
            }
        }
    }

    /// Whom to ask now whether they have it, of those who are linked: each comes with how long it takes.
    pub(super) fn seek(
        &mut self,
        now: Time,
        linked: impl Iterator<Item = (u64, NodeId)>,
    ) -> Vec<NodeId> {
        for said in self.peers.values_mut() {
            if matches!(said, Said::Nothing(until) if *until <= now) {
                *said = Said::No;
            }
        }
        if self.provider.is_some() || self.is_idle() {
            return Vec::new();
        }
        let silent = self.peers.values().filter(|said| matches!(said, Said::Nothing(_))).count();
        let silent = if bug!(only_the_first_few_are_asked) { self.peers.len() } else { silent };
        let unasked: BTreeSet<(u64, NodeId)> =
            linked.filter(|(_, peer)| !self.peers.contains_key(peer)).collect();
        let ask: Vec<NodeId> =
            unasked.into_iter().take(ASKED.saturating_sub(silent)).map(|(_, peer)| peer).collect();
        let until = now.after_ms(FIND_MS);
        self.peers.extend(ask.iter().map(|peer| (*peer, Said::Nothing(until))));
        ask
    }

    pub(super) fn go_afar(&mut self, now: Time) {
        self.afar.get_or_insert((now, false));
    }

    /// Whether all who are linked were asked in vain.
    fn is_stuck(&self) -> bool {
        let waits = self.peers.values().any(|said| matches!(said, Said::Nothing(_)));
        !self.is_idle() && self.provider.is_none() && !waits
    }

    pub(super) fn is_sought(&self) -> bool {
        self.afar.is_some_and(|(_, was)| was) && self.provider.is_none() && !self.is_idle()
    }

    /// Whether further links are to be sought now; and if so, whether once more.
    pub(super) fn seeks_afar(&mut self, now: Time) -> Option<bool> {
        let (_, again) = self.afar.filter(|(at, _)| *at <= now && self.is_stuck())?;
        self.afar = Some((now.after_ms(SEEK_MS), true));
        if !again {
            self.until = now.after_ms(RETURN_MS);
        }
        Some(again)
    }

    /// Whether nobody is waited for any more.
    pub(super) fn is_hopeless(&self, now: Time) -> bool {
        self.is_stuck() && self.until <= now
    }

    /// Nobody has it: nothing is wanted any more, nor is any of this worth remembering.
    pub(super) fn give_up(&mut self) {
        self.wanted.clear();
        self.until = Time::ZERO;
    }

    /// How many peers were asked.
    pub(super) fn asked(&self) -> usize {
        self.peers.len()
    }

    /// Who is asked for parts.
    pub(super) fn provider(&self) -> Option<NodeId> {
        self.provider
    }

    /// All who wait for something.
    pub(super) fn readers(&self) -> Vec<u64> {
        let readers = self.wanted.values().flat_map(|wanted| &wanted.readers);
        readers.copied().collect::<BTreeSet<u64>>().into_iter().collect()
    }

    /// The number of the next part that nobody was asked for, if `peer` may have it.
    pub(super) fn next(&self, peer: &NodeId) -> Option<u64> {
        let mut unasked = self.wanted.iter().filter(|(_, wanted)| wanted.asked.is_none());
        let (number, wanted) = unasked.next()?;
        (!wanted.lacked_by.contains(peer)).then_some(*number)
    }

    /// The part of this number is asked of a peer.
    pub(super) fn ask(&mut self, number: u64, peer: NodeId, now: Time) -> Option<Part> {
        let wanted = self.wanted.get_mut(&number)?;
        wanted.asked = Some((peer, now));
        Some(wanted.part)
    }

    /// How many parts a peer owes.
    pub(super) fn owed(&self, peer: &NodeId) -> usize {
        let asked = self.wanted.values().filter_map(|wanted| wanted.asked);
        asked.filter(|(asked, _)| asked == peer).count()
    }

    /// Since when this peer owes this part, and by which hashes it is checked.
    pub(super) fn owes(&self, peer: &NodeId, part: Part) -> Option<(Time, &[Hash])> {
        let mut wanted = self.wanted.values().filter(|wanted| wanted.part == part);
        wanted.find_map(|wanted| {
            let (_, since) = wanted.asked.filter(|(asked, _)| asked == peer)?;
            Some((since, &wanted.expected[..]))
        })
    }

    /// A part is here: who waited for it.
    pub(super) fn got(&mut self, part: Part, now: Time) -> Vec<u64> {
        let number = self.wanted.iter().find(|(_, wanted)| wanted.part == part);
        let Some(number) = number.map(|(number, _)| *number) else { return Vec::new() };
        let readers = self.wanted.remove(&number).map(|wanted| wanted.readers).unwrap_or_default();
        self.afar = self.afar.map(|_| (now, false));
        self.linger(now);
        readers.into_iter().collect()
    }

    /// When something is to be done although nothing comes.
    pub(super) fn deadline(&self) -> Option<Time> {
        if self.is_idle() {
            return Some(self.until);
        }
        if self.provider.is_some() {
            return None;
        }
        let silent = self.peers.values().filter_map(|said| match said {
            Said::Nothing(until) => Some(*until),
            Said::Yes(_) | Said::No => None,
        });
        silent.min().or(Some(self.afar.map_or(self.until, |(at, _)| at.min(self.until))))
    }

    pub(super) fn check(&self) {
        assert!(self.wanted.len() <= MAX_WANTED);
        for wanted in self.wanted.values() {
            assert!(!wanted.readers.is_empty(), "nothing is fetched for nobody");
            assert!(wanted.readers.len() <= MAX_READERS);
        }
    }
}
