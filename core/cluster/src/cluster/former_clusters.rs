//! State that a node retains about the clusters that it has left.
//!
//! A node that leaves drops its log, including entries whose acknowledgement a leader has relied
//! on. A member that missed the removal still sees the node in its old role and may request its
//! vote at any later time. With that vote it could become leader and overwrite those entries. The
//! node therefore retains three values for each cluster: the index at which its membership ended,
//! the highest ballot that it accepted, and the highest ballot that it promised.
//!
//! For the most recent cluster, [`Record::Left`] and the promise records after it hold these
//! values. For earlier clusters they can be derived from the journal until it is truncated, so they
//! are rewritten as [`Record::Former`] after each record that may become the start of the journal.
//! A node that has only ever been in one cluster writes no such record.

use quorate_machine::Machine;

use super::message::{ClusterId, FormerSeat, Record};
use super::{Cluster, MAX_FORMER, Step};
use crate::log::{self, Ballot, Log, Position};

/// This node's departure from its most recent cluster, which it may since have rejoined.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub(super) struct Left {
    pub(super) cluster: ClusterId,
    /// The index as of which this node was no longer a member.
    at: u64,
    /// Upper bound on the ballots of the entries that this node acknowledged in that cluster. The
    /// journal stores it as the first promise after [`Record::Left`], so the released version can
    /// read it too, and the value that that version wrote there is conservative.
    accepted: Option<Ballot>,
}

impl Cluster {
    /// Returns whether an invitation to join `cluster` at index `since` refers to a membership that
    /// has already ended.
    pub(super) fn has_left(&self, cluster: ClusterId, since: u64) -> bool {
        self.left.is_some_and(|left| left.cluster == cluster && since <= left.at)
            || self.former.iter().any(|seat| seat.cluster == cluster && since <= seat.at)
    }

    /// Returns the log position up to which this node may have had an earlier membership in its
    /// current cluster.
    pub(super) fn forgotten(&self) -> Position {
        let left = self.left.filter(|left| Some(left.cluster) == self.id);
        left.map_or(Position::ZERO, |left| Position {
            ballot: left.accepted.unwrap_or(Ballot::ZERO),
            index: left.at,
        })
    }

    /// Switches the promise state to `cluster`: promises made to another cluster do not apply, and
    /// earlier promises made to `cluster` apply again.
    pub(super) fn switch_promises_to(&mut self, cluster: ClusterId) {
        let promised = self.log.promised();
        // A crash may have truncated the journal right after `Left`. The promised ballot is a safe
        // substitute, because a node accepts no ballot above it.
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
            self.log.restore(log::Record::Promised(promised));
        }
    }

    /// Records `lost` as a former cluster during recovery from quorum loss. The membership ends at
    /// the end of its log, which this node still has.
    pub(super) fn record_lost_cluster(&mut self, (lost, since): (ClusterId, u64)) {
        let (ballot, index) = (self.log.last().ballot, self.log.last().index.max(since));
        let before = self.left.take().filter(|left| left.cluster == lost);
        self.remember(FormerSeat {
            cluster: lost,
            at: before.map_or(index, |left| left.at.max(index)),
            accepted: before.and_then(|left| left.accepted).map_or(ballot, |it| it.max(ballot)),
            promised: self.log.promised(),
        });
    }

    /// Records in memory that this node was no longer a member of `cluster` as of index `at`.
    pub(super) fn note_left(&mut self, cluster: ClusterId, at: u64) {
        if let Some(lost) = self.recovering.take() {
            self.record_lost_cluster(lost);
        }
        self.switch_promises_to(cluster);
        self.left = Some(Left { cluster, at, accepted: None });
    }

    /// Persists that this node was no longer a member of `cluster` as of index `at`, and had
    /// accepted no ballot above `accepted`.
    pub(super) fn write_left(
        &mut self,
        step: &mut Step<'_>,
        cluster: ClusterId,
        at: u64,
        accepted: Ballot,
    ) {
        self.switch_promises_to(cluster);
        let before = self.left.filter(|left| left.cluster == cluster).and_then(|it| it.accepted);
        let accepted = before.map_or(accepted, |before| before.max(accepted));
        step.fx.persist(Record::Left { cluster, at });
        self.discard_cluster_state(cluster, at);
        for ballot in [accepted, self.log.promised()] {
            let promised = log::Record::Promised(ballot);
            step.fx.persist(Record::Log(promised.clone()));
            self.restore_log(promised);
        }
        self.write_former(step);
    }

    /// Persists the list of former clusters. Call this after a record that may become the start of
    /// the journal.
    pub(super) fn write_former(&self, step: &mut Step<'_>) {
        if !self.former.is_empty() {
            step.fx.persist(Record::Former(self.former.clone()));
        }
    }

    /// Replays a consensus log record from the journal.
    pub(super) fn restore_log(&mut self, record: log::Record) {
        match (&record, &mut self.left) {
            (log::Record::Snapshot(_), _) => {
                if let Some(lost) = self.recovering.take() {
                    self.record_lost_cluster(lost);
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
        // The node has already left, so this cannot fail. Evict the oldest cluster, whose members
        // are the least likely to be still running.
        if self.former.len() >= MAX_FORMER::get() {
            self.former.remove(0);
        }
        self.former.push(seat);
    }
}
