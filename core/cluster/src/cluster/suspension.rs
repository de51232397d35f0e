//! Suspension of a node whose journal may have been rolled back, for example by restoring an old
//! disk image.
//!
//! Such a node has forgotten the promises and acknowledgements that it made after the image was
//! taken. If it voted, it could promise the same thing to two candidates, and a quorum that
//! includes it could be missing an acknowledged entry. A suspended node therefore neither votes nor
//! stores entries. It initiates no log messages, runs no log timers and rejects client requests,
//! until a survey of its peers shows what it can have promised (module `repair`), or one of two
//! things happens:
//!
//! - The operator confirms that no newer state exists ([`Command::TakePart`]).
//! - The node is removed from the cluster *after its suspension began*, and is then added again.
//!   The other members then no longer rely on its earlier promises, and it restarts with an empty
//!   log, like any removed node.
//!
//! The second condition needs care. The node may have been removed and added several times since
//! the image was taken, and a lagging member may report an earlier removal. Only a leader sends
//! appends, and only to current members. So the node requires a removal later than the commit index
//! of such an append, and a membership that started after that removal. A new leader may know only
//! an old commit index, especially just after a restart. An append therefore counts only if it
//! shows that an entry of the sender's own ballot is committed, which implies that all earlier
//! entries are too. The image may also predate the node's membership, or date from a different
//! cluster, so the node's own membership records are ignored. Nothing learned during suspension is
//! persisted, because it would be invalid after the next rollback.
//!
//! A rollback may also be detected late, when a peer returns data that this node wrote itself.
//! Votes cast before then cannot be undone, but the node stops voting from that point.

use quorate_machine::{Input, NodeId};

use super::message::{Body, ClusterId, Command, Error, Event, Message};
use super::report::SuspensionState;
use super::{Cluster, HELLO_MS, Step};
use crate::log::{self, Ballot};

/// The evidence of membership and removal that a suspended node has received.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
pub(super) struct Suspension {
    /// The cluster whose leader treats this node as a member, and that leader's commit index.
    member_of: Option<(ClusterId, u64)>,
    /// An index, later than that commit index, at which this node was no longer a member of that
    /// cluster.
    removed: Option<u64>,
    /// The highest ballot of a leader that treated this node as a member.
    ballot: Option<Ballot>,
}

impl Suspension {
    /// Returns the index of the confirmed removal from `cluster`, after which this node may rejoin.
    fn removed_from(&self, cluster: ClusterId) -> Option<u64> {
        let (counted, _) = self.member_of?;
        self.removed.filter(|_| counted == cluster)
    }

    /// Records that a leader of `cluster` with commit index `commit` treats this node as a member.
    fn record_membership(&mut self, cluster: ClusterId, commit: u64, ballot: Ballot) {
        match &mut self.member_of {
            Some((id, before)) if *id == cluster => *before = (*before).max(commit),
            _ => {
                *self =
                    Suspension { member_of: Some((cluster, commit)), removed: None, ballot: None }
            }
        }
        self.ballot = self.ballot.max(Some(ballot));
    }

    /// Records a peer's report that this node is not a member of `cluster` as of index `at`.
    fn record_removal(&mut self, cluster: ClusterId, at: u64) {
        if self.member_of.is_some_and(|(id, commit)| id == cluster && at > commit) {
            self.removed = self.removed.max(Some(at));
        }
    }
}

impl Cluster {
    /// Starts this node suspended, because its journal may have been rolled back. Must be called
    /// before [`Input::Start`].
    pub fn stand_aside(&mut self) {
        assert!(!self.started, "stand_aside must be called before the node starts");
        self.suspension = Some(Suspension::default());
    }

    /// Suspends a running node: it stops participating in consensus.
    pub(super) fn suspend(&mut self, step: &mut Step<'_>) {
        if self.suspension.is_some() {
            return;
        }
        self.retire(step);
        (self.suspension, self.compacting) = (Some(Suspension::default()), None);
        self.answer_all(step, &Error::OldCopy);
        if let Some(ticket) = self.init_request.take() {
            step.emit_now(Event::Answer { ticket, result: Err(Error::OldCopy) });
        }
        self.watches.end_all(step);
        self.hello_at = Some(step.cx.now.after_ms(HELLO_MS));
        step.emit_now(Event::StandsAside);
    }

    /// Returns the state of the suspension if this node is suspended because its journal may have
    /// been rolled back.
    #[must_use]
    pub fn stands_aside(&self) -> Option<SuspensionState> {
        self.suspension.map(|suspension| match (suspension.member_of, suspension.removed) {
            (None, _) => SuspensionState::Unheard,
            (Some(_), None) => SuspensionState::Member,
            (Some(_), Some(_)) => SuspensionState::Removed,
        })
    }

    /// Handles any input while this node is suspended.
    pub(super) fn handle_suspended(&mut self, step: &mut Step<'_>, input: Input<Cluster>) {
        match input {
            Input::Start => {
                (self.started, self.me, self.led_since) = (true, step.cx.me, step.cx.now);
                self.requests.start(step.cx);
                self.hello_at = Some(step.cx.now.after_ms(HELLO_MS));
            }
            Input::Command(Command::TakePart) => {
                self.accept_loss(step);
                self.end_suspension(step);
            }
            Input::Command(Command::Init { ticket } | Command::Restore { ticket, .. }) => {
                step.emit_now(Event::Answer { ticket, result: Err(Error::OldCopy) });
            }
            // Requests and watches are refused.
            Input::Command(command) => self.on_command(step, command),
            Input::Link { peer, up: true } => {
                self.links.insert(peer, step.cx.now);
                self.query_membership(step, peer);
            }
            Input::Link { peer, up: false } => drop(self.links.remove(&peer)),
            Input::Message { from, message } => self.on_message_suspended(step, from, message),
            Input::Tick => {
                self.hello_at = Some(step.cx.now.after_ms(HELLO_MS));
                for peer in self.links.clone().into_keys() {
                    self.query_membership(step, peer);
                }
            }
        }
    }

    /// Queries `peer` whether this node is still a member. The query makes no promise.
    fn query_membership(&self, step: &mut Step<'_>, peer: NodeId) {
        if let Some((cluster, _)) = self.suspension.and_then(|suspension| suspension.member_of) {
            step.fx.send(peer, Message { cluster, body: Body::Hello });
        }
    }

    fn on_message_suspended(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        if self.survey(step, from, &message) {
            return;
        }
        let Message { cluster, body } = message;
        let Some(suspension) = &mut self.suspension else { return };
        match body {
            Body::Log(log::Message::Append { ballot, after, entries, commit, .. })
                if ballot.node == from =>
            {
                let own = |index: u64, of: Ballot| of == ballot && index <= commit;
                let mut sent = (after.index + 1..).zip(entries.iter());
                let knows = own(after.index, after.position(ballot).ballot)
                    || sent.any(|(index, entry)| own(index, entry.ballot));
                match suspension.removed_from(cluster) {
                    // This node has been added again. Replying that it is in no cluster makes the
                    // leader send its join index.
                    Some(_) => step.fx.send(from, Message { cluster, body: Body::Stranger }),
                    None if knows => suspension.record_membership(cluster, commit, ballot),
                    None => {}
                }
            }
            Body::Call if suspension.removed_from(cluster).is_some() => {
                step.fx.send(from, Message { cluster, body: Body::Stranger });
            }
            Body::Removed { at } => suspension.record_removal(cluster, at),
            Body::Join { since }
                if suspension.removed_from(cluster).is_some_and(|at| since > at) =>
            {
                self.rejoin_empty(step, cluster, since);
            }
            _ => {}
        }
    }

    /// Ends the suspension by rejoining the cluster with an empty log.
    fn rejoin_empty(&mut self, step: &mut Step<'_>, cluster: ClusterId, since: u64) {
        let suspension = self.suspension.take().unwrap_or_default();
        let removed = suspension.removed_from(cluster);
        if self.id.is_some() {
            let last_index = self.since.max(self.log.last().index);
            self.leave(step, removed.filter(|_| self.id == Some(cluster)).unwrap_or(last_index));
        }
        // The restored journal may predate the membership that just ended, and so may not contain
        // every ballot that this node accepted during it.
        if let Some(at) = removed {
            self.write_left(step, cluster, at, suspension.ballot.unwrap_or(Ballot::ZERO));
            step.fx.emit(Event::Covered);
        }
        self.join(step, cluster, since);
        step.fx.emit(Event::TakesPart);
    }

    /// Ends the suspension, and continues with the journal as it is.
    pub(super) fn end_suspension(&mut self, step: &mut Step<'_>) {
        self.suspension = None;
        self.resilience.survey = None;
        self.hello_at = None;
        self.begin(step);
        for peer in self.links.clone().into_keys() {
            self.send_hello(step, peer);
        }
        step.fx.emit(Event::TakesPart);
    }
}
