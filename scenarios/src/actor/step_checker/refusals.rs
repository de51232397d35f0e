//! Checks which peers a node disconnects for misbehaviour, against `docs/protocols/node.md`.
//!
//! - A peer that sends a malformed message is disconnected immediately.
//! - A peer is disconnected for too many entries of other stores or of non-members within a minute,
//!   or for too many bad signatures. Fewer such entries, and other refusals, never cause a
//!   disconnect.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_core::checkpoint::{self, Certificate};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{NodeId, Time};
use quorate_core::node::{
    Disconnect, Event, MAX_FORGERIES, MAX_STRIKES, Message, Notice, STRIKES_MS,
};
use quorate_core::sigchain::MAX_PROOF_RUN;
use quorate_core::spread::{MAX_NEWS, MAX_WORD, News, Word, tree};
use quorate_core::store::{Refusal, Store};
use quorate_core::{hunt, transfer};

use super::{StepContext, Verdict};
use crate::memo::remembered;

/// Lower bound on the size of an entry, which includes a signature.
const SIGNATURE_BYTES: usize = 64;

/// The offences recorded for each peer.
#[derive(Clone, Debug, Default)]
pub(super) struct Refusals {
    links: SortedMap<NodeId, Link>,
    forgeries: BTreeMap<NodeId, u32>,
}

#[derive(Clone, Debug, Default)]
struct Link {
    /// Whether the peer has been found in sync, so that no invitation can still be in transit.
    was_equal: bool,
    /// When the peer sent refused entries in the last minute, and whether each certainly counts as
    /// a strike.
    strikes: VecDeque<(Time, bool)>,
}

impl Refusals {
    pub(super) fn judge(&mut self, seen: &StepContext<'_>, store: &Store) -> Verdict {
        let now = seen.cx.now;
        if let Some((peer, message)) = seen.received()
            && (seen.now.room.is_none() || !message.brings_entries())
        {
            let blame = Event::Disconnect { peer, reason: Disconnect::Malformed };
            let (is_blamed, is_due) =
                (seen.step.events.contains(&blame), is_malformed(message, store));
            // These messages can be malformed only by their length.
            let is_plain =
                matches!(message, Message::Word(_) | Message::Tree(_) | Message::Hunt(_));
            if is_blamed != is_due && (is_due || is_plain) {
                return Err(format!(
                    "a node must disconnect a peer as malformed exactly when its message is: \
                     disconnected {peer:?}: {is_blamed}, expected the opposite"
                ));
            }
        }
        for event in &seen.step.events {
            match *event {
                Event::Notice(Notice::Opened(peer)) => drop(self.links.remove(&peer)),
                Event::Notice(Notice::InSync(peer)) => {
                    self.links.entry(peer).or_default().was_equal = true;
                }
                Event::Notice(Notice::Refused { from, reason, .. }) => {
                    self.refused(seen, from, reason)?;
                }
                Event::Disconnect { peer, reason: Disconnect::Refusals(reason) } => {
                    let strikes = self.links.get(&peer).map_or(0, |link| link.strikes.len());
                    let is_due = match reason {
                        Refusal::WrongStore | Refusal::NotAMember => {
                            strikes >= MAX_STRIKES as usize
                        }
                        Refusal::NotAuthentic => self.forgeries.get(&peer) >= Some(&MAX_FORGERIES),
                        Refusal::Closed | Refusal::ClockOrder | Refusal::NoRoom => false,
                    };
                    if !is_due {
                        return Err(format!(
                            "a node must not disconnect a peer below the strike limit: it \
                             disconnected {peer:?} at {now:?} for: {reason}"
                        ));
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn refused(&mut self, seen: &StepContext<'_>, from: NodeId, reason: Refusal) -> Verdict {
        if reason == Refusal::NotAuthentic {
            *self.forgeries.entry(from).or_default() += 1;
        }
        if !matches!(reason, Refusal::WrongStore | Refusal::NotAMember) || seen.was.awaits_snapshot
        {
            return Ok(());
        }
        let (link, now) = (self.links.entry(from).or_default(), seen.cx.now);
        link.strikes.retain(|(at, _)| now < at.after_ms(STRIKES_MS));
        link.strikes.push_back((now, link.was_equal || reason == Refusal::WrongStore));
        // The node may have reset its count once within that minute.
        let counted = link.strikes.iter().filter(|(_, counts)| *counts).count();
        let at_once = link.strikes.iter().filter(|it| **it == (now, true)).count();
        if (counted >= 2 * MAX_STRIKES as usize || at_once >= MAX_STRIKES as usize)
            && seen.stays(&from)
        {
            return Err(format!(
                "a node must disconnect a peer at the strike limit: {from:?} is still connected \
                 after {counted} entries of non-members or other stores"
            ));
        }
        Ok(())
    }
}

fn is_malformed(message: &Message, store: &Store) -> bool {
    let are_none = |entries: &[Bytes], most: usize| {
        entries.len() > most || entries.iter().any(|entry| entry.len() < SIGNATURE_BYTES)
    };
    let is_none = |it: &Certificate| {
        let checkpoint = &it.checkpoint;
        !checkpoint.is_well_formed() || checkpoint.store != store.id() || !it.is_signed(remembered)
    };
    match message {
        Message::News(News(entries)) => are_none(entries, MAX_NEWS::get()),
        Message::Transfer(transfer::Message::Page { entries, .. }) => {
            are_none(entries, transfer::PAGE_ENTRIES::get())
        }
        Message::Word(Word(heights)) => heights.len() > MAX_WORD,
        Message::Tree(tree::Message::Brief(heights)) => heights.len() > MAX_WORD,
        Message::Hunt(hunt::Message::Story { headers, .. }) => headers.len() > MAX_PROOF_RUN,
        Message::Proof(proof) => proof.left.is_empty() || proof.left == proof.right,
        Message::Checkpoint(
            checkpoint::Message::Proposed(it) | checkpoint::Message::Stable(it),
        ) => is_none(it),
        _ => false,
    }
}
