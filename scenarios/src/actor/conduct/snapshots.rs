//! How a node comes by a snapshot, and serves one: by `docs/protocols/checkpoint.md`.
//!
//! - It asks for that of a stable checkpoint which it lacks, if there is room, and for each page when it has the one before.
//! - Each page has twenty seconds. Then, or if the peer goes, another is asked; when each was twice, it is given up.
//! - Where a page may answer an earlier question, nobody is blamed for what does not fit.
//! - Each part of a file is answered, and refused for the first reason that holds.
//! - What it takes up is what was signed.
//! - Who asks for what it rests on is sent a page, one at a time and no longer than a page.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::checkpoint::{
    Certificate, Checkpoint, LoadError, Message as Said, Page, Part, RETRY_MS, SNAPSHOT_ROUNDS,
    SnapshotError, covers, root,
};
use quorate_core::machine::{NodeId, Time};
use quorate_core::node::{Command, Event, Message, Notice};
use quorate_core::store::Store;
use quorate_core::transfer::{PAGE_BYTES, PAGE_ENTRIES};

use super::{Cause, Seen, Verdict};
use crate::memo::remembered;

/// A log takes no more of an entry besides its own bytes.
const RECORD_BYTES: u64 = 128;

/// What is on its way to it, and from it.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshots {
    coming: Option<Coming>,
    /// Who has been asked for a page and has sent none.
    asked: BTreeSet<NodeId>,
    /// For whom a page is being read, by ticket, and whether it is of what the node still rests on.
    served: BTreeMap<u64, (NodeId, bool)>,
}

#[derive(Clone, Debug)]
struct Coming {
    of: Checkpoint,
    /// Who sends it: the node itself, if it is a file.
    from: NodeId,
    until: Time,
    /// How often in a row nothing has come.
    silent: usize,
    /// Whether somebody was asked for it who had not answered the question before.
    is_mixed: bool,
}

impl Snapshots {
    pub(super) fn judge(&mut self, seen: &Seen<'_>, store: &Store) -> Verdict {
        self.judge_serving(seen, store)?;
        let mut said = seen.step.of_checkpoints();
        let asked = said.find(|(_, said)| matches!(said, Said::Want { .. })).map(|(to, _)| to);
        match (seen.cause, seen.told()) {
            (Cause::Asked(Command::Load { part, .. }), _) => self.judge_file(seen, store, part)?,
            (_, Some((from, Message::Checkpoint(Said::Stable(it))))) if seen.stays(&from) => {
                self.judge_asking(seen, store, &it.checkpoint, asked)?;
            }
            (_, Some((from, Message::Checkpoint(Said::Page(page))))) => {
                self.judge_page(seen, from, page, asked == Some(from))?;
            }
            _ => {}
        }
        self.judge_silence(seen)?;
        seen.gone().for_each(|peer| _ = self.asked.remove(&peer));
        for (peer, said) in seen.step.of_checkpoints() {
            if let (Said::Want { .. }, Some(coming)) = (said, &mut self.coming) {
                coming.is_mixed |= !self.asked.insert(peer);
            }
        }
        if let (true, Some(it)) = (is_taken(seen), store.rest().single())
            && root(&store.lasting(&it.checkpoint.marks)) != it.checkpoint.root
        {
            return Err("takes up a snapshot that is not what was signed".to_owned());
        }
        self.coming.take_if(|_| !seen.now.awaits_snapshot);
        let Some(coming) = &self.coming else { return Ok(()) };
        if seen.step.prunes() && covers(&seen.now.held.marks, &coming.of.marks) {
            return Err("goes on with the snapshot of what it rests on already".to_owned());
        }
        let is_told = matches!(seen.cause, Cause::Asked(Command::Full(_)));
        if is_told && !may_fit(seen, store, &coming.of) {
            return Err("goes on with a snapshot for which there is no room".to_owned());
        }
        seen.wakes_by(coming.until, "to ask another for a snapshot")
    }

    fn judge_page(&mut self, seen: &Seen<'_>, from: NodeId, page: &Page, asks: bool) -> Verdict {
        self.asked.remove(&from);
        let coming = self.coming.as_mut().filter(|it| (it.from, it.of.root) == (from, page.root));
        let (goes_on, blames) = (asks || is_taken(seen), !seen.stays(&from));
        let is_right = match &coming {
            None => !goes_on && !blames && seen.step.records == 0,
            Some(coming) if coming.is_mixed => goes_on || !blames,
            Some(_) => goes_on || blames,
        };
        coming.into_iter().filter(|_| goes_on).for_each(|coming| coming.goes_on(seen));
        if !is_right {
            return Err(format!(
                "is sent a page by {from:?}; goes on: {goes_on}, blames: {blames}"
            ));
        }
        let is_refused = seen.was.awaits_snapshot && !seen.now.awaits_snapshot;
        if is_refused { judge_asking_anew(seen) } else { Ok(()) }
    }

    /// It hears of a stable checkpoint.
    fn judge_asking(
        &mut self,
        seen: &Seen<'_>,
        store: &Store,
        of: &Checkpoint,
        asked: Option<NodeId>,
    ) -> Verdict {
        let held = &seen.was.held;
        let is_next =
            |it: &Coming| covers(&of.marks, &it.of.marks) && !covers(&it.of.marks, &of.marks);
        let is_new = !covers(&held.marks, &of.marks) || held.lacks();
        let is_new = is_new && self.coming.as_ref().is_none_or(is_next);
        let needs = of.bytes.saturating_add(RECORD_BYTES.saturating_mul(of.entries));
        let fits = seen.now.room.is_none_or(|room| needs <= room);
        match asked {
            Some(from) if is_new && may_fit(seen, store, of) => self.begin(seen, of, from),
            Some(_) => return Err("asks for a snapshot that is of no use, or too long".to_owned()),
            None if is_new && fits && !seen.step.prunes() => {
                return Err("does not ask for a snapshot that it lacks".to_owned());
            }
            None => {}
        }
        Ok(())
    }

    fn begin(&mut self, seen: &Seen<'_>, of: &Checkpoint, from: NodeId) {
        let until = seen.cx.now.after_ms(RETRY_MS);
        self.coming = Some(Coming { of: of.clone(), from, until, silent: 0, is_mixed: false });
    }

    /// Who sends it is silent, or has gone.
    fn judge_silence(&mut self, seen: &Seen<'_>) -> Verdict {
        let Some(coming) = &mut self.coming else { return Ok(()) };
        let (from, now, goes_on) = (coming.from, seen.cx.now, seen.now.awaits_snapshot);
        let is_silent = seen.is_tick() && coming.until <= now;
        let said = seen.step.has(&Notice::SnapshotRefused { from, error: SnapshotError::Silent });
        if said != is_silent {
            return Err(format!(
                "takes {from:?} for silent: {said}; it has until {:?}",
                coming.until
            ));
        }
        if is_silent {
            coming.silent += 1;
            let peers = seen.there().count();
            let is_over =
                from == seen.cx.me || peers > 0 && coming.silent >= SNAPSHOT_ROUNDS * peers;
            if is_over == goes_on {
                return Err(format!("has asked {peers} peers {} times: {goes_on}", coming.silent));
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
            return Err(format!("asks nobody else for a snapshot than {from:?}"));
        }
        if goes_on { Ok(()) } else { judge_asking_anew(seen) }
    }

    fn judge_file(&mut self, seen: &Seen<'_>, store: &Store, part: &Part) -> Verdict {
        let answer = seen.step.told.iter().find_map(|event| match event {
            Event::Loaded { result, .. } => Some(*result),
            _ => None,
        });
        let answer = answer.ok_or("does not answer whoever brings a file")?;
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
            return Err(format!("answers {answer:?} to a part of a file, and was to: {refusal:?}"));
        }
        let awaits = match (part, answer) {
            (Part::End, _) | (Part::Page(_), Err(_)) => was_fetching,
            (_, Ok((here, all))) if (here == all) != is_taken(seen) => {
                return Err(format!("has {here} of {all} entries of a file, and errs"));
            }
            (_, Ok((here, all))) => here < all,
            (Part::Of(_), Err(_)) => !is_bad && seen.was.awaits_snapshot,
        };
        if awaits != seen.now.awaits_snapshot {
            return Err(format!("answers {answer:?}, and is to await a snapshot: {awaits}"));
        }
        match (part, answer) {
            (Part::Of(it), Ok(_)) => self.begin(seen, &it.checkpoint, seen.cx.me),
            (Part::Page(_), Ok(_)) => file.into_iter().for_each(|file| file.goes_on(seen)),
            _ => {}
        }
        if was_loading && !awaits { judge_asking_anew(seen) } else { Ok(()) }
    }

    fn judge_serving(&mut self, seen: &Seen<'_>, store: &Store) -> Verdict {
        if let Cause::Asked(Command::Bodies { ticket, .. }) = seen.cause
            && let Some((peer, true)) = self.served.remove(ticket)
        {
            let is_damaged = seen.step.notices().any(|it| matches!(it, Notice::Damaged(_)));
            let sends = seen.sent_to(peer).any(Message::is_page);
            if seen.stays(&peer) && sends == is_damaged {
                return Err(format!("has read a page for {peer:?}, and sends it: {sends}"));
            }
        }
        for (_, said) in seen.step.of_checkpoints() {
            let Said::Page(Page { entries, .. }) = said else { continue };
            let but_one: usize = entries.iter().rev().skip(1).map(|(entry, _)| entry.len()).sum();
            if entries.len() > PAGE_ENTRIES || but_one >= PAGE_BYTES {
                return Err("sends more of a snapshot at once than a page".to_owned());
            }
        }
        if seen.step.prunes() {
            self.served.values_mut().for_each(|(_, is_current)| *is_current = false);
        } else if let Some((peer, Message::Checkpoint(Said::Want { root, .. }))) = seen.told() {
            let has = store.rest().single().is_some_and(|it| it.checkpoint.root == *root);
            let is_served = self.served.values().any(|(to, _)| *to == peer);
            match seen.step.reads().next() {
                Some(_) if self.served.values().any(|it| *it == (peer, true)) => {
                    return Err(format!("reads two pages for {peer:?} at once"));
                }
                Some(ticket) => drop(self.served.insert(ticket, (peer, true))),
                None if has && !is_served && !seen.now.held.lacks() => {
                    return Err(format!("does not send {peer:?} what it rests on"));
                }
                None => {}
            }
        }
        Ok(())
    }
}

impl Coming {
    fn goes_on(&mut self, seen: &Seen<'_>) {
        (self.until, self.silent) = (seen.cx.now.after_ms(RETRY_MS), 0);
    }
}

/// No snapshot is on its way any more: whoever rests on something else is to say so.
fn judge_asking_anew(seen: &Seen<'_>) -> Verdict {
    let asks = |peer| {
        seen.step.of_checkpoints().any(|(to, it)| to == peer && matches!(it, Said::Rests(_)))
    };
    match seen.staying().find(|peer| !asks(*peer)) {
        Some(peer) => Err(format!("is done with a snapshot, and does not ask {peer:?} anew")),
        None => Ok(()),
    }
}

fn is_taken(seen: &Seen<'_>) -> bool {
    seen.step.notices().any(|it| matches!(it, Notice::SnapshotTaken { .. }))
}

/// Who holds all that is settled needs no room for it.
fn may_fit(seen: &Seen<'_>, store: &Store, of: &Checkpoint) -> bool {
    seen.now.room.is_none_or(|room| of.bytes <= room || store.holds(&of.marks))
}

/// What is wrong with the beginning of a file.
fn refusal(seen: &Seen<'_>, store: &Store, it: &Certificate) -> Option<LoadError> {
    let (of, held) = (&it.checkpoint, &seen.was.held);
    if of.store != store.id() {
        Some(LoadError::OtherStore(of.store))
    } else if covers(&held.marks, &of.marks) && !held.lacks() {
        Some(LoadError::NothingNew)
    } else {
        (!of.is_well_formed() || !it.is_signed(remembered)).then_some(LoadError::Damaged)
    }
}
