//! What a node asks of its log, and makes of it: by `docs/protocols/log.md`, `sealing.md` and `orphans.md`.
//!
//! - Nothing that a crash could take back leaves before the disk has it. What it rests on is written down before anything goes,
//!   and the last record never does.
//! - What is read and is no entry is reported. There is no image while something is lacking, or a snapshot is on its way.
//! - A damaged record stays until the node may write again, as a warning to the next start, and no longer.
//! - While it has sealed entries to open it reads them, and it says when that is over.
//! - It is woken for entries that wait.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::node::{Body, Command, Event, Notice, UNPARK_MS};
use quorate_core::store::Store;

use super::{Cause, Seen, Verdict};

/// What it has its host read, and has found.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    /// The positions by ticket; none, once a pruning has moved them.
    reads: BTreeMap<u64, Vec<u64>>,
    is_damaged: bool,
    /// Where the log was damaged at the start, until the node may write.
    pub(super) holes: BTreeSet<u64>,
}

impl Log {
    /// `is_whole` says whether it has learned enough of its own chain to write.
    pub(super) fn judge(
        &mut self,
        seen: &Seen<'_>,
        store: &Store,
        is_whole: Option<bool>,
    ) -> Verdict {
        self.judge_holes(seen, store, is_whole)?;
        if let Some(hurried) = &seen.step.hurried {
            return Err(format!("does not wait for the disk with {hurried}"));
        }
        if let Cause::Asked(Command::Bodies { ticket, bodies }) = seen.cause {
            let positions = self.reads.remove(ticket).unwrap_or_default();
            let mut lost = positions
                .iter()
                .zip(bodies)
                .filter(|(_, it)| it.as_ref().is_none_or(|it| it.is_empty()));
            if let Some((position, _)) = lost.find(|(at, _)| !seen.step.has(&Notice::Damaged(**at)))
            {
                return Err(format!("does not say that the record at {position} is damaged"));
            }
        }
        let was_damaged = std::mem::replace(&mut self.is_damaged, false);
        self.judge_events(seen)?;
        let is_news = self.is_damaged || seen.has_moved() || matches!(seen.cause, Cause::Start);
        self.is_damaged |= was_damaged || seen.setup.is_damaged;
        let lacks = self.is_damaged || seen.now.held.lacks() || seen.now.awaits_snapshot;
        if is_news && lacks && seen.node.image().is_some() {
            return Err("gives an image of a log that lacks something".to_owned());
        }
        if seen.now.opens && self.reads.is_empty() {
            return Err("has sealed entries to open, and reads none".to_owned());
        }
        if seen.was.opens && !seen.now.opens && !seen.step.has(&Notice::Unsealed) {
            return Err("does not say that what is sealed has been read".to_owned());
        }
        if store.orphans().parked() > 0 {
            seen.wakes_by(seen.cx.now.after_ms(UNPARK_MS), "for entries that wait for the clock")?;
        }
        store.orphans().expires_at().map_or(Ok(()), |at| seen.wakes_by(at, "for entries that wait"))
    }

    fn judge_holes(&mut self, seen: &Seen<'_>, store: &Store, is_whole: Option<bool>) -> Verdict {
        let must_go = is_whole == Some(true) && !store.shelters_own();
        for hole in &self.holes {
            let goes = seen.step.told.contains(&Event::Forget(*hole));
            let is_last = hole + 1 == seen.node.next_record();
            if goes && is_whole == Some(false) || !goes && must_go && !is_last {
                return Err(format!("may write: {is_whole:?}; forgets the damaged {hole}: {goes}"));
            }
        }
        self.holes.retain(|_| is_whole == Some(false));
        Ok(())
    }

    fn judge_events(&mut self, seen: &Seen<'_>) -> Verdict {
        let mut is_written = !seen.step.prunes();
        for event in &seen.step.told {
            match event {
                Event::Read { ticket, positions }
                    if self.reads.insert(*ticket, positions.clone()).is_some() =>
                {
                    return Err(format!("has two reads under the ticket {ticket}"));
                }
                Event::Notice(Notice::Pruned { .. }) => {
                    self.reads.values_mut().for_each(Vec::clear);
                }
                Event::Notice(Notice::Damaged(_)) => self.is_damaged = true,
                Event::Replace(record) => is_written = matches!(record.body, Body::Rest(_)),
                Event::Forget(position)
                    if !is_written || position + 1 >= seen.node.next_record() =>
                {
                    return Err(format!("forgets the record at {position} too soon"));
                }
                _ => {}
            }
        }
        if is_written { Ok(()) } else { Err("does not write down what it rests on".to_owned()) }
    }
}
