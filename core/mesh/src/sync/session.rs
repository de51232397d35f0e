//! The initiator and responder of one sync session, each a step function from one message to the
//! next.
//!
//! Both use a cheap clone of the frontier from the start of the session, and leave later changes to
//! the next session. Neither stores its own ids or cells. They are recomputed when needed, so that
//! a session stays small and the state machine can still be cloned in constant time.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedSet;
use quorate_store::frontier::{Frontier, Tip};
use quorate_store::hash::Hash;

use super::message::{
    Body, MAX_CELLS_PER_MESSAGE, MAX_IDS_PER_MESSAGE, MAX_TIPS_PER_MESSAGE, Nonce, TIP_BYTES, Want,
    WireTip,
};
use super::{Chain, FIRST_CELLS, MUCH_SMALLER, Outcome, SMALL_FRONTIER};
use crate::iblt::{self, CELL_BYTES, Cell, Decoder, Id, MAX_CELLS};

/// The result of handling one message.
#[derive(Clone, Debug)]
pub(super) struct Step {
    /// Chains found to differ.
    pub(super) chains: Vec<Chain>,
    pub(super) next: Next,
}

#[derive(Clone, Debug)]
pub(super) enum Next {
    /// Send this message and wait for the peer.
    Send(Body),
    /// End the session, optionally with a final message.
    End { last: Option<Body>, outcome: Outcome },
    /// The peer violated the protocol.
    Misbehaved,
}

impl From<Next> for Step {
    fn from(next: Next) -> Step {
        Step { chains: Vec::new(), next }
    }
}

/// The side that opens a session.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Initiator {
    session: Nonce,
    frontier: Frontier,
    stage: Stage,
    /// The number of chains found so far in which the responder may be ahead.
    behind: usize,
}

/// The message that the initiator expects next.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
enum Stage {
    /// The answer to the offer.
    Offered,
    /// More cells.
    Decoding { key: Key, their_chains: u64, decoder: Decoder },
    /// The page of the responder's frontier that follows this author.
    Fetching { after: Option<NodeId> },
    /// The responder's `Wants` for the page of tips just sent.
    Told(SentPage),
    /// Nothing: the session is over.
    Over,
}

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
struct SentPage {
    /// The page that was sent, to which the responder's indexes refer.
    page: Vec<Tip>,
    /// The tips that remain to be sent.
    rest: Vec<Tip>,
    unknown: Vec<Id>,
    /// The next action after all tips and ids have been sent.
    then: AfterPages,
}

#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
enum AfterPages {
    /// Send the next page of the initiator's frontier.
    Tell {
        after: NodeId,
    },
    /// Fetch the next page of the responder's frontier.
    Fetch {
        after: NodeId,
    },
    End,
}

impl Initiator {
    /// Opens a session for `frontier`, and returns the offer to send.
    pub(super) fn open(session: Nonce, frontier: &mut Frontier) -> (Initiator, Body) {
        let offer = Body::Offer { digest: frontier.digest(), chains: frontier.len() as u64 };
        let (frontier, stage) = (frontier.clone(), Stage::Offered);
        (Initiator { session, frontier, stage, behind: 0 }, offer)
    }

    /// Returns whether the responder may have entries that this node is missing. Valid once the
    /// session is over.
    pub(super) fn is_behind(&self) -> bool {
        self.behind > 0
    }

    /// Handles the responder's next answer.
    pub(super) fn step(&mut self, answer: Body) -> Step {
        match (mem::replace(&mut self.stage, Stage::Over), answer) {
            (Stage::Offered, Body::Same) => Next::End { last: None, outcome: Outcome::Same }.into(),
            (Stage::Offered, Body::Ask) => {
                // The responder sends `Ask` only if it has more chains.
                self.behind = usize::MAX;
                Next::Send(self.frontier_page(None)).into()
            }
            (Stage::Offered, Body::Cells { nonce, chains, cells }) => {
                let key = Key::of(self.session, nonce);
                let decoder = Decoder::new(key.cells(), chains, self.frontier.len() as u64);
                self.decode(key, chains, decoder, &cells)
            }
            (Stage::Decoding { key, their_chains, decoder }, Body::Cells { cells, .. }) => {
                self.decode(key, their_chains, decoder, &cells)
            }
            (Stage::Offered, Body::Whole { tips, last }) => self.compare(None, &tips, last),
            (Stage::Fetching { after }, Body::Whole { tips, last }) => {
                self.compare(after, &tips, last)
            }
            (Stage::Told(sent_page), Body::Wants { wants }) => self.on_wants(sent_page, &wants),
            _ => Next::Misbehaved.into(),
        }
    }

    fn decode(&mut self, key: Key, their_chains: u64, decoder: Decoder, cells: &[Cell]) -> Step {
        let mut decoder = decoder;
        // Empty batches would make the session loop forever.
        if cells.is_empty() {
            return Next::Misbehaved.into();
        }
        let from = decoder.len();
        let to = (u64::from(from) + cells.len() as u64).min(MAX_CELLS.into());
        #[expect(clippy::cast_possible_truncation, reason = "at most MAX_CELLS")]
        let ours = iblt::encode(key.cells(), key.ids(&self.frontier), from..to as u32);
        decoder.extend(cells, &ours);
        let Some(found) = decoder.decode() else {
            return Next::Send(self.more(key, their_chains, decoder)).into();
        };
        // Every id decoded as local-only must be local, and no id decoded as remote-only may be.
        let ours: SortedSet<Id> = found.ours.into_iter().collect();
        let theirs: SortedSet<Id> = found.theirs.iter().copied().collect();
        let mut tips = Vec::new();
        for (id, tip) in key.ids(&self.frontier).zip(self.frontier.iter()) {
            if theirs.contains(&id) {
                return Next::Misbehaved.into();
            }
            if ours.contains(&id) {
                tips.push(tip);
            }
        }
        if tips.len() != ours.len() {
            return Next::Misbehaved.into();
        }
        self.behind = theirs.len();
        Next::Send(self.differ(tips, found.theirs, AfterPages::End)).into()
    }

    /// Requests more cells, or the responder's plain tips if the difference is large enough that
    /// cells would cost more.
    fn more(&mut self, key: Key, their_chains: u64, decoder: Decoder) -> Body {
        // A large difference needs 1.35 to 1.4 cells per id. Add a margin for the estimate's error.
        let total = decoder.estimate().saturating_mul(8) / 5;
        let cells = u32::try_from(total).unwrap_or(MAX_CELLS).saturating_sub(decoder.len());
        let batch = next_batch(decoder.len(), cells);
        let bytes = u64::from(decoder.len() + batch) * CELL_BYTES;
        if batch == 0 || bytes > their_chains.saturating_mul(TIP_BYTES) {
            self.stage = Stage::Fetching { after: None };
            return Body::Fetch;
        }
        self.stage = Stage::Decoding { key, their_chains, decoder };
        Body::More { cells: batch }
    }

    /// Compares a page of the responder's frontier with the same range of the local one.
    fn compare(&mut self, after: Option<NodeId>, tips: &[WireTip], last: bool) -> Step {
        let Some(chains) = compare(&self.frontier, after, tips, last) else {
            return Next::Misbehaved.into();
        };
        let news = |chain: &&Chain| {
            let mine = chain.mine.unwrap_or(Tip::absent(chain.author));
            chain.theirs.is_some_and(|theirs| may_be_ahead(&theirs, &mine))
        };
        self.behind += chains.iter().filter(news).count();
        let through = tips.last().map(|tip| tip.author).filter(|_| !last);
        let then = through.map_or(AfterPages::End, |after| AfterPages::Fetch { after });
        let request = match then {
            AfterPages::Fetch { after } if chains.is_empty() => {
                self.stage = Stage::Fetching { after: Some(after) };
                Body::Fetch
            }
            then => {
                let ours = chains
                    .iter()
                    .map(|chain| chain.mine.unwrap_or(Tip::absent(chain.author)))
                    .collect();
                self.differ(ours, Vec::new(), then)
            }
        };
        Step { chains, next: Next::Send(request) }
    }

    fn on_wants(&mut self, sent_page: SentPage, wants: &[Want]) -> Step {
        if !wants.is_sorted_by(|a, b| a.index < b.index) {
            return Next::Misbehaved.into();
        }
        let chains: Vec<Chain> = wants
            .iter()
            .filter_map(|want| {
                let mine = sent_page.page.get(want.index as usize)?;
                let Want { height, prefix, closed, .. } = *want;
                let theirs = WireTip { author: mine.author, height, prefix, closed };
                Some(Chain::new(mine.author, Some(*mine), Some(theirs)))
            })
            .collect();
        // In these chains the responder is behind this node.
        let less = chains.iter().filter(|chain| chain.theirs.is_some()).count();
        self.behind = self.behind.saturating_sub(less);
        let next = if !sent_page.rest.is_empty() || !sent_page.unknown.is_empty() {
            Next::Send(self.differ(sent_page.rest, sent_page.unknown, sent_page.then))
        } else {
            match sent_page.then {
                AfterPages::Tell { after } => Next::Send(self.frontier_page(Some(after))),
                AfterPages::Fetch { after } => {
                    self.stage = Stage::Fetching { after: Some(after) };
                    Next::Send(Body::Fetch)
                }
                AfterPages::End => Next::End { last: None, outcome: Outcome::Differed },
            }
        };
        Step { chains, next }
    }

    /// Builds the next page of differing tips, followed by ids once no tips remain.
    fn differ(&mut self, mut rest: Vec<Tip>, mut unknown: Vec<Id>, then: AfterPages) -> Body {
        let page: Vec<Tip> = rest.drain(..rest.len().min(MAX_TIPS_PER_MESSAGE::get())).collect();
        let ids = if rest.is_empty() { unknown.len().min(MAX_IDS_PER_MESSAGE::get()) } else { 0 };
        let request = Body::Differ {
            tips: page.iter().map(WireTip::of).collect(),
            unknown: unknown.drain(..ids).collect(),
            last: rest.is_empty() && unknown.is_empty(),
        };
        self.stage = Stage::Told(SentPage { page, rest, unknown, then });
        request
    }

    /// Builds the page of the local frontier that follows `after`.
    fn frontier_page(&mut self, after: Option<NodeId>) -> Body {
        let (page, last) = page(&self.frontier, after);
        let tips = page.iter().map(WireTip::of).collect();
        let then = match page.last() {
            Some(tip) if !last => AfterPages::Tell { after: tip.author },
            _ => AfterPages::End,
        };
        self.stage = Stage::Told(SentPage { page, rest: Vec::new(), unknown: Vec::new(), then });
        Body::Tell { tips, last }
    }
}

/// The side that answers a session's requests.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Responder {
    frontier: Frontier,
    serving: Serving,
}

/// The responder's progress in a session.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
enum Serving {
    /// It has sent `sent` cells. `named` has the authors on the pages of differences received so
    /// far.
    Cells { key: Key, nonce: Nonce, sent: u32, named: BTreeSet<NodeId> },
    /// It has sent its frontier up to `after`.
    Whole { after: Option<NodeId>, complete: bool },
    /// It has requested the initiator's frontier and received it up to `after`.
    Asked { after: Option<NodeId> },
}

impl Responder {
    /// Answers an offer. `nonce` is the responder's own.
    pub(super) fn open(
        frontier: &mut Frontier,
        session: Nonce,
        nonce: Nonce,
        digest: Hash,
        their_chains: u64,
    ) -> (Responder, Step) {
        let our_chains = frontier.len() as u64;
        let equal = frontier.digest() == digest;
        bug!(equal_if_as_many_chains => let equal = equal || our_chains == their_chains);
        let serving = if our_chains <= SMALL_FRONTIER::get()
            || their_chains / MUCH_SMALLER > our_chains
        {
            Serving::Whole { after: None, complete: false }
        } else if their_chains <= SMALL_FRONTIER::get() || our_chains / MUCH_SMALLER > their_chains
        {
            Serving::Asked { after: None }
        } else {
            let key = Key::of(session, nonce);
            Serving::Cells { key, nonce, sent: 0, named: BTreeSet::new() }
        };
        let mut responder = Responder { frontier: frontier.clone(), serving };
        let next = if equal {
            Next::End { last: Some(Body::Same), outcome: Outcome::Same }
        } else {
            match responder.serving {
                Serving::Whole { .. } => responder.whole(None),
                Serving::Cells { .. } => responder.cells(0),
                Serving::Asked { .. } => Next::Send(Body::Ask),
            }
        };
        (responder, next.into())
    }

    /// Handles the initiator's next request.
    pub(super) fn step(&mut self, request: Body) -> Step {
        match (&mut self.serving, request) {
            (Serving::Cells { named, .. }, Body::More { cells }) if named.is_empty() => {
                self.cells(cells).into()
            }
            (Serving::Cells { named, .. }, Body::Fetch) if named.is_empty() => {
                self.whole(None).into()
            }
            (&mut Serving::Whole { after, complete: false }, Body::Fetch) => {
                self.whole(after).into()
            }
            (Serving::Cells { .. }, Body::Differ { tips, unknown, last }) => {
                self.differing(&tips, unknown, last)
            }
            (&mut Serving::Whole { complete, .. }, Body::Differ { tips, unknown, last }) => {
                if !ascending(&tips) || !unknown.is_empty() {
                    return Next::Misbehaved.into();
                }
                // The initiator already has this node's tips.
                let answer = Body::Wants { wants: Vec::new() };
                let next = answer_or_end(answer, last && complete);
                Step { chains: chains(&self.frontier, &tips), next }
            }
            (&mut Serving::Asked { after }, Body::Tell { tips, last }) => {
                let Some(chains) = compare(&self.frontier, after, &tips, last) else {
                    return Next::Misbehaved.into();
                };
                let answer = Body::Wants { wants: wants(&self.frontier, &tips) };
                self.serving = Serving::Asked { after: tips.last().map(|tip| tip.author) };
                Step { chains, next: answer_or_end(answer, last) }
            }
            _ => Next::Misbehaved.into(),
        }
    }

    fn cells(&mut self, requested: u32) -> Next {
        let Serving::Cells { key, nonce, sent, .. } = &mut self.serving else {
            return Next::Misbehaved;
        };
        let range = *sent..*sent + next_batch(*sent, requested);
        if range.is_empty() {
            return Next::Misbehaved;
        }
        *sent = range.end;
        Next::Send(Body::Cells {
            nonce: *nonce,
            chains: self.frontier.len() as u64,
            cells: iblt::encode(key.cells(), key.ids(&self.frontier), range),
        })
    }

    fn whole(&mut self, after: Option<NodeId>) -> Next {
        let (page, complete) = page(&self.frontier, after);
        self.serving = Serving::Whole { after: page.last().map(|tip| tip.author), complete };
        Next::Send(Body::Whole { tips: page.iter().map(WireTip::of).collect(), last: complete })
    }

    /// Handles a page of the differences that the initiator decoded from the cells.
    fn differing(&mut self, tips: &[WireTip], unknown: Vec<Id>, last: bool) -> Step {
        let Serving::Cells { key, named, .. } = &mut self.serving else {
            return Next::Misbehaved.into();
        };
        named.extend(tips.iter().map(|tip| tip.author));
        if !ascending(tips) || named.len() > MAX_CELLS as usize {
            return Next::Misbehaved.into();
        }
        let mut chains = chains(&self.frontier, tips);
        if !unknown.is_empty() {
            // Ids that match no local tip are ignored.
            let unknown: SortedSet<Id> = unknown.into_iter().collect();
            let only_ours = key
                .ids(&self.frontier)
                .zip(self.frontier.iter())
                .filter(|(id, tip)| unknown.contains(id) && !named.contains(&tip.author))
                .map(|(_, tip)| Chain::new(tip.author, Some(tip), None));
            chains.extend(only_ours);
        }
        let answer = Body::Wants { wants: wants(&self.frontier, tips) };
        Step { chains, next: answer_or_end(answer, last) }
    }
}

fn answer_or_end(answer: Body, last: bool) -> Next {
    if last {
        Next::End { last: Some(answer), outcome: Outcome::Differed }
    } else {
        Next::Send(answer)
    }
}

/// The session key, derived from the nonces of both sides so that neither can choose it.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
struct Key([u8; 32]);

impl Key {
    fn of(initiator: Nonce, responder: Nonce) -> Key {
        let mut hasher = blake3::Hasher::new_derive_key("quorate 2026 sync session");
        hasher.update(&initiator.0);
        hasher.update(&responder.0);
        Key(*hasher.finalize().as_bytes())
    }

    /// The key of the cells' checksums.
    fn cells(&self) -> u64 {
        first_word(&self.0)
    }

    /// The ids of all tips, in their order.
    fn ids(&self, frontier: &Frontier) -> impl Iterator<Item = Id> {
        frontier
            .iter()
            .map(|tip| Id(first_word(blake3::keyed_hash(&self.0, &tip.to_bytes()).as_bytes())))
    }
}

fn first_word(bytes: &[u8; 32]) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = *bytes;
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

/// Returns the size of the batch that follows the first `sent` cells: the requested number, but at
/// least half of `sent`, so that a session needs few batches.
fn next_batch(sent: u32, requested: u32) -> u32 {
    let batch = if sent == 0 { FIRST_CELLS::get() } else { requested.max(sent / 2) };
    batch.min(MAX_CELLS_PER_MESSAGE::get()).min(MAX_CELLS - sent)
}

/// Returns the tips that follow `after`, up to the limit of a message, and whether they are the
/// last.
fn page(frontier: &Frontier, after: Option<NodeId>) -> (Vec<Tip>, bool) {
    let mut rest = frontier.after(after);
    let page = rest.by_ref().take(MAX_TIPS_PER_MESSAGE::get()).collect();
    (page, rest.next().is_none())
}

fn ascending(tips: &[WireTip]) -> bool {
    tips.is_sorted_by(|a, b| a.author < b.author)
}

/// Returns the chains in which a page of the peer's frontier differs from the local one. The page
/// covers the range from `after` to its last tip, or to the end if `last`. Returns `None` if the
/// page is invalid.
fn compare(
    frontier: &Frontier,
    after: Option<NodeId>,
    tips: &[WireTip],
    last: bool,
) -> Option<Vec<Chain>> {
    let follows = tips.first().is_none_or(|tip| after.is_none_or(|after| after < tip.author));
    if !follows || !ascending(tips) || (tips.is_empty() && !last) {
        return None;
    }
    let through = tips.last().map(|tip| tip.author).filter(|_| !last);
    let mut ours = frontier
        .after(after)
        .take_while(|tip| through.is_none_or(|through| tip.author <= through))
        .peekable();
    let mut chains = Vec::new();
    for theirs in tips {
        while let Some(mine) = ours.next_if(|mine| mine.author < theirs.author) {
            chains.push(Chain::new(mine.author, Some(mine), None));
        }
        let mine = ours.next_if(|mine| mine.author == theirs.author);
        chains.extend(differing(mine, *theirs));
    }
    chains.extend(ours.map(|mine| Chain::new(mine.author, Some(mine), None)));
    Some(chains)
}

/// Returns the chains for which the peer's tips differ from the local ones.
fn chains(frontier: &Frontier, tips: &[WireTip]) -> Vec<Chain> {
    tips.iter().filter_map(|theirs| differing(frontier.get(theirs.author), *theirs)).collect()
}

fn differing(mine: Option<Tip>, theirs: WireTip) -> Option<Chain> {
    let equal = theirs.matches(&mine.unwrap_or(Tip::absent(theirs.author)));
    (!equal).then(|| Chain::new(theirs.author, mine, Some(theirs)))
}

/// Returns a `Want` for each tip on a page in whose chain the peer may be ahead.
fn wants(frontier: &Frontier, tips: &[WireTip]) -> Vec<Want> {
    (0..)
        .zip(tips)
        .filter_map(|(index, theirs)| {
            let mine = frontier.get(theirs.author).unwrap_or(Tip::absent(theirs.author));
            let WireTip { height, prefix, closed, .. } = WireTip::of(&mine);
            (!theirs.matches(&mine) && may_be_ahead(theirs, &mine)).then_some(Want {
                index,
                height,
                prefix,
                closed,
            })
        })
        .collect()
}

/// Returns whether the peer, at tip `theirs`, may have something that this node, at the different
/// tip `mine`, is missing.
///
/// Normally the longer chain is ahead. If the shorter one is closed, that side has the reason for
/// closing it. With equal heights, or if both are closed, there is a fork that either side may need
/// to learn of.
fn may_be_ahead(theirs: &WireTip, mine: &Tip) -> bool {
    match (theirs.closed, mine.closed) {
        (false, false) => theirs.height >= mine.height,
        (theirs_closed, _) => theirs_closed,
    }
}
