//! What a node owes a peer that asks or brings something: by `docs/protocols/transfer.md` and `sigchain.md`.
//!
//! - A page is acknowledged after what it brought was written down; by a node without room it is not.
//! - Who asks for entries is sent them, or told that they are not held. An author is not told so while a later entry of its own
//!   waits here.
//! - Its side of a fork is read for a few peers at a time, once for each, and sent.
//! - The proof of a fork goes to all peers at once. Who has forked itself votes no more.

use std::collections::BTreeMap;

use quorate_core::machine::NodeId;
use quorate_core::node::{Command, MAX_STORIES, Message, Notice};
use quorate_core::store::Store;
use quorate_core::{gap, hunt, transfer};

use super::{Cause, Seen, Verdict};

/// For whom its side of a fork is being read, by ticket.
#[derive(Clone, Debug, Default)]
pub(super) struct Serving(BTreeMap<u64, NodeId>);

impl Serving {
    pub(super) fn judge(&mut self, seen: &Seen<'_>, store: &Store) -> Verdict {
        judge_forks(seen)?;
        self.judge_stories(seen, store)?;
        judge_answer(seen, store)
    }

    fn judge_stories(&mut self, seen: &Seen<'_>, store: &Store) -> Verdict {
        if let Cause::Asked(Command::Bodies { ticket, .. }) = seen.cause
            && let Some(peer) = self.0.remove(ticket).filter(|peer| seen.stays(peer))
            && !seen.step.notices().any(|it| matches!(it, Notice::Damaged(_)))
            && !seen.sent_to(peer).any(|it| matches!(it, Message::Hunt(_)))
        {
            return Err(format!("has read its side of a fork, and does not tell {peer:?}"));
        }
        if seen.step.prunes() {
            self.0.clear();
        } else if let Some((peer, Message::Hunt(hunt::Message::Points { author, points }))) =
            seen.told()
        {
            let answer = store.chains().of(author).map(|chain| hunt::answer(chain, points));
            let may = self.0.len() < MAX_STORIES && self.0.values().all(|to| *to != peer);
            let (read, answers) = (seen.step.reads().next(), seen.sent_to(peer).next().is_some());
            match answer {
                Some(hunt::Answer::Found(_)) if read.is_some() != may => {
                    return Err(format!("may read its side of a fork: {may}, and errs"));
                }
                Some(hunt::Answer::Found(_)) => self.0.extend(read.map(|ticket| (ticket, peer))),
                Some(hunt::Answer::Points(_)) if !answers => {
                    return Err(format!("does not help {peer:?} to find a fork"));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn judge_answer(seen: &Seen<'_>, store: &Store) -> Verdict {
    let Some((peer, message)) = seen.told().filter(|(peer, _)| seen.stays(peer)) else {
        return Ok(());
    };
    let says = |message: Message| seen.sent_to(peer).any(|it| *it == message);
    match *message {
        Message::Transfer(transfer::Message::Page { serial, .. }) => {
            let is_taken = says(Message::Transfer(transfer::Message::Ack { serial }));
            if is_taken != seen.now.room.is_none() {
                return Err(format!("has room for {:?}; takes a page: {is_taken}", seen.now.room));
            }
            let is_early = seen.step.acknowledged_at.is_some_and(|at| at < seen.step.stored.len());
            if is_early && !seen.step.prunes() {
                return Err("acknowledges a page before it writes it down".to_owned());
            }
        }
        Message::Gap(gap::Message::Want { author, from, to })
            if (1..=to).contains(&from) && !store.is_settled(&author, from) =>
        {
            let denies = says(Message::Gap(gap::Message::NotHeld { author, from }));
            let is_held = from <= store.tip(&author).height;
            let waits = author == peer && store.orphans().of(author, from).next().is_some();
            if denies == (is_held || waits) {
                return Err(format!("denies that it has {from} of {author:?} or more: {denies}"));
            }
            let is_queued = || seen.node.peers().iter().any(|it| it.node == peer && it.backlog > 0);
            if is_held && seen.step.reads().next().is_none() && !is_queued() {
                return Err(format!("does not send {from} of {author:?} to who asks for it"));
            }
        }
        _ => {}
    }
    Ok(())
}

fn judge_forks(seen: &Seen<'_>) -> Verdict {
    for notice in seen.step.notices() {
        let Notice::Forked(fork) = notice else { continue };
        let is_told = |peer| seen.sent_to(peer).any(|it| matches!(it, Message::Proof(_)));
        if let Some(peer) =
            seen.staying().find(|it| Some(*it) != seen.cause.peer() && !is_told(*it))
        {
            return Err(format!("does not tell {peer:?} of {fork:?}"));
        }
        let (me, cluster) = (seen.cx.me, seen.node.cluster());
        if fork.author == me && cluster.counts(&me) && cluster.stands_aside().is_none() {
            return Err("has forked its chain, and votes on".to_owned());
        }
    }
    Ok(())
}
