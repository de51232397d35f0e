//! What a node does about a checkpoint that waits for signatures: by `docs/protocols/checkpoint.md`.
//!
//! - The latest proposal and each of its signatures are passed on at once; it is told to whoever comes, and now and then again.
//! - The node signs as soon as it holds all that is settled, and rests on it as soon as all have; neither any sooner.
//! - In a large mesh it does not pass over who has signed.

use quorate_core::checkpoint::{self, Certificate, Electorate, Message as Said, RETRY_MS, covers};
use quorate_core::hash::Hash;
use quorate_core::hlc::MAX_DRIFT_MS;
use quorate_core::identity::Signature;
use quorate_core::machine::{NodeId, Time, WallTime};
use quorate_core::node::{Command, Message, Notice};
use quorate_core::store::{Readers, Store};

use super::{Cause, Seen, Verdict};
use crate::memo::remembered;

/// The proposal that it has taken up. What it proposes or signs while nobody is there shows when somebody comes.
#[derive(Clone, Debug, Default)]
pub(super) struct Signing(Option<Pending>);

#[derive(Clone, Debug)]
struct Pending {
    certificate: Certificate,
    digest: Hash,
    /// By when it is told again.
    again: Time,
    /// Whether it could have signed or rested in its last step.
    is_due: bool,
}

impl Signing {
    pub(super) fn judge(&mut self, seen: &Seen<'_>, store: &Store) -> Verdict {
        let mut is_stirred = seen.has_moved() || seen.was.opens;
        if let Some((from, Message::Checkpoint(said))) = seen.told() {
            is_stirred = true;
            self.hear(seen, from, said)?;
        }
        self.judge_telling(seen)?;
        for (_, said) in seen.step.of_checkpoints() {
            is_stirred = true;
            match (said, &mut self.0) {
                (Said::Proposed(it), Some(known))
                    if known.certificate.checkpoint == it.checkpoint =>
                {
                    it.signatures.iter().for_each(|(by, it)| _ = known.certificate.add(*by, *it));
                }
                (Said::Proposed(it), Some(known))
                    if seen.is_tick()
                        && it
                            .checkpoint
                            .absent
                            .iter()
                            .any(|it| known.certificate.has_signed(it)) =>
                {
                    return Err("passes over somebody who has just signed".to_owned());
                }
                (Said::Proposed(it), _) => self.take_up(seen, it),
                (Said::Signed { checkpoint, by, signature }, Some(known))
                    if known.digest == *checkpoint =>
                {
                    let signs = known.certificate.add(*by, *signature) && *by == seen.cx.me;
                    if signs && !counts_for(seen, store, &known.certificate) {
                        return Err("signs for what it does not hold, or has cut off".to_owned());
                    }
                }
                _ => {}
            }
        }
        let rest = &seen.now.held.marks;
        self.0.take_if(|pending| {
            let marks = &pending.certificate.checkpoint.marks;
            covers(rest, marks)
                || !covers(marks, rest)
                || seen.step.prunes() && seen.open.is_empty()
        });
        let Some(pending) = self.0.as_mut().filter(|_| !seen.open.is_empty()) else {
            return Ok(());
        };
        if is_stirred || pending.is_due || matches!(seen.cause, Cause::Asked(Command::Prune { .. }))
        {
            // What is read last in a step is looked at in the next.
            let was_due = pending.is_due && !seen.step.has(&Notice::Unsealed);
            let owed = owed(seen, store, &pending.certificate);
            if let (true, Some(owed)) = (was_due, owed) {
                return Err(format!("does not {owed} a checkpoint, though it could"));
            }
            pending.is_due = owed.is_some();
        }
        seen.wakes_by(pending.again, "to tell a proposal again")
    }

    fn take_up(&mut self, seen: &Seen<'_>, certificate: &Certificate) {
        let (certificate, again) = (certificate.clone(), seen.cx.now.after_ms(RETRY_MS));
        let digest = certificate.checkpoint.digest();
        self.0 = Some(Pending { certificate, digest, again, is_due: false });
    }

    fn hear(&mut self, seen: &Seen<'_>, from: NodeId, said: &Said) -> Verdict {
        match (said, &mut self.0) {
            (Said::Signed { checkpoint, by, signature }, Some(known))
                if known.digest == *checkpoint && !known.certificate.has_signed(by) =>
            {
                let is_true = checkpoint::is_signed_by(checkpoint, &(*by, *signature), remembered);
                if is_true != seen.stays(&from) && !seen.step.prunes() {
                    return Err(format!("is told a signature that is true: {is_true}, and errs"));
                }
                if is_true { known.add(seen, from, (*by, *signature)) } else { Ok(()) }
            }
            (Said::Proposed(_), _) if !seen.stays(&from) => Ok(()),
            (Said::Proposed(it), Some(known)) if known.certificate.checkpoint == it.checkpoint => {
                it.signatures.iter().try_for_each(|signature| known.add(seen, from, *signature))
            }
            (Said::Proposed(it), _) => self.hear_proposal(seen, from, it),
            _ => Ok(()),
        }
    }

    /// It is told of another proposal than its own.
    fn hear_proposal(&mut self, seen: &Seen<'_>, from: NodeId, it: &Certificate) -> Verdict {
        let (marks, rest) = (&it.checkpoint.marks, &seen.was.held.marks);
        let is_of_use = covers(marks, rest) && !covers(rest, marks);
        let is_of_use = is_of_use && it.checkpoint.at.0 <= seen.cx.wall.0 + MAX_DRIFT_MS;
        let knows_later = proposed(seen, from).any(|known| rank(known) > rank(it));
        let is_later = self.0.as_ref().is_none_or(|known| rank(&known.certificate) < rank(it));
        if is_of_use && !is_later && !knows_later {
            return Err(format!("does not tell {from:?} of a later proposal"));
        }
        let takes = is_of_use && !knows_later;
        let is_told = |peer| proposed(seen, peer).any(|told| told.checkpoint == it.checkpoint);
        if let Some(peer) = seen.staying().find(|peer| *peer != from && is_told(*peer) != takes) {
            return Err(format!("is to pass on a proposal: {takes}, and errs with {peer:?}"));
        }
        if takes {
            self.take_up(seen, it);
        }
        Ok(())
    }

    fn judge_telling(&mut self, seen: &Seen<'_>) -> Verdict {
        let Some(pending) = &mut self.0 else { return Ok(()) };
        let is_due = seen.is_tick() && pending.again <= seen.cx.now;
        let mut owed = seen.come().chain(seen.staying().filter(|_| is_due));
        if let Some(peer) = owed.find(|peer| proposed(seen, *peer).next().is_none()) {
            return Err(format!("does not tell {peer:?} of the proposal that waits"));
        }
        let tells = || seen.staying().all(|peer| proposed(seen, peer).next().is_some());
        if is_due || seen.come().next().is_some() || seen.is_tick() && tells() {
            pending.again = seen.cx.now.after_ms(RETRY_MS);
        }
        Ok(())
    }
}

impl Pending {
    /// `from` tells of a true signature.
    fn add(
        &mut self,
        seen: &Seen<'_>,
        from: NodeId,
        (by, signature): (NodeId, Signature),
    ) -> Verdict {
        if !self.certificate.add(by, signature) {
            return Ok(());
        }
        let signed = Message::Checkpoint(Said::Signed { checkpoint: self.digest, by, signature });
        match seen.staying().find(|it| *it != from && !seen.sent_to(*it).any(|it| *it == signed)) {
            Some(peer) => Err(format!("does not pass on a signature to {peer:?}")),
            None => Ok(()),
        }
    }
}

/// Whether it holds all that a checkpoint settles, and all of that counts.
fn counts_for(seen: &Seen<'_>, store: &Store, it: &Certificate) -> bool {
    let marks = &it.checkpoint.marks;
    let counts = marks.iter().all(|mark| store.tip(&mark.author).height >= mark.height);
    counts && store.holds(marks) && !seen.now.held.lacks()
}

/// What it could do about a checkpoint, and has not.
fn owed(seen: &Seen<'_>, store: &Store, it: &Certificate) -> Option<&'static str> {
    let (me, marks) = (seen.cx.me, &it.checkpoint.marks);
    if seen.now.opens || seen.now.held.lacks() || !store.holds(marks) {
        return None;
    }
    let electorate = electorate(store, it);
    let is_confirmed = match store.readers_of(marks) {
        Readers::This if it.is_stable(&electorate) => return Some("rest on"),
        Readers::This => true,
        Readers::Others(readers) => readers.iter().any(|reader| it.has_signed(reader)),
    };
    let is_asked = electorate.contains(&me) && !seen.setup.keeps && !it.has_signed(&me);
    (is_confirmed && is_asked && counts_for(seen, store, it)).then_some("sign")
}

pub(super) fn electorate(store: &Store, it: &Certificate) -> Electorate {
    let marks = &it.checkpoint.marks;
    Electorate::of(store.founding().founder, marks, &store.stated(marks))
}

/// The proposals that go to `peer`.
fn proposed<'a>(seen: &'a Seen<'_>, peer: NodeId) -> impl Iterator<Item = &'a Certificate> {
    seen.step.of_checkpoints().filter_map(move |(to, said)| match said {
        Said::Proposed(it) if to == peer => Some(it),
        _ => None,
    })
}

fn rank(it: &Certificate) -> (WallTime, Hash) {
    (it.checkpoint.at, it.checkpoint.digest())
}
