//! Checks that a node syncs early, ahead of the periodic sync every 30 s, as
//! `docs/protocols/sync.md` and `transfer.md` require.
//!
//! - It syncs with the peers named in a sync command.
//! - It syncs with all peers when it has gained entries that it does not push, is far behind, has
//!   given up on a gap, has pruned, or has more free space. Peers whose last sync failed are
//!   exempt.

use std::collections::BTreeSet;

use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{NodeId, Time};
use quorate_core::membership::State;
use quorate_core::node::{Command, Message, Notice};
use quorate_core::spread::MAX_NEWS;
use quorate_core::sync::{OFFER_GAP_MS, SESSION_TIMEOUT_MS};

use super::gossip::{announced_heights, prefix};
use super::{Cause, StepContext, Verdict};

/// Deadline for starting a sync, in milliseconds. A running session may have to time out first.
const SOON_MS: u64 = SESSION_TIMEOUT_MS + OFFER_GAP_MS;

/// The syncs that a node owes, with deadline and reason, and the peers whose last sync failed.
#[derive(Clone, Debug, Default)]
pub(super) struct Syncing {
    owed: SortedMap<NodeId, (Time, &'static str)>,
    failed: BTreeSet<NodeId>,
}

impl Syncing {
    pub(super) fn judge(&mut self, seen: &StepContext<'_>) -> Verdict {
        let by = seen.cx.now.after_ms(SOON_MS);
        if let Cause::Asked(Command::Sync(with)) = seen.cause {
            for peer in seen.staying().filter(|peer| with.is_none_or(|with| with == *peer)) {
                self.owed.entry(peer).or_insert((by, "was asked to"));
            }
        } else if let Some(why) = reason(seen) {
            for peer in seen.staying().filter(|peer| !self.failed.contains(peer)) {
                self.owed.entry(peer).or_insert((by, why));
            }
        }
        for notice in seen.step.notices() {
            match notice {
                Notice::InSync(peer) => drop(self.failed.remove(peer)),
                Notice::SyncFailed { peer, .. } | Notice::Closed(peer) => {
                    self.owed.remove(peer);
                    self.failed.insert(*peer);
                }
                _ => {}
            }
        }
        let synced = if let Cause::Synced(peer) = seen.cause { Some(peer) } else { None };
        seen.step.syncs_with.iter().chain(synced).for_each(|peer| _ = self.owed.remove(peer));
        match self.owed.iter().find(|(_, (by, _))| seen.is_tick() && *by <= seen.cx.now) {
            Some((peer, (_, why))) => Err(format!(
                "a node must sync promptly when it has a reason: it did not sync with {peer:?} although it {why}"
            )),
            None => Ok(()),
        }
    }
}

/// Returns the reason why the node must sync with all peers, if there is one.
fn reason(seen: &StepContext<'_>) -> Option<&'static str> {
    let (was, now) = (seen.was, seen.now);
    if seen.step.prunes() || was.room.is_some() && was.room != now.room {
        return Some("has pruned, or its free space has changed");
    }
    if seen.step.notices().any(|it| matches!(it, Notice::Unfilled { .. })) {
        return Some("has given up on a gap");
    }
    let chains = now.held.chains.iter().filter(|_| seen.store_changed());
    let new: u64 = chains.map(|(of, it)| it.height.saturating_sub(was.held.chain(of).held)).sum();
    if seen.is_tick() && new > seen.step.stored.len() as u64 {
        return Some("has applied orphans");
    }
    let (_, message) = seen.received().filter(|(peer, _)| seen.stays(peer))?;
    let is_far = |(of, height): &_| {
        let mut members = now.held.members.iter().filter(|(_, state, _)| *state == State::Active);
        let chain = members.find(|(id, ..)| prefix(id) == *of).map(|(id, ..)| now.held.chain(id));
        chain.is_some_and(|it| it.cut.is_none() && *height > it.height + MAX_NEWS::get() as u64)
    };
    match message {
        Message::Transfer(_) => (new > 0).then_some("has received a page of new entries"),
        Message::News(_) if seen.is_large(now) || seen.open.len() < 2 => None,
        Message::News(_) => {
            (new > MAX_NEWS::get() as u64).then_some("has gained more entries than it pushes")
        }
        _ if now.room.is_some() || now.awaits_snapshot => None,
        _ => announced_heights(message).iter().any(is_far).then_some("is far behind"),
    }
}
