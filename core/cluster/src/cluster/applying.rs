//! What becomes of committed entries: the registry takes them, in order, and who asked is told.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::Input;

use super::due::{Due, What};
use super::message::{Error, Event, Halt, Record, State};
use super::{COMPACT_BYTES, Cluster, KEEP_BYTES, Step};
use crate::log::{self, Ballot, Entry, Members, Payload, Snapshot};
use crate::registry::{Level, Origin, Proposal, Refusal, Registry, Reply};

/// A snapshot on its way: one at a time.
///
/// To encode the state takes some milliseconds for each megabyte, in which a node that did it by itself
/// would neither lead nor follow. So its host does, beside the machine, of a copy that shares all with the
/// state and costs nothing ([`Event::Encode`]); entries are applied meanwhile as ever. If the host dies
/// with it, nothing is lost: the entries are still there, and a snapshot is due again.
#[derive(Clone, Debug)]
pub(super) enum Compacting {
    /// The state as of when it was due, and how many bytes the entries had by then: it is encoded once
    /// those that came since are enough for whoever is a little behind.
    Marked { state: Registry, bytes: u64 },
    /// The host has the state as of this index.
    Encoding { ticket: u64, index: u64, bytes: u64 },
}

impl Cluster {
    pub(super) fn committed(&mut self, step: &mut Step<'_>, from: u64, entries: &[Entry]) {
        for (index, Entry { ballot, payload }) in (from..).zip(entries) {
            if self.halted.is_some() || index <= self.registry.revision() {
                continue;
            }
            self.apply(step, index, *ballot, payload);
        }
    }

    fn apply(&mut self, step: &mut Step<'_>, index: u64, ballot: Ballot, payload: &Payload) {
        let (result, origin) = match apply(&mut self.registry, index, payload, self.supported) {
            Ok(applied) => applied,
            Err(reason) => return self.halt(step, reason),
        };
        match payload {
            Payload::Level(_) => self.note_level(step),
            Payload::Noop | Payload::Blank => {}
            Payload::Members(members) => self.take_members(step, index, Members::clone(members)),
            Payload::Data(data) => self.bytes += data.len() as u64,
        }
        if let Some(Due { ballot: proposed, what }) = self.due.remove(&index) {
            self.came_to_be(
                step,
                what,
                (proposed == ballot || bug!(answer_to_another_entry)).then_some(&result),
            );
        }
        if let Some(origin) = origin {
            self.recognise(step, origin, &result);
        }
        if ballot != self.applied {
            self.applied = ballot;
            self.supersede(step, ballot);
        }
    }

    /// What was proposed came to this; or something else stands in its place.
    fn came_to_be(
        &mut self,
        step: &mut Step<'_>,
        what: What,
        result: Option<&Result<Reply, Refusal>>,
    ) {
        match what {
            What::Command(asker) => {
                let result = result.map(|result| result.clone().map_err(Error::from));
                self.answer(step, asker, result);
            }
            What::Beat(renewals) => {
                if let Some(leading) = &mut self.leading {
                    leading.beating = false;
                }
                for (asker, lease) in renewals {
                    let renewed = || self.registry.renewed(lease).map_err(Error::from);
                    let result = result.map(|_| renewed());
                    self.answer(step, asker, result);
                }
            }
            What::Change => {
                if let Some(leading) = &mut self.leading {
                    leading.changing = false;
                }
                step.unsettled = false;
            }
        }
    }

    /// An entry under a later ballot than that of the one before was applied: no entry under an earlier
    /// one follows it.
    fn supersede(&mut self, step: &mut Step<'_>, ballot: Ballot) {
        self.give_up_proposals(step, ballot);
        self.superseded(step, ballot);
    }

    /// What this node proposed under an earlier ballot than `ballot`, and has not seen applied, never will be.
    fn give_up_proposals(&mut self, step: &mut Step<'_>, ballot: Ballot) {
        let never = self.due.extract_if(.., |_, due| due.ballot < ballot);
        let never: Vec<What> = never.map(|(_, due)| due.what).collect();
        for what in never {
            self.came_to_be(step, what, None);
        }
    }

    /// The state jumps to that of a snapshot.
    pub(super) fn restored(&mut self, step: &mut Step<'_>, snapshot: Snapshot) {
        let Snapshot { at, members, data } = snapshot;
        // By what it holds, not by the seat that this node had then: it may have another since, and be
        // sent the state as of when it was a witness.
        let blank = data.is_empty();
        let state = if blank {
            let mut blank = Registry::default();
            if at.index > 0 {
                blank.raise(at.index, self.supports(self.level).unwrap_or_default());
            }
            Ok(blank)
        } else {
            Registry::decode(&data)
        };
        self.registry = match state {
            Ok(registry) if registry.level() <= self.supported => registry,
            Ok(registry) => return self.halt(step, Halt::Level(registry.level().number())),
            Err(error) => return self.halt(step, Halt::Snapshot(error)),
        };
        self.note_level(step);
        self.compacting = None;
        self.bytes = 0;
        self.applied = at.ballot;
        self.take_members(step, at.index, members);
        // What was proposed here up to there may have come to be, and nobody saw what of.
        let passed = self.due.extract_if(.., |index, _| *index <= at.index);
        let passed: Vec<What> = passed.map(|(_, due)| due.what).collect();
        for what in passed {
            if let What::Command(asker) = what
                && !bug!(passed_proposals_are_made_again)
            {
                self.answer(step, asker, Some(Err(Error::Unknown(self.reach()))));
            } else {
                self.came_to_be(step, what, None);
            }
        }
        if !bug!(proposals_beyond_a_snapshot_wait_on) {
            self.give_up_proposals(step, at.ballot);
        }
        self.lost_sight(step, at.ballot);
    }

    /// Stops taking part until the next start, rather than diverge from the other members.
    pub(super) fn halt(&mut self, step: &mut Step<'_>, reason: Halt) {
        self.halted = Some(reason);
        self.compacting = None;
        if let Some(leading) = &self.leading {
            self.stop_leading(step, leading.ballot);
        }
        self.answer_all(step, &Error::Halted);
        if !bug!(watches_outlast_a_halt) {
            self.watches.end_all(step);
        }
        step.fx.emit(match reason {
            Halt::Snapshot(error) => Event::Halted(error),
            Halt::Entry(_) | Halt::Level(_) => Event::Unsupported(reason),
        });
    }

    /// Replaces old entries by the state, once they are many and worth it. The state is that of some
    /// time ago, so that those who are a little behind need no snapshot.
    pub(super) fn compact_if_due(&mut self, step: &mut Step<'_>) {
        let (applied, base) = (self.registry.revision(), self.log.base().index);
        let (entries, (_, state)) = (applied.saturating_sub(base), self.registry.size());
        let most = self.config.compact_entries;
        match &self.compacting {
            None if self.halted.is_some() => {}
            None => {
                let many = entries >= most || self.bytes >= COMPACT_BYTES;
                let worth = self.bytes + 64 * entries >= state / 2 || entries >= 16 * most;
                if many && worth {
                    let (state, bytes) = (self.registry.clone(), self.bytes);
                    self.compacting = Some(Compacting::Marked { state, bytes });
                }
            }
            Some(Compacting::Marked { state, bytes }) => {
                let (index, bytes) = (state.revision(), *bytes);
                let few = applied < index + self.config.keep_entries;
                if few && self.bytes - bytes < KEEP_BYTES {
                    return;
                }
                let Some(Compacting::Marked { state, .. }) = self.compacting.take() else { return };
                if !self.keeps_data() {
                    bug!(witnesses_keep_every_position => return);
                    return self.compact(step, index, bytes, Bytes::new());
                }
                let ticket = self.ticket();
                self.compacting = Some(Compacting::Encoding { ticket, index, bytes });
                step.fx.emit(Event::Encode { ticket, state: Box::new(State(state)) });
            }
            Some(Compacting::Encoding { .. }) => {}
        }
    }

    /// The host has encoded what it was given; if that is still wanted, it takes the place of the entries.
    pub(super) fn encoded(&mut self, step: &mut Step<'_>, ticket: u64, data: Bytes) {
        if let Some(Compacting::Encoding { ticket: wanted, index, bytes }) = self.compacting
            && wanted == ticket
        {
            let data = if bug!(snapshot_of_a_later_state) { self.registry.encode() } else { data };
            self.compacting = None;
            self.compact(step, index, bytes, data);
        }
    }

    fn compact(&mut self, step: &mut Step<'_>, index: u64, bytes: u64, data: Bytes) {
        self.bytes -= bytes;
        self.counters.compactions += 1;
        self.feed(step, Input::Command(log::Command::Compact { index, data }));
    }

    /// A snapshot was written, and with it all that the log must remember. Besides that only which
    /// cluster it is, and which it was, must be known: then whatever came before may go.
    pub(super) fn write_behind_snapshot(&mut self, step: &mut Step<'_>) {
        self.write_belonging(step);
        bug!(journal_outlives_its_snapshots => return);
        // That it had left is not written again, and is needed until the log has come that far.
        if self.log.base().index >= self.forgotten().index {
            step.fx.emit(Event::Covered);
        }
    }

    /// Stands behind every snapshot: a [`Event::Covered`] that is still on its way counts for that one too.
    pub(super) fn write_belonging(&self, step: &mut Step<'_>) {
        let Some(cluster) = self.id else { return };
        step.fx.persist(Record::Joined { cluster, since: self.since });
        self.write_former(step);
        if !bug!(level_goes_with_the_journal) {
            self.write_level(step);
        }
    }
}

/// The result of an entry, and whose request it answers.
type Applied = (Result<Reply, Refusal>, Option<Origin>);

/// Applies an entry on a node that supports levels up to `supported`. On an error the registry is unchanged.
pub(super) fn apply(
    registry: &mut Registry,
    index: u64,
    payload: &Payload,
    supported: Level,
) -> Result<Applied, Halt> {
    match payload {
        Payload::Noop | Payload::Blank => registry.pass(index),
        Payload::Members(members) => registry.members(index, members),
        &Payload::Level(number) => match Level::from_number(number) {
            Some(level) if level <= supported => registry.raise(index, level),
            _ if bug!(unknown_levels_are_skipped) => registry.pass(index),
            _ => return Err(Halt::Level(number)),
        },
        Payload::Data(data) => match decode(data, registry.level()) {
            Some(proposal) => return Ok((registry.apply(index, &proposal), Some(proposal.origin))),
            None if bug!(unknown_entries_are_skipped) => registry.pass(index),
            None => return Err(Halt::Entry(index)),
        },
    }
    Ok((Ok(Reply::Done { revision: index }), None))
}

/// The proposal in `data`, if it is valid at `level`. Trailing bytes would be a field that this version does not know.
fn decode(data: &[u8], level: Level) -> Option<Proposal> {
    let (proposal, rest) = postcard::take_from_bytes::<Proposal>(data).ok()?;
    let complete = rest.is_empty() || bug!(trailing_bytes_are_ignored);
    (complete && proposal.act.level() <= level).then_some(proposal)
}
