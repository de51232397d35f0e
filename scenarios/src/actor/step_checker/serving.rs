//! Checks a node's responses to peers' requests and pages, against `docs/protocols/transfer.md` and
//! `sigchain.md`.
//!
//! - A page is acknowledged after its entries are stored, and never by a full node.
//! - A request for entries is answered with the entries or with `NotHeld`. An author never gets
//!   `NotHeld` while a later entry of its own is an orphan here.
//! - The node reads and sends its branch of a fork for a few peers at a time, once for each.
//! - A fork proof is sent to all peers immediately. A node that has forked its own chain stops
//!   voting.

use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_core::node::{Command, MAX_STORIES, Message, Notice};
use quorate_core::store::Store;
use quorate_core::{gap, hunt, transfer};

use super::{Cause, StepContext, Verdict};

/// The peers for which the node is reading its branch of a fork, by request id.
#[derive(Clone, Debug, Default)]
pub(super) struct Serving(SortedMap<u64, NodeId>);

impl Serving {
    pub(super) fn judge(&mut self, seen: &StepContext<'_>, store: &Store) -> Verdict {
        judge_forks(seen)?;
        self.judge_stories(seen, store)?;
        judge_answer(seen, store)
    }

    fn judge_stories(&mut self, seen: &StepContext<'_>, store: &Store) -> Verdict {
        if let Cause::Asked(Command::Bodies { ticket, .. }) = seen.cause
            && let Some(peer) = self.0.remove(ticket).filter(|peer| seen.stays(peer))
            && !seen.step.notices().any(|it| matches!(it, Notice::Damaged(_)))
            && !seen.sent_to(peer).any(|it| matches!(it, Message::Hunt(_)))
        {
            return Err(format!(
                "a node must send its branch of a fork after reading it: it sent nothing to {peer:?}"
            ));
        }
        if seen.step.prunes() {
            self.0.clear();
        } else if let Some((peer, Message::Hunt(hunt::Message::Points { author, points }))) =
            seen.received()
        {
            let answer = store.chains().of(author).map(|chain| hunt::answer(chain, points));
            let may = self.0.len() < MAX_STORIES && self.0.values().all(|to| *to != peer);
            let (read, answers) = (seen.step.reads().next(), seen.sent_to(peer).next().is_some());
            match answer {
                Some(hunt::Answer::Found(_)) if read.is_some() != may => {
                    return Err(format!(
                        "a node must read its branch of a fork exactly when its limits allow: \
                         expected a read: {may}, found the opposite"
                    ));
                }
                Some(hunt::Answer::Found(_)) => self.0.extend(read.map(|ticket| (ticket, peer))),
                Some(hunt::Answer::Points(_)) if !answers => {
                    return Err(format!(
                        "a node must answer a fork bisection request: it sent nothing to {peer:?}"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn judge_answer(seen: &StepContext<'_>, store: &Store) -> Verdict {
    let Some((peer, message)) = seen.received().filter(|(peer, _)| seen.stays(peer)) else {
        return Ok(());
    };
    let was_sent = |message: Message| seen.sent_to(peer).any(|it| *it == message);
    match *message {
        Message::Transfer(transfer::Message::Page { serial, .. }) => {
            let is_taken = was_sent(Message::Transfer(transfer::Message::Ack { serial }));
            if is_taken != seen.now.room.is_none() {
                return Err(format!(
                    "a node must acknowledge a page exactly when it is not full: bytes left if \
                     full: {:?}; acknowledged: {is_taken}",
                    seen.now.room
                ));
            }
            let is_early = seen.step.acknowledged_at.is_some_and(|at| at < seen.step.stored.len());
            if is_early && !seen.step.prunes() {
                return Err(
                    "a node must store a page before acknowledging it: it acknowledged first"
                        .to_owned(),
                );
            }
        }
        Message::Gap(gap::Message::Want { author, from, to })
            if (1..=to).contains(&from) && !store.is_settled(&author, from) =>
        {
            let denies = was_sent(Message::Gap(gap::Message::NotHeld { author, from }));
            let is_held = from <= store.tip(&author).height;
            let waits = author == peer && store.orphans().of(author, from).next().is_some();
            if denies == (is_held || waits) {
                return Err(format!(
                    "a node must answer `NotHeld` exactly when it does not have the entry: for \
                     entry {from} of {author:?} it sent `NotHeld`: {denies}, expected the opposite"
                ));
            }
            let is_queued = || seen.node.peers().iter().any(|it| it.node == peer && it.backlog > 0);
            if is_held && seen.step.reads().next().is_none() && !is_queued() {
                return Err(format!(
                    "a node must send requested entries that it has: it neither read nor queued \
                     entry {from} of {author:?}"
                ));
            }
        }
        _ => {}
    }
    Ok(())
}

fn judge_forks(seen: &StepContext<'_>) -> Verdict {
    for notice in seen.step.notices() {
        let Notice::Forked(fork) = notice else { continue };
        let is_told = |peer| seen.sent_to(peer).any(|it| matches!(it, Message::Proof(_)));
        if let Some(peer) =
            seen.staying().find(|it| Some(*it) != seen.cause.peer() && !is_told(*it))
        {
            return Err(format!(
                "a fork proof must be sent to all peers: {peer:?} did not get the proof of {fork:?}"
            ));
        }
        let (me, cluster) = (seen.cx.me, seen.node.cluster());
        if fork.author == me && cluster.counts(&me) && cluster.stands_aside().is_none() {
            return Err(
                "a node that has forked its own chain must stop voting: it still votes".to_owned()
            );
        }
    }
    Ok(())
}
