//! Detects which Nostr relays disagree with the others.
//!
//! For each followed maintainer a relay should return exactly one vote: the newest or, within the
//! same second, the one with the lowest ID. This module compares the relays' complete responses to
//! the same query. A vote that another relay delivered only shortly before the query does not count
//! against a relay, since its author may still be publishing it. The result is purely diagnostic:
//! every vote goes to the state machine, whichever relay returned it.

use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use quorate_machine::Time;
use quorate_machine::sorted::SortedMap;
use serde::Serialize;

use crate::nostr::{EventId, PublicKey};

/// Time for which a vote must have been known before its absence counts against a relay, in
/// microseconds.
const GRACE_US: u64 = 30_000_000;
/// Maximum number of votes per author that are remembered from one response. Two already indicate a
/// fault.
pub const MAX_SHOWN: usize = 4;

/// The precedence of an author's votes. The greatest is the current one.
pub type Rank = (u64, core::cmp::Reverse<EventId>);

/// A vote with a valid signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    pub author: PublicKey,
    pub rank: Rank,
    pub expires_at: Option<u64>,
}

/// A relay's complete response to a query for votes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryResponse {
    pub asked_at: Time,
    /// The votes of each author, in the order of the response.
    pub shown: SortedMap<PublicKey, Vec<Rank>>,
}

/// A way in which a relay misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// The relay returns no vote of this maintainer, although other relays do.
    Withholds,
    /// The relay returns a vote that a newer one has replaced.
    ShowsReplaced,
    /// The relay returns several votes of one maintainer instead of one.
    ShowsSeveral,
    /// The relay returns a vote that this maintainer has not signed.
    Forges,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Fault::Withholds => "returns no vote of a maintainer for whom other relays have one",
            Fault::ShowsReplaced => "returns a vote that a newer one has replaced",
            Fault::ShowsSeveral => {
                "returns several votes of a maintainer instead of only the latest"
            }
            Fault::Forges => "returns votes that their author has not signed",
        })
    }
}

/// A relay disagrees with the others, or with itself.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Disagreement {
    /// The maintainer whose vote is affected.
    pub author: PublicKey,
    /// The kind of disagreement.
    pub fault: Fault,
}

/// The votes that all relays have returned.
#[derive(Debug)]
pub struct View {
    followed: Vec<PublicKey>,
    newest: SortedMap<PublicKey, Newest>,
    relays: Vec<Relay>,
}

#[derive(Debug)]
struct Newest {
    rank: Rank,
    expires_at: Option<u64>,
    since: Time,
}

#[derive(Clone, Debug, Default)]
struct Relay {
    answer: Option<QueryResponse>,
    forged: Vec<PublicKey>,
}

impl View {
    pub fn of(relays: usize, followed: &[PublicKey]) -> View {
        let relays = vec![Relay::default(); relays];
        View { followed: followed.to_vec(), newest: SortedMap::new(), relays }
    }

    /// Replaces the set of followed authors, and drops the state of all others.
    pub fn follow(&mut self, authors: &[PublicKey]) {
        self.followed = authors.to_vec();
        self.newest.retain(|author, _| authors.contains(author));
        for relay in &mut self.relays {
            relay.forged.retain(|author| authors.contains(author));
            if let Some(answer) = &mut relay.answer {
                answer.shown.retain(|author, _| authors.contains(author));
            }
        }
    }

    /// Records a valid vote that some relay has returned.
    pub fn saw(&mut self, seen: Seen, now: Time) {
        let Seen { author, rank, expires_at } = seen;
        let newer = self.newest.get(&author).is_none_or(|newest| newest.rank < rank);
        if newer && self.followed.contains(&author) {
            self.newest.insert(author, Newest { rank, expires_at, since: now });
        }
    }

    /// Records that `relay` returned a vote that `author` has not signed.
    pub fn forged(&mut self, relay: usize, author: PublicKey) {
        let forged = &mut self.relays[relay].forged;
        if !forged.contains(&author) && self.followed.contains(&author) {
            forged.push(author);
        }
    }

    /// Records the complete response of `relay`.
    pub fn answered(&mut self, relay: usize, answer: QueryResponse) {
        self.relays[relay].answer = Some(answer);
    }

    /// Returns the disagreements of `relay`, ordered by author.
    pub fn disagreements(&self, relay: usize, wall_s: u64) -> Vec<Disagreement> {
        let Relay { answer, forged } = &self.relays[relay];
        let forged = forged.iter().map(|author| (*author, Fault::Forges));
        let mut all: Vec<(PublicKey, Fault)> = forged.collect();
        if let Some(answer) = answer {
            let several = answer.shown.iter().filter(|(_, ranks)| ranks.len() > 1);
            all.extend(several.map(|(author, _)| (*author, Fault::ShowsSeveral)));
            for (author, newest) in &self.newest {
                let old = newest.since.after_us(GRACE_US) <= answer.asked_at;
                // Relays may delete expired events (NIP-40).
                let counts = newest.expires_at.is_none_or(|at| wall_s < at);
                let ranks = answer.shown.get(author).and_then(|ranks| ranks.iter().max());
                match ranks {
                    None if old && counts => all.push((*author, Fault::Withholds)),
                    Some(ranks) if *ranks < newest.rank && old && counts => {
                        all.push((*author, Fault::ShowsReplaced));
                    }
                    _ => {}
                }
            }
        }
        all.sort_unstable();
        all.into_iter().map(|(author, fault)| Disagreement { author, fault }).collect()
    }
}

#[cfg(test)]
mod tests {
    use core::cmp::Reverse;

    use super::*;

    const ALICE: PublicKey = PublicKey([1; 32]);
    const LATER: Time = Time(GRACE_US);

    fn rank(created_at: u64, id: u8) -> Rank {
        (created_at, Reverse(EventId([id; 32])))
    }

    fn answer(asked_at: Time, shown: &[Rank]) -> QueryResponse {
        let shown = if shown.is_empty() {
            SortedMap::new()
        } else {
            SortedMap::from([(ALICE, shown.to_vec())])
        };
        QueryResponse { asked_at, shown }
    }

    /// Returns the faults of a relay that gives `answer`, after another relay has returned the vote
    /// with timestamp 9 and ID 5.
    fn faults(answer: QueryResponse) -> Vec<Fault> {
        let mut view = View::of(2, &[ALICE]);
        view.saw(Seen { author: ALICE, rank: rank(9, 5), expires_at: Some(100) }, Time::ZERO);
        view.answered(1, answer);
        assert_eq!(view.disagreements(0, 50), [], "the other relay has not answered yet");
        assert!(view.disagreements(1, 100).iter().all(|it| it.fault == Fault::ShowsSeveral));
        view.disagreements(1, 50).into_iter().map(|it| it.fault).collect()
    }

    #[test]
    fn a_relay_that_disagrees_is_named() {
        assert_eq!(faults(answer(LATER, &[rank(9, 5)])), []);
        assert_eq!(faults(answer(LATER, &[])), [Fault::Withholds]);
        assert_eq!(faults(answer(LATER, &[rank(8, 1)])), [Fault::ShowsReplaced]);
        assert_eq!(
            faults(answer(LATER, &[rank(9, 6)])),
            [Fault::ShowsReplaced],
            "within one second, the lowest ID wins"
        );
        assert_eq!(faults(answer(LATER, &[rank(8, 1), rank(9, 5)])), [Fault::ShowsSeveral]);
        let both = [Fault::ShowsReplaced, Fault::ShowsSeveral];
        assert_eq!(faults(answer(LATER, &[rank(8, 1), rank(7, 5)])), both);
    }

    #[test]
    fn a_newly_published_vote_does_not_count_against_a_relay() {
        let before = Time(LATER.0 - 1);
        assert_eq!(faults(answer(before, &[])), []);
        assert_eq!(faults(answer(before, &[rank(8, 1)])), []);
    }

    #[test]
    fn a_forgery_is_reported_until_its_author_is_unfollowed() {
        let mut view = View::of(1, &[ALICE]);
        view.forged(0, ALICE);
        view.forged(0, ALICE);
        let named = [Disagreement { author: ALICE, fault: Fault::Forges }];
        assert_eq!(view.disagreements(0, 0), named);
        view.follow(&[]);
        assert_eq!(view.disagreements(0, 0), []);
    }
}
