//! A voter whose log may lack entries that it has acknowledged.
//!
//! Such a voter can follow a leader as usual, provided that it still knows the highest ballot that
//! it has promised. Only its vote is dangerous: a candidate would conclude from it that the lost
//! entries were never committed. The host supplies a *floor*, the position at which the log ended
//! before the loss. The voter does not campaign, and promises only to candidates whose log reaches
//! the floor, until its own log does again. This is Raft's election restriction, applied to the log
//! that the voter should have.
//!
//! After a power loss the floor's index is unknown. Any entry of a higher ballot then reaches it,
//! and otherwise the voter asks the leader where its log ends.
//!
//! **Torn tails.** A write that a power loss tore looks like an acknowledged one that was damaged
//! afterwards (Alagappan et al., *Protocol-Aware Recovery for Consensus-Based Storage*, 2018). If
//! such voters abstained, a cluster that lost power as a whole would stay down. They vote, but say
//! so, and a candidate that depends on them needs enough answers that every quorum shares *two*
//! voters with them. One of the two may then have lost the entry, whether it knows that or not.

use core::fmt;

use quorate_machine::{NodeId, Time};
use rand_core::Rng;
use serde::{Deserialize, Serialize};

use super::entry::{Ballot, Position};
use super::message::{Extension, LeaderView, Record};
use super::{ElectionRole, Log, LogStep};

/// Why a member is fetching entries that it may have had before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Repair {
    /// It has lost acknowledged records, and abstains until it has them again.
    LostRecords,
    /// A power loss has torn the end of its journal. Until it has caught up with a leader, an
    /// election that depends on it needs one more voter.
    TornTail,
}

impl Repair {
    /// Returns the name in JSON and metrics.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Repair::LostRecords => "lost_records",
            Repair::TornTail => "torn_tail",
        }
    }
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Repair::LostRecords => {
                "this node has lost consensus records, and abstains until it has fetched them from the leader"
            }
            Repair::TornTail => {
                "a power loss tore this node's journal, so an election needs one more voter until it has caught up with a leader"
            }
        })
    }
}

#[derive(Clone, Copy, Debug, Hash, Serialize, Deserialize)]
pub(super) struct Repairing {
    pub(super) cause: Repair,
    floor: Position,
    /// The nonce and the time of the latest question to the leader.
    survey: Option<(u64, Time)>,
}

impl Position {
    /// Returns the floor of a log that may have had any entries up to `ballot`.
    pub(crate) fn end_of(ballot: Ballot) -> Position {
        Position { ballot, index: u64::MAX }
    }
}

impl Log {
    pub(crate) fn begin_repair(&mut self, cause: Repair, floor: Position) {
        self.repair = Some(Repairing { cause, floor, survey: None });
    }

    pub(crate) fn repair(&self) -> Option<Repair> {
        self.repair.map(|repair| repair.cause)
    }

    /// Makes this node vote as if it had lost nothing.
    pub(crate) fn abandon_repair(&mut self, now: Time) {
        if self.repair.take().is_some() && self.started {
            let bound_until = self.bound.map_or(now, |bound| bound.until.max(now));
            self.campaign_at.get_or_insert(bound_until.after_us(self.timing.election_us));
        }
    }

    /// Returns whether the replayed journal lacks records that later ones depend on.
    pub(crate) fn has_gap(&self) -> bool {
        self.gap
    }

    /// Returns a position that no entry exceeds which this node may have acknowledged.
    pub(crate) fn floor(&self) -> Position {
        let last = self.entries.last();
        let forgotten = if self.is_outdated(last) { self.forgotten } else { Position::ZERO };
        self.repair.map_or(last, |repair| repair.floor.max(last)).max(forgotten)
    }

    /// Returns the repair that a promise must heed, if the best known log ends at `last`.
    pub(super) fn repair_beyond(&self, last: Position) -> Option<Repair> {
        bug!(damaged_voters_vote_at_once => return None);
        self.repair.filter(|repair| last < repair.floor).map(|repair| repair.cause)
    }

    /// Returns whether this node may not campaign.
    pub(super) fn has_lost_records(&self) -> bool {
        self.repair_beyond(self.entries.last()) == Some(Repair::LostRecords)
    }

    /// Ends the repair if it is complete, and otherwise finds out when it will be.
    pub(super) fn continue_repair(&mut self, step: &mut LogStep<'_>) {
        let now = step.cx.now;
        let Some(repair) = &mut self.repair else { return };

        if self.entries.last() >= repair.floor {
            self.abandon_repair(now);
            // The host stores the end of the repair along with a record.
            return step.fx.persist(Record::Promised(self.promised));
        }

        let is_due = repair.survey.is_none_or(|(_, at)| now.since_us(at) > self.timing.election_us);
        if let Some(leader) = self.leader.filter(|_| is_due && repair.floor.index == u64::MAX) {
            let draw = || step.cx.random("survey").next_u64();
            let nonce = repair.survey.map_or_else(draw, |(nonce, _)| nonce);
            repair.survey = Some((nonce, now));
            step.fx.send_now(leader.node, Extension::Survey { nonce }.into());
        }
    }

    pub(super) fn on_survey(&self, step: &mut LogStep<'_>, from: NodeId, nonce: u64) {
        let leader = matches!(self.role, ElectionRole::Leading(_)).then(|| LeaderView {
            last: self.entries.last(),
            members: self.entries.members().clone(),
            since: self.entries.members_since(),
        });
        step.fx.send(from, Extension::Surveyed { nonce, promised: self.promised, leader }.into());
    }

    /// Lowers the floor to the end of a leader's log. That log has every entry that this node
    /// acknowledged and that can still be committed.
    pub(super) fn on_surveyed(&mut self, nonce: u64, last: Position) {
        if let Some(repair) = &mut self.repair
            && repair.survey.is_some_and(|(asked, _)| asked == nonce)
            && last.ballot >= repair.floor.ballot
        {
            repair.floor = repair.floor.min(last);
        }
    }
}
