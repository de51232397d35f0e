//! When a node compares stores with its peers, without waiting for the half minute after which it does so anyhow: by
//! `docs/protocols/sync.md` and `transfer.md`.
//!
//! - With whom it is asked to.
//! - With all, when it has come to hold what it does not push, is far behind, has given up a gap, has pruned or has more room; but
//!   for those with whom the last sync has failed.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::machine::{NodeId, Time};
use quorate_core::membership::State;
use quorate_core::node::{Command, Message, Notice};
use quorate_core::spread::MAX_NEWS;
use quorate_core::sync::{OFFER_GAP_MS, SESSION_TIMEOUT_MS};

use super::news::{prefix, words};
use super::{Cause, Seen, Verdict};

/// So soon, in milliseconds: a session that is under way may have to fail first.
const SOON_MS: u64 = SESSION_TIMEOUT_MS + OFFER_GAP_MS;

/// With whom it is to sync, by when and why; and with whom it has failed.
#[derive(Clone, Debug, Default)]
pub(super) struct Syncing {
    owed: BTreeMap<NodeId, (Time, &'static str)>,
    failed: BTreeSet<NodeId>,
}

impl Syncing {
    pub(super) fn judge(&mut self, seen: &Seen<'_>) -> Verdict {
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
        let heard = if let Cause::Synced(peer) = seen.cause { Some(peer) } else { None };
        seen.step.syncs_with.iter().chain(heard).for_each(|peer| _ = self.owed.remove(peer));
        match self.owed.iter().find(|(_, (by, _))| seen.is_tick() && *by <= seen.cx.now) {
            Some((peer, (_, why))) => Err(format!("does not sync with {peer:?}, and {why}")),
            None => Ok(()),
        }
    }
}

/// Why it is to sync with all.
fn reason(seen: &Seen<'_>) -> Option<&'static str> {
    let (was, now) = (seen.was, seen.now);
    if seen.step.prunes() || was.room.is_some() && was.room != now.room {
        return Some("has pruned, or has other room");
    }
    if seen.step.notices().any(|it| matches!(it, Notice::Unfilled { .. })) {
        return Some("has given up a gap");
    }
    let chains = now.held.chains.iter().filter(|_| seen.has_moved());
    let new: u64 = chains.map(|(of, it)| it.height.saturating_sub(was.held.chain(of).held)).sum();
    if seen.is_tick() && new > seen.step.stored.len() as u64 {
        return Some("holds what had waited");
    }
    let (_, message) = seen.told().filter(|(peer, _)| seen.stays(peer))?;
    let is_far = |(of, height): &_| {
        let mut members = now.held.members.iter().filter(|(_, state, _)| *state == State::Active);
        let chain = members.find(|(id, ..)| prefix(id) == *of).map(|(id, ..)| now.held.chain(id));
        chain.is_some_and(|it| it.cut.is_none() && *height > it.height + MAX_NEWS as u64)
    };
    match message {
        Message::Transfer(_) => (new > 0).then_some("has got a page"),
        Message::News(_) if seen.is_large(now) || seen.open.len() < 2 => None,
        Message::News(_) => (new > MAX_NEWS as u64).then_some("holds much that is new"),
        _ if now.room.is_some() || now.awaits_snapshot => None,
        _ => words(message).iter().any(is_far).then_some("is far behind"),
    }
}
