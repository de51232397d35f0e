//! Checks how a node fetches and serves snapshots, against `docs/protocols/checkpoint.md`.
//!
//! - A node requests the snapshot of a stable checkpoint that it is missing, if it has space, one
//!   page at a time.
//! - After 20 s without a page, or if the peer disconnects, it tries another peer. It gives up
//!   after trying each peer twice.
//! - A peer is not blamed for a mismatched page that may be the response to an earlier request.
//! - A page that repeats received entries is ignored.
//! - Each part of a snapshot file is answered, and refused for the first reason that applies.
//! - An installed snapshot matches the signed checkpoint.
//! - A peer that requests the base checkpoint's snapshot gets one page at a time, within the page
//!   limits, and only on the link on which it asked.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::checkpoint::{
    Certificate, Checkpoint, LoadError, Message as Said, Page, Part, RETRY_MS, SNAPSHOT_ROUNDS,
    SnapshotError, covers, root,
};
use quorate_core::entry::Entry;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{NodeId, Time};
use quorate_core::node::{Command, Event, Message, Notice};
use quorate_core::store::Store;
use quorate_core::transfer::{PAGE_BYTES, PAGE_ENTRIES};

use super::{Cause, StepContext, Verdict};
use crate::memo::remembered;

/// Upper bound on the record log's overhead per entry, in bytes.
const RECORD_BYTES: u64 = 128;

/// The snapshots that a node is fetching and serving.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshots {
    coming: Option<SnapshotFetch>,
    /// Peers with an unanswered page request.
    asked: BTreeSet<NodeId>,
    /// By request id, the peer for which a page is being read, and whether the page belongs to the
    /// current base checkpoint.
    served: SortedMap<u64, (NodeId, bool)>,
}

#[derive(Clone, Debug)]
struct SnapshotFetch {
    of: Checkpoint,
    /// The source of the snapshot: the node's own id for a file.
    from: NodeId,
    until: Time,
    /// Number of consecutive timeouts.
    silent: usize,
    /// Whether a request went to a peer that had not answered the previous one.
    is_mixed: bool,
    /// The author and sequence number of the last entry received from a peer.
    last: Option<(NodeId, u64)>,
}

impl Snapshots {
    pub(super) fn judge(&mut self, seen: &StepContext<'_>, store: &Store) -> Verdict {
        self.judge_serving(seen, store)?;
        let mut message = seen.step.of_checkpoints();
        let provider =
            message.find(|(_, message)| matches!(message, Said::Want { .. })).map(|(to, _)| to);
        match (seen.cause, seen.received()) {
            (Cause::Asked(Command::Load { part, .. }), _) => self.judge_file(seen, store, part)?,
            (_, Some((from, Message::Checkpoint(Said::Stable(it))))) if seen.stays(&from) => {
                self.judge_asking(seen, store, &it.checkpoint, provider)?;
            }
            (_, Some((from, Message::Checkpoint(Said::Page(page))))) => {
                self.judge_page(seen, from, page, provider == Some(from))?;
            }
            _ => {}
        }
        self.judge_silence(seen)?;
        for peer in seen.gone() {
            self.asked.remove(&peer);
            self.served.retain(|_, (to, _)| *to != peer);
        }
        for (peer, message) in seen.step.of_checkpoints() {
            if let (Said::Want { .. }, Some(coming)) = (message, &mut self.coming) {
                coming.is_mixed |= !self.asked.insert(peer);
            }
        }
        if let (true, Some(it)) = (is_taken(seen), store.rest().single())
            && root(&store.lasting(&it.checkpoint.marks)) != it.checkpoint.root
        {
            return Err(
                "an installed snapshot must match its signed checkpoint: the root hashes differ"
                    .to_owned(),
            );
        }
        self.coming.take_if(|_| !seen.now.awaits_snapshot);
        let Some(coming) = &self.coming else { return Ok(()) };
        if seen.step.prunes() && covers(&seen.now.held.marks, &coming.of.marks) {
            return Err("a node must stop fetching a snapshot that its base checkpoint covers: it is still fetching".to_owned());
        }
        let is_told = matches!(seen.cause, Cause::Asked(Command::Full(_)));
        if is_told && !may_fit(seen, store, &coming.of) {
            return Err("a node must stop fetching a snapshot for which it has no space: it is still fetching".to_owned());
        }
        seen.wakes_by(coming.until, "to request a snapshot from another peer")
    }

    fn judge_page(
        &mut self,
        seen: &StepContext<'_>,
        from: NodeId,
        page: &Page,
        asks: bool,
    ) -> Verdict {
        let coming = self.coming.as_mut().filter(|it| (it.from, it.of.root) == (from, page.root));
        let is_repeated = coming.as_ref().is_some_and(|it| it.is_repeated(page));
        if !is_repeated {
            self.asked.remove(&from);
        }
        let coming = coming.filter(|_| !is_repeated);
        let (goes_on, blames) = (asks || is_taken(seen), !seen.stays(&from));
        let is_right = match &coming {
            None => !goes_on && !blames && seen.step.records == 0,
            Some(coming) if coming.is_mixed => goes_on || !blames,
            Some(_) => goes_on || blames,
        };
        if let Some(coming) = coming.filter(|_| goes_on) {
            coming.restart_timeout(seen);
            coming.last = page.entries.last().and_then(|(entry, _)| chain_position(entry));
        }
        if !is_right {
            return Err(format!(
                "a node must accept or blame a requested snapshot page and ignore any other: for \
                 the page from {from:?}, continued: {goes_on}, disconnected: {blames}"
            ));
        }
        let is_refused = seen.was.awaits_snapshot && !seen.now.awaits_snapshot;
        if is_refused { judge_reannouncement(seen) } else { Ok(()) }
    }

    /// Checks whether the node requests a snapshot on learning of a stable checkpoint.
    fn judge_asking(
        &mut self,
        seen: &StepContext<'_>,
        store: &Store,
        of: &Checkpoint,
        provider: Option<NodeId>,
    ) -> Verdict {
        let summary = &seen.was.held;
        let is_next = |it: &SnapshotFetch| {
            covers(&of.marks, &it.of.marks) && !covers(&it.of.marks, &of.marks)
        };
        let is_new = !covers(&summary.marks, &of.marks) || summary.has_lost_entries();
        let is_new = is_new && self.coming.as_ref().is_none_or(is_next);
        let needs = of.bytes.saturating_add(RECORD_BYTES.saturating_mul(of.entries));
        let fits = seen.now.room.is_none_or(|room| needs <= room);
        match provider {
            Some(from) if is_new && may_fit(seen, store, of) => self.begin(seen, of, from),
            Some(_) => return Err("a node must request only a snapshot that is newer and fits on its disk: it requested another".to_owned()),
            None if is_new && fits && !seen.step.prunes() => {
                return Err("a node must request the snapshot of a stable checkpoint that it is missing: it sent no request".to_owned());
            }
            None => {}
        }
        Ok(())
    }

    fn begin(&mut self, seen: &StepContext<'_>, of: &Checkpoint, from: NodeId) {
        let until = seen.cx.now.after_ms(RETRY_MS);
        self.coming = Some(SnapshotFetch {
            of: of.clone(),
            from,
            until,
            silent: 0,
            is_mixed: false,
            last: None,
        });
    }

    /// Checks the reaction when the snapshot's source times out or disconnects.
    fn judge_silence(&mut self, seen: &StepContext<'_>) -> Verdict {
        let Some(coming) = &mut self.coming else { return Ok(()) };
        let (from, now, goes_on) = (coming.from, seen.cx.now, seen.now.awaits_snapshot);
        let is_silent = seen.is_tick() && coming.until <= now;
        let is_reported =
            seen.step.has(&Notice::SnapshotRefused { from, error: SnapshotError::Silent });
        if is_reported != is_silent {
            return Err(format!(
                "a snapshot request must time out exactly at its deadline: reported a timeout of \
                 {from:?}: {is_reported}; deadline: {:?}",
                coming.until
            ));
        }
        if is_silent {
            coming.silent += 1;
            let peers = seen.previously_connected().count();
            let is_over =
                from == seen.cx.me || peers > 0 && coming.silent >= SNAPSHOT_ROUNDS * peers;
            if is_over == goes_on {
                return Err(format!(
                    "a node must give up a snapshot exactly after trying each peer twice: {peers} \
                     peers, {} timeouts, still fetching: {goes_on}",
                    coming.silent
                ));
            }
        } else if !seen.gone().any(|peer| peer == from) {
            return Ok(());
        }
        coming.until = now.after_ms(RETRY_MS);
        let wants = seen.step.of_checkpoints().filter(|(_, it)| matches!(it, Said::Want { .. }));
        coming.from = wants.last().map_or(from, |(to, _)| to);
        let has_choice = seen.staying().any(|peer| peer != from) && seen.gone().count() <= 1;
        let is_stuck = coming.from == from && (!is_silent || seen.gone().count() == 0);
        if goes_on && has_choice && is_stuck {
            return Err(format!(
                "a node must try another peer when a snapshot's source fails: it still uses {from:?}"
            ));
        }
        if goes_on { Ok(()) } else { judge_reannouncement(seen) }
    }

    fn judge_file(&mut self, seen: &StepContext<'_>, store: &Store, part: &Part) -> Verdict {
        let answer = seen.step.events.iter().find_map(|event| match event {
            Event::Loaded { result, .. } => Some(*result),
            _ => None,
        });
        let answer = answer.ok_or(
            "each part of a snapshot file must be answered immediately: there was no response",
        )?;
        let file = self.coming.as_mut().filter(|it| it.from == seen.cx.me);
        let (was_loading, was_fetching) =
            (file.is_some(), file.is_none() && seen.was.awaits_snapshot);
        let refusal = match (part, &file) {
            (Part::Of(it), _) => {
                refusal(seen, store, it).or(was_loading.then_some(LoadError::Busy))
            }
            (Part::Page(_), None) => Some(LoadError::Overtaken),
            (Part::Page(page), Some(it)) if it.of.root != page.root => Some(LoadError::Damaged),
            (Part::Page(_) | Part::End, _) => None,
        };
        let is_bad = matches!(answer, Err(LoadError::Bad(_)));
        if answer.err().filter(|_| !is_bad) != refusal {
            return Err(format!(
                "a part of a snapshot file must be refused for the first applicable reason: \
                 expected refusal {refusal:?}, found {answer:?}"
            ));
        }
        let awaits = match (part, answer) {
            (Part::End, _) | (Part::Page(_), Err(_)) => was_fetching,
            (_, Ok((here, all))) if (here == all) != is_taken(seen) => {
                return Err(format!(
                    "a snapshot file must be installed exactly when it is complete: the node did \
                     otherwise with {here} of {all} entries"
                ));
            }
            (_, Ok((here, all))) => here < all,
            (Part::Of(_), Err(_)) => !is_bad && seen.was.awaits_snapshot,
        };
        if awaits != seen.now.awaits_snapshot {
            return Err(format!(
                "a node must wait for a snapshot exactly while one is incomplete: after the \
                 response {answer:?}, expected waiting: {awaits}, found the opposite"
            ));
        }
        match (part, answer) {
            (Part::Of(it), Ok(_)) => self.begin(seen, &it.checkpoint, seen.cx.me),
            (Part::Page(_), Ok(_)) => file.into_iter().for_each(|file| file.restart_timeout(seen)),
            _ => {}
        }
        if was_loading && !awaits { judge_reannouncement(seen) } else { Ok(()) }
    }

    fn judge_serving(&mut self, seen: &StepContext<'_>, store: &Store) -> Verdict {
        let read = match seen.cause {
            Cause::Asked(Command::Bodies { ticket, .. }) => self.served.remove(ticket),
            _ => None,
        };
        if let Some((peer, true)) = read {
            let is_damaged = seen.step.notices().any(|it| matches!(it, Notice::Damaged(_)));
            let sends = seen.sent_to(peer).any(Message::is_page);
            if seen.stays(&peer) && sends == is_damaged {
                return Err(format!(
                    "a snapshot page must be sent exactly when it was read undamaged: sent to \
                     {peer:?}: {sends}, expected the opposite"
                ));
            }
        }
        for (to, message) in seen.step.of_checkpoints() {
            let Said::Page(Page { entries, .. }) = message else { continue };
            if read.is_none_or(|(peer, _)| peer != to) {
                return Err(format!(
                    "a snapshot page must answer a request on the same link: {to:?} made none"
                ));
            }
            let but_one: usize = entries.iter().rev().skip(1).map(|(entry, _)| entry.len()).sum();
            if entries.len() > PAGE_ENTRIES::get() || but_one >= PAGE_BYTES::get() {
                return Err("a snapshot page must stay within the limits on entries and bytes: the node sent a larger one".to_owned());
            }
        }
        if seen.step.prunes() {
            self.served.values_mut().for_each(|(_, is_current)| *is_current = false);
        } else if let Some((peer, Message::Checkpoint(Said::Want { root, .. }))) = seen.received() {
            let has = store.rest().single().is_some_and(|it| it.checkpoint.root == *root);
            let is_served = self.served.values().any(|(to, _)| *to == peer);
            match seen.step.reads().next() {
                Some(_) if self.served.values().any(|it| *it == (peer, true)) => {
                    return Err(format!(
                        "a node must read one snapshot page per peer at a time: it reads two for {peer:?}"
                    ));
                }
                Some(ticket) => drop(self.served.insert(ticket, (peer, true))),
                None if has && !is_served && !seen.now.held.has_lost_entries() => {
                    return Err(format!(
                        "a node must serve the snapshot of its base checkpoint: it ignored the request of {peer:?}"
                    ));
                }
                None => {}
            }
        }
        Ok(())
    }
}

/// Returns the author and sequence number of an entry, by which a snapshot is sorted.
fn chain_position(entry: &Bytes) -> Option<(NodeId, u64)> {
    let link = Entry::decode(entry.clone()).ok()?.link();
    Some((link.author, link.seq))
}

impl SnapshotFetch {
    /// Returns whether `page` starts within the part of the snapshot that has been received.
    fn is_repeated(&self, page: &Page) -> bool {
        let first = page.entries.first().and_then(|(entry, _)| chain_position(entry));
        let is_listed = |author| self.of.marks.iter().any(|mark| mark.author == author);
        first.is_some_and(|(author, _)| is_listed(author)) && first <= self.last
    }

    fn restart_timeout(&mut self, seen: &StepContext<'_>) {
        (self.until, self.silent) = (seen.cx.now.after_ms(RETRY_MS), 0);
    }
}

/// Checks that the node announces its base checkpoint after a snapshot transfer ends, so that peers
/// with another one respond.
fn judge_reannouncement(seen: &StepContext<'_>) -> Verdict {
    let asks = |peer| {
        seen.step.of_checkpoints().any(|(to, it)| to == peer && matches!(it, Said::Rests(_)))
    };
    match seen.staying().find(|peer| !asks(*peer)) {
        Some(peer) => Err(format!(
            "a node must announce its base checkpoint after a snapshot transfer ends: it did not announce it to {peer:?}"
        )),
        None => Ok(()),
    }
}

fn is_taken(seen: &StepContext<'_>) -> bool {
    seen.step.notices().any(|it| matches!(it, Notice::SnapshotTaken { .. }))
}

/// Returns whether the snapshot may fit. A node that has all covered entries needs no extra space.
fn may_fit(seen: &StepContext<'_>, store: &Store, of: &Checkpoint) -> bool {
    seen.now.room.is_none_or(|room| of.bytes <= room || store.holds(&of.marks))
}

/// Returns the error with which the header of a snapshot file must be refused, if any.
fn refusal(seen: &StepContext<'_>, store: &Store, it: &Certificate) -> Option<LoadError> {
    let (of, summary) = (&it.checkpoint, &seen.was.held);
    if of.store != store.id() {
        Some(LoadError::OtherStore(of.store))
    } else if covers(&summary.marks, &of.marks) && !summary.has_lost_entries() {
        Some(LoadError::NothingNew)
    } else {
        (!of.is_well_formed() || !it.is_signed(remembered)).then_some(LoadError::Damaged)
    }
}
