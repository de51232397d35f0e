//! Checks gossip against `docs/protocols/transfer.md` and `overlay.md`.
//!
//! - A node pushes its own writes to all peers immediately, including a peer that the write
//!   removes.
//! - In a small mesh it forwards pushed entries to all other peers if they are new and few, and
//!   forwards nothing else.
//! - In a large mesh each other peer gets the entry or an IHAVE within a second, unless that peer
//!   has announced the entry itself.
//! - A node requests announced entries that it is missing.

use std::collections::BTreeMap;

use quorate_core::gap;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{NodeId, Time};
use quorate_core::node::{Event, Message, Notice};
use quorate_core::spread::tree::{self, Prefix};
use quorate_core::spread::{MAX_NEWS, MAX_NEWS_BYTES, News, Word};
use quorate_core::store::Store;

use super::{Cause, StepContext, Verdict};

/// Deadline for announcing an entry to a peer, in milliseconds. IHAVEs are batched, and on a slow
/// link one end waits for the other's.
const ANNOUNCE_WITHIN_MS: u64 = 1_000;
/// Deadline for requesting an announced entry, in milliseconds. A node first waits for its tree
/// parent and for nearby peers.
const REQUEST_WITHIN_MS: u64 = 3_000;

/// The announcements and requests that a node owes in a large mesh.
#[derive(Clone, Debug, Default)]
pub(super) struct GossipChecker {
    /// The highest sequence number that each peer has announced for each chain.
    announced: SortedMap<(NodeId, Prefix), u64>,
    /// For each peer and chain, the entry that must be announced and the deadline.
    owed_announcements: SortedMap<(NodeId, Prefix), (u64, Time)>,
    /// For each author, the entry that must be requested, the peer that announced it, and the
    /// deadline.
    owed_requests: SortedMap<NodeId, (u64, NodeId, Time)>,
    /// The highest sequence number requested for each chain. A further IHAVE does not repeat the
    /// request.
    asked: BTreeMap<NodeId, u64>,
}

impl GossipChecker {
    pub(super) fn judge(&mut self, seen: &StepContext<'_>, store: &Store) -> Verdict {
        for peer in seen.gone() {
            self.announced.retain(|(by, _), _| *by != peer);
            self.owed_announcements.retain(|(to, _), _| *to != peer);
            self.owed_requests.retain(|_, (_, by, _)| *by != peer);
        }
        if seen.store_changed() && !seen.step.prunes() {
            judge_own(seen)?;
            self.judge_relay(seen, store)?;
        }
        self.on_announcement(seen);
        self.judge_announcements(seen)
    }

    fn judge_relay(&mut self, seen: &StepContext<'_>, store: &Store) -> Verdict {
        let Some((from, Message::News(_))) = seen.received() else { return Ok(()) };
        let is_cut = seen.step.notices().any(|it| matches!(it, Notice::Cut { .. }));
        let (mut count, mut bytes, mut tips) = (0, 0, Vec::new());
        for (author, now) in &seen.now.held.chains {
            let before = seen.was.held.chain(author).held;
            let Some(chain) = store.chains().of(author).filter(|_| now.held > before) else {
                continue;
            };
            count += (now.held - before) as usize;
            bytes += chain.from(before + 1).map(|meta| meta.bytes as usize).sum::<usize>();
            tips.extend((now.height > before).then_some((prefix(author), now.height)));
        }
        let is_few = count <= 1 || count <= MAX_NEWS::get() && bytes <= MAX_NEWS_BYTES::get();
        for peer in seen.staying().filter(|_| seen.stays(&from)) {
            let (pushed, is_owed) = (pushed(seen, peer), is_few && peer != from);
            if pushed > if is_owed { count } else { 0 } && !is_cut {
                return Err(format!(
                    "a node must forward only small batches of new entries, and not to their \
                     sender: it pushed {pushed} entries to {peer:?}, with {count} new"
                ));
            }
            if !is_owed || tips.is_empty() {
                continue;
            }
            if !seen.is_large(seen.now) && (pushed == 0 || pushed < count && !is_cut) {
                return Err(format!(
                    "in a small mesh a node must forward new entries to all other peers: {peer:?} did not get them all"
                ));
            }
            for (author, height) in tips.iter().filter(|_| pushed == 0) {
                let due = (*height, seen.cx.now.after_ms(ANNOUNCE_WITHIN_MS));
                self.owed_announcements.entry((peer, *author)).or_insert(due);
            }
        }
        Ok(())
    }

    /// Records the sequence numbers that a peer announces.
    fn on_announcement(&mut self, seen: &StepContext<'_>) {
        let Some((from, message)) = seen.received().filter(|(from, _)| seen.stays(from)) else {
            return;
        };
        let summary = &seen.now.held;
        for (of, height) in announced_heights(message) {
            let announced = self.announced.entry((from, of)).or_default();
            *announced = height.max(*announced);
            let mut members = summary.members.iter().map(|(id, ..)| id);
            let Some(author) = members.find(|id| prefix(id) == of) else { continue };
            let chain = summary.chain(author);
            let is_near =
                (chain.height + 1..=chain.height + MAX_NEWS::get() as u64).contains(&height);
            if is_near && self.asked.get(author).is_none_or(|to| *to <= chain.height) {
                self.owed_requests.entry(*author).or_insert((
                    height,
                    from,
                    seen.cx.now.after_ms(REQUEST_WITHIN_MS),
                ));
            }
        }
    }

    fn judge_announcements(&mut self, seen: &StepContext<'_>) -> Verdict {
        let now = seen.cx.now;
        for (peer, message) in &seen.step.sent {
            for (author, height) in announced_heights(message) {
                if self
                    .owed_announcements
                    .get(&(*peer, author))
                    .is_some_and(|(owed, _)| *owed <= height)
                {
                    self.owed_announcements.remove(&(*peer, author));
                }
            }
            if let Message::Gap(gap::Message::Want { author, to, .. }) = message {
                let announced_height =
                    self.owed_requests.remove(author).map_or(0, |(height, ..)| height);
                let requested = self.asked.entry(*author).or_default();
                *requested = announced_height.max(*to).max(*requested);
            }
        }
        self.owed_announcements.retain(|of, (height, _)| {
            self.announced.get(of).is_none_or(|announced| announced < height)
        });
        if let Some(((peer, _), (height, by))) =
            self.owed_announcements.iter().min_by_key(|(_, it)| it.1)
        {
            if *by <= now {
                return Err(format!(
                    "a node must push or announce a new entry within 1 s: {peer:?} got neither \
                     for sequence number {height}"
                ));
            }
            seen.wakes_by(*by, "to announce an entry")?;
        }
        let is_busy = seen.now.room.is_some() || seen.now.awaits_snapshot;
        self.owed_requests.retain(|author, (height, ..)| {
            let chain = seen.now.held.chain(author);
            !is_busy && chain.height < *height && chain.cut.is_none()
        });
        for (author, (height, by, _)) in self.owed_requests.extract_if(|_, it| it.2 <= now) {
            let is_doubted = seen.node.peers().iter().any(|it| it.node == by && it.news.unkept > 0);
            if !is_doubted {
                return Err(format!(
                    "a node must request an announced entry within 3 s: it did not request entry {height} of {author:?}"
                ));
            }
        }
        Ok(())
    }
}

fn judge_own(seen: &StepContext<'_>) -> Verdict {
    let is_written = |event: &&Event| matches!(event, Event::Written { result: Ok(_), .. });
    let written = match seen.cause {
        // A tick writes entries that distribute store keys, without any client request.
        Cause::Tick => seen.step.stored.len(),
        _ => seen.step.events.iter().filter(is_written).count(),
    };
    // If the write released orphans, they are left to a sync.
    if seen.now.held.entries > seen.was.held.entries + written as u64 {
        return Ok(());
    }
    let is_owed = |peer: &NodeId| seen.stays(peer) || matches!(seen.cause, Cause::Write);
    match seen.previously_connected().filter(is_owed).find(|peer| pushed(seen, *peer) < written) {
        Some(peer) => Err(format!(
            "a node must push its own writes to all peers immediately: {peer:?} did not get them all"
        )),
        None => Ok(()),
    }
}

/// Returns the number of entries pushed to `peer` in this step.
fn pushed(seen: &StepContext<'_>, peer: NodeId) -> usize {
    let count = |it: &Message| if let Message::News(News(it)) = it { it.len() } else { 0 };
    seen.sent_to(peer).map(count).sum()
}

/// Returns the sequence number that `message` announces for each chain.
pub(super) fn announced_heights(message: &Message) -> Vec<(Prefix, u64)> {
    match message {
        Message::Word(Word(all)) => all.iter().map(|(of, height)| (prefix(of), *height)).collect(),
        Message::Tree(tree::Message::Brief(all)) => all.clone(),
        _ => Vec::new(),
    }
}

pub(super) fn prefix(author: &NodeId) -> Prefix {
    author.0.first_chunk().copied().unwrap_or_default()
}
