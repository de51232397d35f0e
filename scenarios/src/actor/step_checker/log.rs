//! Checks how a node uses its record log, against `docs/protocols/log.md`, `sealing.md` and
//! `orphans.md`.
//!
//! - No effect that a crash could invalidate is released before fsync. The base checkpoint is
//!   written before any record is deleted, and the last record is never deleted.
//! - A record that cannot be read as an entry is reported. The node offers no index snapshot while
//!   entries are missing or it is fetching a store snapshot.
//! - A damaged record is retained, as a warning for the next start, exactly until the node may
//!   write again.
//! - The node reads encrypted entries while it has some to decrypt, and reports when it has
//!   finished.
//! - The node sets a timer for entries that are waiting.

use std::collections::BTreeSet;

use quorate_core::machine::sorted::SortedMap;
use quorate_core::node::{Body, Command, Event, Notice, UNPARK_MS};
use quorate_core::store::Store;

use super::{Cause, StepContext, Verdict};

/// The node's outstanding log reads, and the damage found so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Log {
    /// Record positions by request id. The lists are emptied when pruning moves the records.
    reads: SortedMap<u64, Vec<u64>>,
    is_damaged: bool,
    /// Positions of the records that were damaged at startup. Cleared once the node may write.
    pub(super) holes: BTreeSet<u64>,
}

impl Log {
    /// Checks one step. `is_whole` is whether the node knows enough of its own chain to write.
    pub(super) fn judge(
        &mut self,
        seen: &StepContext<'_>,
        store: &Store,
        is_whole: Option<bool>,
    ) -> Verdict {
        self.judge_holes(seen, store, is_whole)?;
        if let Some(hurried) = &seen.step.released_early {
            return Err(format!(
                "effects that depend on stored state must wait for fsync: {hurried} was released immediately"
            ));
        }
        if let Cause::Asked(Command::Bodies { ticket, bodies }) = seen.cause {
            let positions = self.reads.remove(ticket).unwrap_or_default();
            let mut lost = positions
                .iter()
                .zip(bodies)
                .filter(|(_, it)| it.as_ref().is_none_or(|it| it.is_empty()));
            if let Some((position, _)) = lost.find(|(at, _)| !seen.step.has(&Notice::Damaged(**at)))
            {
                return Err(format!(
                    "a node must report unreadable records: it did not report the damaged record at position {position}"
                ));
            }
        }
        let was_damaged = std::mem::replace(&mut self.is_damaged, false);
        self.judge_events(seen)?;
        let is_news = self.is_damaged || seen.store_changed() || matches!(seen.cause, Cause::Start);
        self.is_damaged |= was_damaged || seen.setup.is_damaged;
        let lacks = self.is_damaged || seen.now.held.has_lost_entries() || seen.now.awaits_snapshot;
        if is_news && lacks && seen.node.image().is_some() {
            return Err(
                "a node must not offer an index snapshot of an incomplete log: it offered one"
                    .to_owned(),
            );
        }
        if seen.now.opens && self.reads.is_empty() {
            return Err(
                "a node with entries to decrypt must read them: it has no read outstanding"
                    .to_owned(),
            );
        }
        if seen.was.opens && !seen.now.opens && !seen.step.has(&Notice::Unsealed) {
            return Err(
                "a node must report when decryption has finished: it emitted no `Unsealed` notice"
                    .to_owned(),
            );
        }
        if store.orphans().parked() > 0 {
            seen.wakes_by(
                seen.cx.now.after_ms(UNPARK_MS),
                "to retry entries with future timestamps",
            )?;
        }
        store.orphans().expires_at().map_or(Ok(()), |at| seen.wakes_by(at, "to expire orphans"))
    }

    fn judge_holes(
        &mut self,
        seen: &StepContext<'_>,
        store: &Store,
        is_whole: Option<bool>,
    ) -> Verdict {
        let must_go = is_whole == Some(true) && !store.shelters_own();
        for hole in &self.holes {
            let is_deleted = seen.step.events.contains(&Event::Forget(*hole));
            let is_last = hole + 1 == seen.node.next_record();
            if is_deleted && is_whole == Some(false) || !is_deleted && must_go && !is_last {
                return Err(format!(
                    "a damaged record must be deleted exactly when the node may write again: may \
                     write: {is_whole:?}; deleted the record at position {hole}: {is_deleted}"
                ));
            }
        }
        self.holes.retain(|_| is_whole == Some(false));
        Ok(())
    }

    fn judge_events(&mut self, seen: &StepContext<'_>) -> Verdict {
        let mut is_written = !seen.step.prunes();
        for event in &seen.step.events {
            match event {
                Event::Read { ticket, positions }
                    if self.reads.insert(*ticket, positions.clone()).is_some() =>
                {
                    return Err(format!(
                        "outstanding log reads must have distinct request ids: id {ticket} is used twice"
                    ));
                }
                Event::Notice(Notice::Pruned { .. }) => {
                    self.reads.values_mut().for_each(Vec::clear);
                }
                Event::Notice(Notice::Damaged(_)) => self.is_damaged = true,
                Event::Replace(record) => is_written = matches!(record.body, Body::Rest(_)),
                Event::Forget(position)
                    if !is_written || position + 1 >= seen.node.next_record() =>
                {
                    return Err(format!(
                        "a node must write its base checkpoint before deleting records, and never \
                         delete the last record: it deleted the record at position {position}"
                    ));
                }
                _ => {}
            }
        }
        if is_written {
            Ok(())
        } else {
            Err("a node that prunes must write its base checkpoint: it did not".to_owned())
        }
    }
}
