//! Checks the results and cost of a sync session, against the version vector that each side had
//! when it began.

use quorate_core::frontier::Tip;
use quorate_core::iblt::CELL_BYTES;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::sync::{
    Body, Chain, FIRST_CELLS, MAX_CELLS_PER_MESSAGE, MUCH_SMALLER, Nonce, SMALL_FRONTIER,
    TIP_BYTES, WireTip,
};

use super::version_vectors::TipMap;

/// Cell budget that almost always suffices to decode all differences: cells per differing chain,
/// and a fixed allowance.
const AMPLE_CELLS: (u64, u64) = (8, 400);

/// The sessions in which both sides have been honest so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings(SortedMap<Nonce, SessionPair>);

#[derive(Clone, Debug, Default)]
struct SessionPair {
    asking: TipMap,
    answering: Option<TipMap>,
    /// Whether a cell was corrupted in transit.
    is_garbled: bool,
    cells: u64,
    /// Whether the responder has sent its whole version vector. `asked` is whether it requested the
    /// initiator's, and `is_answered` whether it has finished.
    whole: bool,
    asked: bool,
    is_answered: bool,
}

/// Returns whether tip `one` is certainly ahead of `other`, or `None` if they cannot be ordered.
fn is_ahead(one: Option<Tip>, other: Option<Tip>) -> Option<bool> {
    let [one, other] = [one, other].map(|tip| tip.map_or((false, 0), |it| (it.closed, it.height)));
    (one != other && !(one.0 && other.0)).then_some(one > other)
}

impl SessionPair {
    /// Returns the differing chains, each with the initiator's and the responder's tip.
    fn differences(&self) -> Vec<(NodeId, Option<Tip>, Option<Tip>)> {
        let answering = self
            .answering
            .as_ref()
            .expect("a session's offer must be answered before its differences are known");
        let authors: SortedSet<&NodeId> = self.asking.keys().chain(answering.keys()).collect();
        let both = |it: &NodeId| (*it, self.asking.get(it).copied(), answering.get(it).copied());
        authors.into_iter().map(both).filter(|(_, one, other)| one != other).collect()
    }

    fn ample_cells(&self) -> u64 {
        AMPLE_CELLS.0 * self.differences().len() as u64 + AMPLE_CELLS.1
    }
}

impl Findings {
    pub(super) fn is_honest(&self, session: Nonce) -> bool {
        self.0.contains_key(&session)
    }

    pub(super) fn spoil(&mut self, session: Nonce) {
        self.0.remove(&session);
    }

    pub(super) fn garble(&mut self, session: Nonce) {
        self.0.entry(session).and_modify(|pair| pair.is_garbled = true);
    }

    pub(super) fn offered(&mut self, session: Nonce, asking: TipMap) {
        let before = self.0.insert(session, SessionPair { asking, ..SessionPair::default() });
        assert!(before.is_none(), "a session id must not be reused");
    }

    /// Checks the `answer` to an offer of `theirs` chains.
    pub(super) fn taken(&mut self, session: Nonce, tips: &TipMap, theirs: u64, answer: &Body) {
        // After a reconnection, an old offer is answered again with a different key.
        if self.0.get_mut(&session).is_some_and(|it| it.answering.replace(tips.clone()).is_some()) {
            self.spoil(session);
        }
        let ours = tips.len() as u64;
        let is_small = |one, other: u64| one <= SMALL_FRONTIER || one < other / MUCH_SMALLER;
        let same = self.0.get(&session).map(|pair| pair.asking == *tips);
        let is_right = match answer {
            Body::Same => same != Some(false),
            _ if same == Some(true) => false,
            Body::Whole { .. } => is_small(ours, theirs),
            Body::Ask => !is_small(ours, theirs) && is_small(theirs, ours),
            Body::Cells { chains, cells, .. } => {
                let sizes = (*chains, cells.len()) == (ours, FIRST_CELLS as usize);
                sizes && !is_small(ours, theirs) && !is_small(theirs, ours)
            }
            _ => false,
        };
        assert!(
            is_right,
            "an offer must get the answer that suits both sizes: a node with {ours} chains {} to one with {theirs}; equal: {same:?}",
            super::messages::said(answer)
        );
    }

    /// Checks the message `body` that one side sends in response to `received`.
    pub(super) fn check_message(&mut self, session: Nonce, received: &Body, body: &Body) {
        let Some(pair) = self.0.get_mut(&session) else { return };
        assert!(!pair.is_answered, "a session must not continue after its last answer");
        let tip_bytes = pair.answering.as_ref().map_or(0, |it| it.len() as u64) * TIP_BYTES;
        match body {
            Body::Cells { cells, .. } => {
                if let Body::More { cells: requested } = received {
                    assert_eq!(
                        cells.len(),
                        *requested as usize,
                        "Cells must carry as many cells as were requested"
                    );
                    assert!(
                        u64::from(*requested) >= (pair.cells / 2).min(MAX_CELLS_PER_MESSAGE.into()),
                        "More must request at least half as many cells as were already sent: found {requested}"
                    );
                }
                pair.cells += cells.len() as u64;
                assert!(
                    pair.cells * CELL_BYTES <= tip_bytes,
                    "a session must not spend more bytes on cells than the full version vector takes"
                );
                assert!(
                    pair.is_garbled || pair.cells <= pair.ample_cells(),
                    "the sketch must decode within its cell budget: {} cells were sent",
                    pair.cells
                );
            }
            Body::Fetch if !pair.whole && !pair.is_garbled => {
                assert!(
                    pair.ample_cells() * CELL_BYTES > tip_bytes,
                    "the full version vector may be fetched only if cells would cost more"
                );
            }
            Body::Whole { .. } => pair.whole = true,
            Body::Ask => pair.asked = true,
            _ => {}
        }
    }

    /// Checks that the responder, on finishing, has found every differing chain.
    pub(super) fn answered(&mut self, session: Nonce, found: &[Chain]) {
        let Some(pair) = self.0.get_mut(&session) else { return };
        pair.is_answered = true;
        compare(found, pair.differences().into_iter().map(|(of, asking, own)| (of, own, asking)));
    }

    /// Checks that the initiator, on finishing, knows every chain that it must send or examine, and
    /// whether it is behind.
    pub(super) fn shown(&self, session: Nonce, found: &[Chain], behind: bool) {
        let Some(pair) = self.0.get(&session) else { return };
        assert!(pair.is_answered, "a session must not end before its last answer");
        let all = pair.differences();
        let ahead: SortedSet<_> =
            all.iter().map(|(_, own, other)| is_ahead(*other, *own)).collect();
        if ahead.contains(&Some(true)) {
            assert!(behind, "an initiator that is missing entries must be reported as behind");
        } else if !pair.asked && !ahead.contains(&None) {
            assert!(!behind, "an initiator that is missing nothing must not be reported as behind");
        }
        let is_told = |own, other| pair.whole || is_ahead(other, own) != Some(true);
        compare(found, all.into_iter().filter(|(_, own, other)| is_told(*own, *other)));
    }
}

fn compare(found: &[Chain], should: impl Iterator<Item = (NodeId, Option<Tip>, Option<Tip>)>) {
    let mut found = found.to_vec();
    found.sort_by_key(|chain| chain.author);
    let mut found = found.into_iter();
    for (author, mine, theirs) in should {
        let theirs = theirs.map(|Tip { height, hash, closed, .. }| WireTip {
            author,
            height,
            prefix: hash.prefix(),
            closed,
        });
        assert_eq!(
            found.next(),
            Some(Chain { author, mine, theirs }),
            "a session must report every differing chain with both tips"
        );
    }
    assert_eq!(found.next(), None, "a session must report only the chains that the model predicts");
}
