//! What a node remembers of the clusters that it has left.
//!
//! Who leaves drops the log, and with it entries on whose acknowledgement a leader has counted. A member that never heard of
//! the removal still has the node in its old seat, and may call on it at any later time: with its vote it could lead,
//! and undo those entries. So of each cluster three things stay: where the seat ended, what was accepted, and what was promised.
//!
//! Of the last cluster [`Record::Left`] and the promises behind it say so. Those before follow from the journal for as long as
//! it is whole, and are written again as [`Record::Former`] behind each record at which it may begin. A node that has
//! known only one cluster writes none.

use quorate_machine::Machine;

use super::message::{ClusterId, FormerSeat, Record};
use super::{Cluster, MAX_FORMER, Step};
use crate::log::{self, Ballot, Log, Position};

/// That a node has left the cluster in which it was last, or is again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Left {
    cluster: ClusterId,
    /// As of this index it was no member.
    at: u64,
    /// No entry that it had acknowledged there has a later ballot. In the journal this is the first promise after
    /// [`Record::Left`]: so the released version reads it too, and what that one wrote there errs on the safe side.
    accepted: Option<Ballot>,
}

impl Cluster {
    /// Whether an invitation to be a member of `cluster` from `since` on is to a seat that has ended.
    pub(super) fn has_left(&self, cluster: ClusterId, since: u64) -> bool {
        self.left.is_some_and(|left| left.cluster == cluster && since <= left.at)
            || self.former.iter().any(|seat| seat.cluster == cluster && since <= seat.at)
    }

    /// Up to where this node may have had a seat in this cluster before its present one.
    pub(super) fn forgotten(&self) -> Position {
        let left = self.left.filter(|left| Some(left.cluster) == self.id);
        left.map_or(Position::ZERO, |left| Position {
            ballot: left.accepted.unwrap_or(Ballot::ZERO),
            index: left.at,
        })
    }

    /// What was promised to another cluster binds nobody in this one; what was promised to this one does again.
    pub(super) fn turn_to(&mut self, cluster: ClusterId) {
        let promised = self.log.promised();
        // A crash may have cut the journal off behind `Left`. It has accepted nothing beyond what it has promised.
        let accepted = self.left.as_mut().map(|left| *left.accepted.get_or_insert(promised));
        if self.id.is_some() {
            return;
        }
        let other = self.left.take_if(|left| left.cluster != cluster);
        let before = self.former.extract_if(.., |seat| seat.cluster == cluster).next();
        if let (Some(Left { cluster, at, .. }), Some(accepted)) = (other, accepted) {
            self.remember(FormerSeat { cluster, at, accepted, promised });
            self.log = Log::new(self.config.timing, self.config.priority);
        }
        if let Some(FormerSeat { at, accepted, promised, .. }) = before {
            self.left = Some(Left { cluster, at, accepted: Some(accepted) });
            if !bug!(promises_to_former_clusters_lapse) {
                self.log.restore(log::Record::Promised(promised));
            }
        }
    }

    /// It goes on without the majority of `lost`, whose log it still has: its seat there ends with that.
    pub(super) fn give_up(&mut self, (lost, since): (ClusterId, u64)) {
        let (ballot, index) = (self.log.last().ballot, self.log.last().index.max(since));
        let before = self.left.take().filter(|left| left.cluster == lost);
        bug!(lost_clusters_are_forgotten => return);
        self.remember(FormerSeat {
            cluster: lost,
            at: before.map_or(index, |left| left.at.max(index)),
            accepted: before.and_then(|left| left.accepted).map_or(ballot, |it| it.max(ballot)),
            promised: self.log.promised(),
        });
    }

    /// It was no member of `cluster` any more as of `at`.
    pub(super) fn note_left(&mut self, cluster: ClusterId, at: u64) {
        if let Some(lost) = self.recovering.take() {
            self.give_up(lost);
        }
        self.turn_to(cluster);
        self.left = Some(Left { cluster, at, accepted: None });
    }

    /// Writes down that it was no member of `cluster` any more as of `at`, and had `accepted` no later ballot.
    pub(super) fn write_left(
        &mut self,
        step: &mut Step<'_>,
        cluster: ClusterId,
        at: u64,
        accepted: Ballot,
    ) {
        self.turn_to(cluster);
        let before = self.left.filter(|left| left.cluster == cluster).and_then(|it| it.accepted);
        let accepted = before.map_or(accepted, |before| before.max(accepted));
        step.fx.persist(Record::Left { cluster, at });
        self.forget(cluster, at);
        for ballot in [accepted, self.log.promised()] {
            let promised = log::Record::Promised(ballot);
            step.fx.persist(Record::Log(promised.clone()));
            self.restore_log(promised);
        }
        self.write_former(step);
    }

    /// The journal may begin with what was just written.
    pub(super) fn write_former(&self, step: &mut Step<'_>) {
        if !self.former.is_empty() && !bug!(former_clusters_go_with_the_journal) {
            step.fx.persist(Record::Former(self.former.clone()));
        }
    }

    /// Takes back a record of the log's.
    pub(super) fn restore_log(&mut self, record: log::Record) {
        match (&record, &mut self.left) {
            (log::Record::Snapshot(_), _) => {
                if let Some(lost) = self.recovering.take() {
                    self.give_up(lost);
                }
            }
            (log::Record::Promised(ballot), Some(left)) if self.id.is_none() => {
                left.accepted.get_or_insert(*ballot);
            }
            _ => {}
        }
        self.log.restore(record);
    }

    fn remember(&mut self, seat: FormerSeat) {
        bug!(only_the_last_cluster_is_remembered => return);
        // Nothing can be refused here: the node has left already. Who would call it back to the oldest is least likely to run.
        if self.former.len() >= MAX_FORMER {
            self.former.remove(0);
        }
        self.former.push(seat);
    }
}
