//! Checks a node's cluster membership against `docs/protocols/cluster.md`: its replies to
//! non-members, other clusters and removed nodes; when it joins, leaves, founds and recovers; and
//! that it does not participate while suspended or halted.

use std::collections::BTreeSet;

use quorate_core::cluster::{
    Body, Cluster, ClusterId, Command, Error, Event, FormerSeat, Record, SuspensionState,
};
use quorate_core::log::{self, Ballot, Log, Members, Position};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Input, NodeId, Time};
use quorate_core::registry::Registry;

use super::super::committed_log::replayed;
use super::step::{Step, keeps_data};
use super::unless;
use super::{ClusterChecker, HELLO_MS};

/// Minimum time without a leader before forced recovery is allowed.
const LOST_AFTER_MS: u64 = 3_000;
/// The revisions of a forcibly recovered cluster start at a multiple of this number.
const GENERATION: u64 = 1_000_000_000_000;

/// A node's membership according to its journal, and its pending founding or recovery.
#[derive(Clone, Debug, Default)]
pub(super) struct MembershipTracker {
    /// The node's cluster, and the index at which it joined.
    pub(super) joined: Option<(ClusterId, u64)>,
    /// The previous value of `joined`, while the journal names a successor cluster but has no
    /// snapshot of it.
    given_up: Option<(ClusterId, u64)>,
    /// The cluster that the node left most recently.
    left: Option<ClusterId>,
    /// How the node's membership ended in each cluster that it left.
    seats: SortedMap<ClusterId, EndedMembership>,
    /// The registry that the node's whole log produces, during a forced recovery.
    held: Option<Registry>,
    /// The error with which the node must refuse a founding or recovery in this step.
    refuses: Option<Error>,
    /// Whether the node is asked to recover while it knows no members, and so only leaves.
    only_leaves: bool,
    /// The id of the founding request that is answered once the node leads.
    founder: Option<u64>,
    /// While the node is suspended: the cluster whose leader treats it as a member, and the highest
    /// commit index seen. `asked` is when it last checked its membership.
    counted: Option<(ClusterId, u64)>,
    asked: Time,
}

#[derive(Clone, Copy, Debug)]
struct EndedMembership {
    at: u64,
    /// The latest ballot in which the node accepted an entry.
    accepted: Option<Ballot>,
    promised: Ballot,
}

impl MembershipTracker {
    pub(super) fn has(&mut self, record: &Record) {
        match *record {
            Record::Joined { cluster, since } => {
                let before = self.joined.replace((cluster, since));
                self.given_up = before.filter(|(before, _)| cluster.succeeds(before));
            }
            Record::Left { cluster, at } => {
                (self.joined, self.given_up, self.left) = (None, None, Some(cluster));
                self.seats.insert(
                    cluster,
                    EndedMembership { at, accepted: None, promised: Ballot::ZERO },
                );
            }
            // The index at which a recovered node's old membership ended is not modelled here.
            // `several` checks it.
            Record::Log(log::Record::Snapshot(_)) => {
                self.given_up.take().map(|(lost, _)| self.seats.remove(&lost));
            }
            Record::Former(ref seats) => {
                for &FormerSeat { cluster, at, accepted, promised } in seats {
                    let ended = EndedMembership { at, accepted: Some(accepted), promised };
                    self.seats.entry(cluster).or_insert(ended);
                }
            }
            Record::Log(log::Record::Promised(ballot)) if self.joined.is_none() => {
                if let Some(ended) = self.left.and_then(|left| self.seats.get_mut(&left)) {
                    ended.accepted.get_or_insert(ballot);
                    ended.promised = ballot;
                }
            }
            Record::Log(_) | Record::Level(_) => {}
        }
    }

    /// Returns how the node's earlier membership in its current cluster ended.
    fn earlier_seat(&self) -> Option<&EndedMembership> {
        self.seats.get(&self.joined?.0)
    }

    /// Returns whether a log ending at `last` may list the node under an earlier membership, whose
    /// entries it has discarded.
    pub(super) fn is_outdated(&self, last: Position, own: &Log) -> bool {
        self.earlier_seat().is_some_and(|&EndedMembership { at, accepted, .. }| {
            own.commit() < at && (last.index < at || Some(last.ballot) < accepted)
        })
    }

    /// Checks that a node's promises and accepted ballots persist whenever it is in that cluster,
    /// and do not carry over to another.
    fn check_promises(&self, step: &Step, log: &Log) -> Result<(), String> {
        let joins = step.before.cluster.is_none() && step.before.aside.is_none() && step.wrote;
        let joined = self.joined.map(|it| it.0);
        if joins && self.left != joined {
            return match self.earlier_seat() {
                Some(seat) => unless(
                    log.promised() >= seat.promised,
                    "a node that rejoins a cluster must retain its earlier promise, but its promised ballot is lower",
                ),
                None => unless(
                    log.promised() == Ballot::ZERO,
                    "a node must join a new cluster with no promised ballot, but carried one over from another cluster",
                ),
            };
        }
        if step.before.aside.is_some() {
            return Ok(());
        }
        let accepted = self.left.and_then(|left| self.seats.get(&left)?.accepted);
        let is_monotonic = accepted >= Some(step.before.accepted);
        unless(
            is_monotonic || joined.is_some() || !step.wrote,
            "a node that leaves must persist the last ballot that it accepted, but did not",
        )?;
        if let Some((_, Body::Log(log::Message::Prepare { last, .. }))) = step.heard() {
            let outdated = self.is_outdated(log.last().max(**last), log);
            unless(
                !(outdated && step.promises),
                "a node must not vote under a membership that has ended, but it sent a promise",
            )?;
        }
        unless(
            log.promised() >= step.before.promised,
            "a node's promised ballot must never decrease, but it did",
        )
    }

    /// Returns the index at which the node previously left its current cluster, or 0.
    pub(super) fn left_at(&self) -> u64 {
        self.earlier_seat().map_or(0, |seat| seat.at)
    }
}

impl ClusterChecker {
    /// Returns the error with which forced recovery without these voters must be refused, if any.
    pub(super) fn recovery_refusal(
        &self,
        me: NodeId,
        without: &BTreeSet<NodeId>,
        cluster: &Cluster,
    ) -> Option<Error> {
        let members = cluster.log().members();
        let reached = members.voters.iter().filter(|node| self.reaches(me, node, members)).count();
        let lately = self.leader.0.is_some() || self.now < self.leader.1.after_ms(LOST_AFTER_MS);
        let others = Vec::from_iter(to_be_named(me, cluster.log()));
        Some(match () {
            () if self.cluster.is_none() => Error::NoCluster,
            () if self.is_suspended => Error::OldCopy,
            () if self.is_halted => Error::Halted,
            () if !keeps_data(cluster) => Error::WrongSeat(me),
            () if lately || 2 * reached > members.voters.len() => {
                Error::NotLost(quorate_core::cluster::Reach::default())
            }
            () if !others.iter().eq(without) => Error::GivesUp(others),
            () => return None,
        })
    }

    /// Computes the expected outcome of a founding or recovery command, before the node handles it.
    pub(super) fn may_found(&mut self, me: NodeId, command: &Command, cluster: &Cluster) {
        self.belonging.refuses = match command {
            Command::Init { .. } if self.is_suspended => Some(Error::OldCopy),
            Command::Init { .. } => self.cluster.map(Error::InCluster),
            Command::Recover { without, .. } => {
                let refuses = self.recovery_refusal(me, without, cluster);
                let replay = || replayed(cluster, cluster.log().last().index);
                let knows_nobody = cluster.log().members().voters.is_empty() && without.is_empty();
                self.belonging.only_leaves = refuses.is_none() && knows_nobody;
                self.belonging.held = refuses.is_none().then(replay);
                refuses.or(knows_nobody.then_some(Error::NoCluster))
            }
            _ => None,
        };
    }

    pub(super) fn check_membership(
        &mut self,
        step: &Step,
        cluster: &Cluster,
    ) -> Result<(), String> {
        let MembershipTracker { joined, given_up, .. } = &self.belonging;
        let whole = given_up.is_none() || self.is_suspended;
        unless(
            whole,
            "a node in a recovered cluster must have that cluster's snapshot, but its journal has only the cluster id",
        )?;
        unless(
            joined.map(|(id, _)| id) == self.cluster,
            "a node's journal must name the cluster that it reports, but names a different one",
        )?;
        let silent = self.is_suspended || self.is_halted || self.cluster.is_none();
        unless(
            !silent || self.leads.is_none(),
            "a node that is suspended, halted or in no cluster must not lead, but it has not stepped down",
        )?;
        self.belonging.check_promises(step, cluster.log())?;
        self.founds(step, cluster)?;
        if step.before.aside.is_some() {
            return self.check_suspended(step, cluster);
        }
        self.belonging.counted = None;
        if step.before.halted {
            return unless(
                !step.takes_part && !step.wrote,
                "a halted node must not replicate or write, but it did",
            );
        }
        let (log, since) = (cluster.log(), cluster.log().members_since());
        let learns = (step.before.revision + 1..=cluster.registry().revision()).contains(&since);
        let out = learns && since >= step.before.since && !log.members().has(&step.me);
        unless(
            !out || self.leads.is_some(),
            "a node must leave once it applies its own removal, but it stayed",
        )?;
        match (&step.input, step.before.cluster) {
            (Input::Link { peer, up: true }, Some(own)) => unless(
                step.tells(*peer, own, &Body::Hello),
                "a member must send Hello on a new connection, but did not",
            ),
            (Input::Message { from, message }, Some(own)) if own == message.cluster => {
                self.check_own_cluster_message(step, (*from, own, &message.body), cluster)
            }
            (Input::Message { from, message }, _) => {
                self.check_other_cluster_message(step, (*from, message.cluster, &message.body))
            }
            _ => Ok(()),
        }
    }

    fn founds(&mut self, step: &Step, cluster: &Cluster) -> Result<(), String> {
        if let Some(Command::Init { ticket } | Command::Recover { ticket, .. }) = step.command() {
            let (due, answer) = (self.belonging.refuses.take(), step.answer(*ticket));
            if !is_same(due.as_ref(), answer.and_then(|it| it.as_ref().err())) {
                return Err(format!(
                    "founding or forced recovery must be refused exactly when documented: \
                     expected error {due:?}, found reply {answer:?}"
                ));
            }
            if std::mem::take(&mut self.belonging.only_leaves) {
                return unless(
                    self.cluster.is_none(),
                    "a node that knows no members must leave its cluster on forced recovery, but it stayed",
                );
            }
            if due.is_some() {
                return unless(
                    step.stays_in(self.cluster),
                    "a refused founding or forced recovery must change nothing, but the node's cluster changed",
                );
            }
            let alone = *cluster.log().members() == Members::of([step.me]);
            let (revision, last) =
                (cluster.registry().revision(), step.before.last.max(step.before.since));
            let new = match (self.cluster, step.before.cluster, self.belonging.held.take()) {
                (Some(new), Some(lost), Some(mut recovered)) => {
                    recovered
                        .members((last / GENERATION + 1) * GENERATION, cluster.log().members());
                    recovered.clear_history();
                    new.succeeds(&lost) && recovered == *cluster.registry()
                }
                (new, ..) => new.is_some() && revision == 0 && cluster.log().last().index == 0,
            };
            unless(
                alone && new,
                "founding or forced recovery must create a new one-node cluster with the expected registry, but did not",
            )?;
            self.belonging.founder = Some(*ticket);
        } else if let Some(ticket) = self.belonging.founder {
            let leads = step.says(|event| matches!(event, Event::Leading(_)));
            let (due, answer) = (leads || step.ceases(), step.answer(ticket));
            let so = answer.is_none_or(|it| it.is_ok() == leads);
            unless(
                due == answer.is_some() && so,
                "a founding request must be answered exactly when the node becomes leader or leaves, but was not",
            )?;
            self.belonging.founder.take_if(|_| due);
        }
        Ok(())
    }

    /// Checks the handling of a message from the node's own cluster.
    fn check_own_cluster_message(
        &self,
        step: &Step,
        (from, own, body): (NodeId, ClusterId, &Body),
        cluster: &Cluster,
    ) -> Result<(), String> {
        let (log, (since, members)) = (cluster.log(), &self.members);
        if let Body::Removed { at } = *body {
            let (is_member, left) = (members.has(&from), self.cluster.is_none());
            let stale = at < step.before.since || *since > at && members.has(&step.me);
            let due = is_member && !stale && at > step.before.last;
            // A removed leader may leave at any time once it stops leading.
            let may = !stale || step.before.leads.is_some();
            return unless(
                if left { may } else { !due },
                "a node must obey a current removal notice and ignore a stale one, but did the opposite",
            );
        }
        if self.cluster.is_none() || self.is_halted {
            return Ok(());
        }
        let asks = matches!(
            body,
            Body::Hello
                | Body::Stranger
                | Body::Requests { .. }
                | Body::Log(log::Message::Ask { .. } | log::Message::Prepare { .. })
        );
        let due = match body {
            Body::Call => Body::Hello,
            Body::Stranger if members.has(&from) => Body::Join { since: *since },
            _ if asks && !cluster.counts(&from) => Body::Removed { at: log.commit() },
            _ => return Ok(()),
        };
        unless(
            step.tells(from, own, &due),
            "a member must reply with the sender's membership status (Hello, Join or Removed), but did not",
        )
    }

    /// Checks the handling of a message from another cluster.
    fn check_other_cluster_message(
        &self,
        step: &Step,
        (from, other, body): (NodeId, ClusterId, &Body),
    ) -> Result<(), String> {
        let due = match (step.before.cluster, body) {
            (_, Body::Removed { .. }) => None,
            (Some(own), _) if own.succeeds(&other) => {
                Some(Body::Removed { at: step.before.revision })
            }
            (Some(_), Body::Log(log::Message::Append { .. }) | Body::Call) => Some(Body::Elsewhere),
            (None, Body::Log(_) | Body::Call) => Some(Body::Stranger),
            (None, Body::Join { since }) => {
                let stale = self.belonging.seats.get(&other).is_some_and(|it| *since <= it.at);
                let due = (!stale).then_some((other, *since));
                return unless(
                    self.belonging.joined == due,
                    "a node must accept a Join exactly when it is newer than its last removal, but did the opposite",
                );
            }
            _ => None,
        };
        let mut replies = step.sent.iter().filter(|(_, message)| message.cluster == other);
        let so =
            replies.next().map(|(to, it)| (*to, &it.body)) == due.as_ref().map(|it| (from, it));
        unless(
            so && step.stays_in(self.cluster),
            "a message from another cluster must get the documented reply and leave the membership unchanged, but did not",
        )
    }

    /// Checks that a suspended node only queries its membership, and resumes only if trusted or
    /// re-added.
    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    fn check_suspended(&mut self, step: &Step, cluster: &Cluster) -> Result<(), String> {
        let Some(suspension) = cluster.stands_aside() else {
            let trusted = step.command() == Some(&Command::TakePart);
            let is_reset =
                step.before.aside == Some(SuspensionState::Removed) && cluster.log().is_empty();
            return unless(
                trusted || is_reset,
                "a suspended node may resume only when its operator trusts its disk or it is \
                 re-added with an empty log, but it resumed with its old log",
            );
        };
        let modest =
            step.sent.iter().all(|(_, it)| matches!(it.body, Body::Hello | Body::Stranger));
        unless(
            modest && !step.takes_part && !step.wrote,
            "a suspended node must not replicate, vote or write, but it did",
        )?;
        unless(
            step.command() != Some(&Command::TakePart),
            "a suspended node must resume when its operator trusts its disk, but it stayed suspended",
        )?;
        let MembershipTracker { counted, asked, .. } = &mut self.belonging;
        let asks = step.sent.iter().any(|(_, it)| it.body == Body::Hello);
        if asks || suspension == SuspensionState::Unheard || self.links.is_empty() {
            *asked = self.now;
        }
        let silent = step.is_tick() && asked.after_ms(HELLO_MS) < self.now;
        unless(!silent, "a suspended node must check its membership every 5 s, but sent no Hello")?;
        let Input::Message { from, message } = &step.input else {
            return unless(
                step.before.aside == Some(suspension),
                "a suspended node's membership status may change only on a message, but changed without one",
            );
        };
        let highest = counted.filter(|(id, _)| *id == message.cluster).map(|(_, commit)| commit);
        match (&message.body, step.before.aside) {
            (
                Body::Log(log::Message::Append { .. }) | Body::Call,
                Some(SuspensionState::Removed),
            ) if highest.is_some() => unless(
                step.tells(*from, message.cluster, &Body::Stranger),
                "a suspended node that was removed must reply Stranger when it is re-added, but did not",
            ),
            (Body::Log(log::Message::Append { ballot, after, entries, commit, .. }), _) => {
                let last = (after.index + entries.len() as u64).min(*commit);
                let of_last = match last.checked_sub(after.index) {
                    Some(0) => Some(after.position(*ballot).ballot),
                    nth => nth.map(|nth| entries[nth as usize - 1].ballot),
                };
                if of_last != Some(*ballot) || ballot.node != *from {
                    return unless(
                        step.before.aside == Some(suspension),
                        "a suspended node must ignore a leader that has not committed in its own \
                         ballot, but its membership status changed",
                    );
                }
                *counted = Some((message.cluster, highest.unwrap_or(0).max(*commit)));
                unless(
                    suspension == SuspensionState::Member,
                    "a suspended node that receives appends from an established leader must \
                     report itself as a member, but does not",
                )
            }
            (Body::Removed { at }, _) if highest.is_some_and(|commit| *at > commit) => unless(
                suspension == SuspensionState::Removed,
                "a suspended node must accept a removal later than the commit index that it has seen, but did not",
            ),
            _ => unless(
                step.before.aside == Some(suspension),
                "a suspended node's membership status must not change on an unrelated message, but it did",
            ),
        }
    }
}

/// Returns the nodes that a forced recovery must name: the other voters, or the leader while the
/// log lists none.
pub(in crate::coordination) fn to_be_named(me: NodeId, log: &Log) -> BTreeSet<NodeId> {
    let mut voters = log.members().voters.clone();
    voters
        .extend((voters.is_empty() && log.promised() != Ballot::ZERO).then(|| log.promised().node));
    voters.remove(&me);
    voters
}

/// Returns whether two refusals are equal, ignoring the reachable nodes that they list.
pub(super) fn is_same(due: Option<&Error>, is: Option<&Error>) -> bool {
    due == is || matches!((due, is), (Some(Error::NotLost(_)), Some(Error::NotLost(_))))
}
