//! Applies committed entries to the registry in order, answers the requesters, and compacts the
//! log.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::Input;

use super::message::files::{Manifest, SnapshotFile};
use super::message::{Error, Event, Halt, Record, State};
use super::proposals::{PendingProposal, ProposalKind};
use super::{COMPACT_BYTES, Cluster, KEEP_BYTES, Step};
use crate::log::{self, Ballot, Entry, Members, Payload, Snapshot};
use crate::registry::{Level, Origin, Proposal, Refusal, Registry, Reply, kv};

/// State of the snapshot in progress. There is at most one at a time.
///
/// Encoding the state takes a few milliseconds per megabyte, during which a node that encoded
/// inline could neither lead nor follow. The host therefore encodes a cheap copy-on-write copy
/// outside the state machine ([`Event::Encode`]), while entries continue to be applied. A crash
/// during encoding loses nothing: the entries still exist, and the snapshot is started again.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) enum Compacting {
    /// The state when compaction became due, and the size in bytes of the entries up to then.
    /// Encoding starts once enough later entries exist for slightly lagging followers.
    Marked { state: Box<Registry>, bytes: u64 },
    /// The host is encoding the state as of `index`.
    Encoding { ticket: u64, index: u64, bytes: u64 },
    /// The snapshot is being written to files.
    Files(Compaction),
}

/// A compaction into snapshot files.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Compaction {
    /// The new snapshot's files.
    pub(super) files: Vec<SnapshotFile>,
    pub(super) status: FileStatus,
    /// The size of the log entries that the files replace.
    pub(super) replaced_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum FileStatus {
    /// The last file is being written.
    Writing,
    Written,
    /// A write has failed. The compaction starts again once more entries have followed.
    Failed,
}

impl Cluster {
    pub(super) fn on_committed(&mut self, step: &mut Step<'_>, from: u64, entries: &[Entry]) {
        for (index, Entry { ballot, payload }) in (from..).zip(entries) {
            if self.halted.is_some() || index <= self.registry.index() {
                continue;
            }
            self.apply(step, index, *ballot, payload);
        }
    }

    fn apply(&mut self, step: &mut Step<'_>, index: u64, ballot: Ballot, payload: &Payload) {
        let applied = match payload {
            Payload::Data(data) if self.level >= Level::V3.number() => {
                self.execute(step, index, data)
            }
            _ => apply(&mut self.registry, index, payload, self.supported),
        };
        let (result, origin) = match applied {
            Ok(applied) => applied,
            Err(reason) => return self.halt(step, reason),
        };
        match payload {
            Payload::Level(_) => {
                self.note_level(step);
                self.answer_founder(step);
            }
            Payload::Noop | Payload::Blank => {}
            Payload::Members(members) => self.apply_members(step, index, Members::clone(members)),
            Payload::Data(data) => self.bytes += data.len() as u64,
        }
        if let Some(PendingProposal { ballot: proposed, what }) = self.proposals.remove(&index) {
            let is_own = proposed == ballot;
            bug!(answer_to_another_entry => let is_own = true);
            self.complete_proposal(step, what, is_own.then_some(&result));
        }
        if let Some(origin) = origin {
            self.resolve_by_origin(step, origin, &result);
        }
        if ballot != self.applied {
            self.applied = ballot;
            self.supersede(step, ballot);
        }
    }

    /// Applies a proposal that may be a local client's level 3 command.
    fn execute(&mut self, step: &mut Step<'_>, index: u64, data: &[u8]) -> Result<Applied, Halt> {
        let proposal = decode(data, self.registry.level()).ok_or(Halt::Entry(index))?;
        let Some(ticket) = self.take_executed_request(proposal.origin) else {
            return Ok((self.registry.apply(index, &proposal), Some(proposal.origin)));
        };
        let result = self.registry.execute(index, &proposal).unwrap_or(Err(kv::Error::Malformed));
        let revision = self.registry.revision();
        step.executed.push((ticket, revision, result));
        Ok((Ok(Reply::Done { revision }), None))
    }

    /// Gives the host the registry if it has changed, and then the results of level 3 commands. A
    /// client that has its result therefore finds its write in the host's copy.
    pub(super) fn publish(&mut self, step: &mut Step<'_>) {
        let index =
            self.publishes.then(|| self.check_has_data().ok().map(|()| self.registry.index()));
        if let Some(index) = index.filter(|index| *index != self.published) {
            self.published = index;
            step.emit_now(Event::Applied(index.map(|_| Box::new(State(self.registry.clone())))));
        }
        for (ticket, revision, result) in core::mem::take(&mut step.executed) {
            step.emit_now(Event::Executed { ticket, result: Box::new(result) });
            step.emit_now(Event::Answer { ticket, result: Ok(Reply::Done { revision }) });
        }
    }

    /// Completes a proposal with its result. `result` is `None` if the proposal was not committed.
    fn complete_proposal(
        &mut self,
        step: &mut Step<'_>,
        what: ProposalKind,
        result: Option<&Result<Reply, Refusal>>,
    ) {
        match what {
            ProposalKind::Command(asker) => {
                let result = result.map(|result| result.clone().map_err(Error::from));
                self.answer(step, asker, result);
            }
            ProposalKind::Beat(renewals) => {
                if let Some(leading) = &mut self.leading {
                    leading.beating = false;
                }
                for (asker, lease) in renewals {
                    let renewed = || self.registry.renewed(lease).map_err(Error::from);
                    let result = result.map(|_| renewed());
                    self.answer(step, asker, result);
                }
            }
            ProposalKind::Change => {
                if let Some(leading) = &mut self.leading {
                    leading.changing = false;
                }
                step.change_submitted = false;
            }
        }
    }

    /// Called when an applied entry has a higher ballot than its predecessor. No entry with a lower
    /// ballot can follow, so older proposals and requests are abandoned.
    fn supersede(&mut self, step: &mut Step<'_>, ballot: Ballot) {
        self.give_up_proposals(step, ballot);
        self.retry_superseded(step, ballot);
    }

    /// Fails this node's unapplied proposals with a ballot below `ballot`, which can never commit.
    fn give_up_proposals(&mut self, step: &mut Step<'_>, ballot: Ballot) {
        let never = self.proposals.extract_if(|_, due| due.ballot < ballot);
        let never: Vec<ProposalKind> = never.map(|(_, due)| due.what).collect();
        for what in never {
            self.complete_proposal(step, what, None);
        }
    }

    /// Replaces the registry with the state in a snapshot.
    pub(super) fn on_snapshot(&mut self, step: &mut Step<'_>, snapshot: Snapshot) {
        let Snapshot { at, members, data } = snapshot;
        // Detect a witness snapshot by its contents, not by this node's role at that index: the
        // node may have changed role since, and be sent the full state for a time when it was a
        // witness.
        let blank = data.is_empty();
        let state = if blank {
            let mut blank = Registry::default();
            if at.index > 0 {
                blank.raise(at.index, self.supports(self.level).unwrap_or_default());
            }
            Ok(blank)
        } else if let Some(manifest) = Manifest::decode(&data) {
            match self.take_loaded_state(&manifest, at.index) {
                Some(registry) => Ok(registry),
                None => return self.halt(step, Halt::SnapshotFiles),
            }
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
        self.apply_members(step, at.index, members);
        // Local proposals up to the snapshot's index may have been committed, but their results are
        // unknown.
        let passed = self.proposals.extract_if(|index, _| *index <= at.index);
        let passed: Vec<ProposalKind> = passed.map(|(_, due)| due.what).collect();
        for what in passed {
            if let ProposalKind::Command(asker) = what {
                self.answer(step, asker, Some(Err(Error::Unknown(self.reach()))));
            } else {
                self.complete_proposal(step, what, None);
            }
        }
        self.give_up_proposals(step, at.ballot);
        self.resolve_skipped_by_snapshot(step, at.ballot);
    }

    /// Stops taking part until the next start, rather than diverge from the other members.
    pub(super) fn halt(&mut self, step: &mut Step<'_>, reason: Halt) {
        self.halted = Some(reason);
        self.compacting = None;
        if let Some(leading) = &self.leading {
            self.stop_leading(step, leading.ballot);
        }
        self.answer_all(step, &Error::Halted);
        self.watches.end_all(step);
        step.fx.emit(match reason {
            Halt::Snapshot(error) => Event::Halted(error),
            Halt::Entry(_) | Halt::Level(_) | Halt::SnapshotFiles | Halt::Journal => {
                Event::Unsupported(reason)
            }
        });
    }

    /// Compacts the log into a snapshot once there are enough entries to justify it. The snapshot
    /// is of a slightly older state, so that followers that lag a little do not need it.
    pub(super) fn compact_if_due(&mut self, step: &mut Step<'_>) {
        let (applied, base) = (self.registry.index(), self.log.base().index);
        let (entries, (_, state)) = (applied.saturating_sub(base), self.registry.size());
        let most = self.config.compact_entries;
        match &self.compacting {
            None if self.halted.is_some() => {}
            None if self.writes_snapshot_files() => self.start_file_compaction(step),
            Some(Compacting::Files(_)) => self.continue_file_compaction(step),
            None => {
                let many = entries >= most || self.bytes >= COMPACT_BYTES::get();
                let worth = self.bytes + 64 * entries >= state / 2 || entries >= 16 * most;
                if many && worth {
                    let (state, bytes) = (self.registry.clone(), self.bytes);
                    self.compacting = Some(Compacting::Marked { state: Box::new(state), bytes });
                }
            }
            Some(Compacting::Marked { state, bytes }) => {
                let (index, bytes) = (state.index(), *bytes);
                let few = applied < index + self.config.keep_entries;
                if few && self.bytes - bytes < KEEP_BYTES::get() {
                    return;
                }
                let Some(Compacting::Marked { state, .. }) = self.compacting.take() else { return };
                if !self.stores_data() {
                    bug!(witnesses_keep_every_position => return);
                    return self.compact(step, index, bytes, Bytes::new());
                }
                let ticket = self.next_request_id();
                self.compacting = Some(Compacting::Encoding { ticket, index, bytes });
                step.fx.emit(Event::Encode { ticket, state: Box::new(State(*state)) });
            }
            Some(Compacting::Encoding { .. }) => {}
        }
    }

    /// Handles a snapshot that the host has encoded: compacts the log, unless the snapshot has been
    /// cancelled.
    pub(super) fn on_encoded(&mut self, step: &mut Step<'_>, ticket: u64, data: Bytes) {
        if let Some(Compacting::Encoding { ticket: wanted, index, bytes }) = self.compacting
            && wanted == ticket
        {
            bug!(snapshot_of_a_later_state => let data = self.registry.encode());
            self.compacting = None;
            self.compact(step, index, bytes, data);
        }
    }

    pub(super) fn compact(&mut self, step: &mut Step<'_>, index: u64, bytes: u64, data: Bytes) {
        self.bytes -= bytes;
        self.counters.compactions += 1;
        if index == self.log.base().index && self.is_snapshot_damaged() {
            self.log.replace_snapshot_data(data);
            return self.write_checkpoint(step);
        }
        self.drive_log(step, Input::Command(log::Command::Compact { index, data }));
    }

    /// Writes the records that follow a snapshot. The snapshot contains all durable state of the
    /// log, so once the current and former clusters are recorded too, all earlier records can be
    /// deleted.
    pub(super) fn write_after_snapshot(&mut self, step: &mut Step<'_>) {
        self.write_cluster_identity(step);
        // The record that this node once left the cluster is not rewritten, and is needed until the
        // snapshot reaches that index.
        if self.log.base().index >= self.forgotten().index {
            step.fx.emit(Event::Covered);
        }
    }

    /// Writes the current cluster, the former clusters and the feature level. Must follow every
    /// snapshot, because an [`Event::Covered`] that is still in flight also applies to the newer
    /// snapshot.
    pub(super) fn write_cluster_identity(&self, step: &mut Step<'_>) {
        let Some(cluster) = self.id else { return };
        step.fx.persist(Record::Joined { cluster, since: self.since });
        self.write_former(step);
        self.write_level(step);
    }
}

/// The result of applying an entry, and the origin of the request that it answers.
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
            _ => {
                bug!(unknown_levels_are_skipped =>
                    return apply(registry, index, &Payload::Noop, supported));
                return Err(Halt::Level(number));
            }
        },
        Payload::Data(data) => match decode(data, registry.level()) {
            Some(proposal) => return Ok((registry.apply(index, &proposal), Some(proposal.origin))),
            None => {
                bug!(unknown_entries_are_skipped =>
                    return apply(registry, index, &Payload::Noop, supported));
                return Err(Halt::Entry(index));
            }
        },
    }
    Ok((Ok(Reply::Done { revision: registry.revision() }), None))
}

/// The proposal in `data`, if it is valid at `level`. Trailing bytes would be a field that this version does not know.
fn decode(data: &[u8], level: Level) -> Option<Proposal> {
    let (proposal, rest) = postcard::take_from_bytes::<Proposal>(data).ok()?;
    (rest.is_empty() && proposal.act.level() <= level).then_some(proposal)
}
