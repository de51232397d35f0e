//! Checks how a node announces its base checkpoint, against `docs/protocols/checkpoint.md`.
//!
//! - A base checkpoint has all required signatures and is not covered by another base checkpoint of
//!   the node.
//! - The node announces it to all peers when it changes or when the free space changes. It also
//!   announces it on connection and after each sync to a peer that is not known to have the same
//!   one.
//! - A peer that announces a different checkpoint is sent the full certificate. A peer that only
//!   appears to be behind gets it once per link and change.

use std::collections::BTreeSet;

use quorate_core::checkpoint::{self, Message as Said, covers};
use quorate_core::gap;
use quorate_core::hash::Hash;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::node::{Message, Notice};
use quorate_core::store::Store;

use super::signing::electorate;
use super::{StepContext, Verdict};
use crate::memo::remembered;

/// The base checkpoint that each peer has announced, and the peers that have been sent this node's
/// certificates.
#[derive(Clone, Debug, Default)]
pub(super) struct BaseCheckpointChecker {
    theirs: SortedMap<NodeId, Hash>,
    told: BTreeSet<NodeId>,
}

impl BaseCheckpointChecker {
    pub(super) fn judge(&mut self, seen: &StepContext<'_>, store: &Store) -> Verdict {
        let (summary, prunes) = (&seen.now.held, seen.step.prunes());
        for peer in seen.gone() {
            self.theirs.remove(&peer);
            self.told.remove(&peer);
        }
        if prunes {
            judge_pruning(seen, store)?;
            self.told.retain(|_| summary.rests_on == seen.was.held.rests_on);
        } else if let Some((peer, message)) = seen.received().filter(|(peer, _)| seen.stays(peer)) {
            self.judge_answer(seen, store, peer, message)?;
        }
        if let Some((peer, Message::Checkpoint(Said::Rests(on)))) = seen.received() {
            self.theirs.insert(peer, *on);
        }
        let notified = seen.step.of_checkpoints().filter(|(_, it)| matches!(it, Said::Stable(_)));
        self.told.extend(notified.map(|(peer, _)| peer));
        let is_news = prunes || seen.was.room.is_some() && seen.was.room != seen.now.room;
        let synced = seen.step.notices().filter_map(|notice| match notice {
            Notice::InSync(peer) | Notice::SyncFailed { peer, .. } => Some(*peer),
            _ => None,
        });
        let differs = |peer: &NodeId| {
            let theirs = self.theirs.get(peer).copied().unwrap_or(Hash::ZERO);
            !prunes && (theirs != summary.rests_on || summary.has_lost_entries())
        };
        let met =
            seen.newly_connected().chain(synced.filter(|peer| seen.stays(peer))).filter(differs);
        let mut owed = met.chain(seen.staying().filter(|_| is_news));
        match owed.find(|peer| !was_sent(seen, *peer, &Said::Rests(summary.rests_on))) {
            Some(peer) => Err(format!(
                "a node must announce its base checkpoint to peers that may have another: it did \
                 not announce it to {peer:?}"
            )),
            None => Ok(()),
        }
    }

    fn judge_answer(
        &self,
        seen: &StepContext<'_>,
        store: &Store,
        peer: NodeId,
        message: &Message,
    ) -> Verdict {
        let (summary, all) = (&seen.now.held, &store.rest().certificates);
        let is_first = summary.rests_on != Hash::ZERO && !self.told.contains(&peer);
        let is_owed = match message {
            Message::Checkpoint(Said::Rests(theirs)) => *theirs != summary.rests_on,
            _ if !is_first => false,
            Message::Checkpoint(Said::Proposed(it)) => {
                covers(&summary.marks, &it.checkpoint.marks)
                    || !covers(&it.checkpoint.marks, &summary.marks)
            }
            Message::Checkpoint(Said::Stable(it)) => {
                covers(&summary.marks, &it.checkpoint.marks)
                    && !covers(&it.checkpoint.marks, &summary.marks)
            }
            Message::Checkpoint(Said::Want { root, .. }) => {
                all.iter().all(|it| it.checkpoint.root != *root)
            }
            Message::Gap(gap::Message::Want { author, from, to }) => {
                (1..=*to).contains(from) && store.is_settled(author, *from)
            }
            _ => false,
        };
        let is_answered = || match summary.rests_on {
            Hash::ZERO => was_sent(seen, peer, &Said::Rests(Hash::ZERO)),
            _ => all.iter().all(|it| was_sent(seen, peer, &Said::Stable(it.clone()))),
        };
        if is_owed && !is_answered() {
            return Err(format!(
                "a node must send its base checkpoint to a peer that has a different one: it did not send it to {peer:?}"
            ));
        }
        Ok(())
    }
}

fn was_sent(seen: &StepContext<'_>, peer: NodeId, message: &Said) -> bool {
    seen.step.of_checkpoints().any(|it| it == (peer, message))
}

fn judge_pruning(seen: &StepContext<'_>, store: &Store) -> Verdict {
    let all = || store.rest().certificates.iter().map(|it| &it.checkpoint.marks);
    if all().any(|marks| all().filter(|other| covers(other, marks)).count() > 1) {
        return Err("a new base checkpoint must replace those that it covers: the node retains an older one".to_owned());
    }
    let (summary, Some(it)) = (&seen.now.held, store.rest().single()) else { return Ok(()) };
    let absent = it.checkpoint.absent.contains(&seen.cx.me);
    let notice = Notice::Pruned { checkpoint: it.checkpoint.digest(), absent };
    if !it.is_signed(remembered) || !it.is_stable(&electorate(store, it)) {
        return Err("a base checkpoint must have all required signatures: the node applied one that does not".to_owned());
    }
    if !seen.step.has(&notice) || summary.rests_on != checkpoint::name(&summary.marks) {
        return Err("a node must report the base checkpoint that it has applied: it reports a different one".to_owned());
    }
    Ok(())
}
