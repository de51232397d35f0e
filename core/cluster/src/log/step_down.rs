//! How a leader steps down: because no quorum acknowledges it, on request, or because its
//! application or its disk hangs.
//!
//! In every case the leader stops before any other node can learn of it. It first gives up the role
//! and notifies the parent, and only then releases the voters or names the successor. A successor
//! or a released voter can therefore rely on the old leader's notice instead of waiting for its
//! lease to expire.

use quorate_machine::{NodeId, Time};

use super::entry::Ballot;
use super::message::Message;
use super::{ElectionRole, Event, Log, LogStep, Outcome, Refusal};

/// A leadership transfer to a specific node.
#[derive(Clone, Copy, Debug, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct Transfer {
    ticket: u64,
    to: NodeId,
    /// The deadline for reporting the outcome to the parent.
    pub(super) until: Time,
}

/// The application's heartbeat timeout, and the time at which its last heartbeat expires.
#[derive(Clone, Copy, Debug, Hash, serde::Serialize, serde::Deserialize)]
pub(super) struct LivenessCheck {
    pub(super) within_us: u64,
    pub(super) until: Time,
}

impl Log {
    /// Steps down if the leader's lease has expired.
    pub(super) fn expire(&mut self, step: &mut LogStep<'_>) {
        let ElectionRole::Leading(leading) = &self.role else { return };
        let (ballot, until) = (leading.ballot, leading.lease_until);
        bug!(released_too_early => if until < step.cx.now.after_us(self.timing.election_us / 2) {
            self.release(step, ballot);
        });
        if until < step.cx.now {
            self.on_timed_out(step.cx.now);
            self.resign(step, ballot);
        }
    }

    /// Steps down as leader of `ballot` and releases the voters, so that they can hold an election
    /// immediately.
    fn resign(&mut self, step: &mut LogStep<'_>, ballot: Ballot) {
        self.follow(step, None);
        self.release(step, ballot);
    }

    /// Steps down if this node is the leader, and becomes a follower without a leader.
    pub(super) fn retire(&mut self, step: &mut LogStep<'_>) {
        match &self.role {
            ElectionRole::Leading(leading) => self.resign(step, leading.ballot),
            _ => self.follow(step, None),
        }
    }

    /// Notifies the voters that this node has stepped down as leader of `ballot`.
    fn release(&mut self, step: &mut LogStep<'_>, ballot: Ballot) {
        for peer in self.other_voters(step.cx.me) {
            step.fx.send_now(peer, Message::Released { ballot });
        }
    }

    /// Gives up the leader role, if this node has it, and rejects pending reads.
    pub(super) fn stop(&mut self, step: &mut LogStep<'_>) {
        let ElectionRole::Leading(leading) = &mut self.role else { return };
        let reads = core::mem::take(&mut leading.reads);
        if leading.announced {
            step.emit(Event::Stopped(leading.ballot));
        }
        self.role = ElectionRole::Following;
        for read in reads {
            step.refuse(read.ticket, Refusal::NotLeader { leader: None });
        }
    }

    /// Handles expired deadlines: a transfer that timed out, a stalled disk, or a missed
    /// application heartbeat.
    pub(super) fn check_deadlines(&mut self, step: &mut LogStep<'_>) {
        let now = step.cx.now;
        if self.transfer.is_some_and(|transfer| transfer.until <= now) {
            let outcome = match &mut self.role {
                ElectionRole::Leading(leading) => {
                    leading.handing_over = None;
                    Outcome::Kept
                }
                _ => Outcome::Nobody,
            };
            self.finish_transfer(step, outcome);
        }

        let stall_us = self.timing.election_us;
        let ElectionRole::Leading(leading) = &mut self.role else { return };
        if leading.unsynced.is_some_and(|since| since.after_us(stall_us) <= now) {
            leading.unsynced = Some(now);
            bug!(stalled_disk_keeps_the_lead => return);
            // The other voters could still commit, but while its disk hangs this node cannot emit
            // events or answer its clients.
            self.on_timed_out(now);
            return self.hand_over(step, None);
        }

        let ballot = leading.ballot;
        if !self.alive(now) {
            self.resign(step, ballot);
        }
    }

    /// Returns the earliest deadline of a transfer, a disk stall or the application's heartbeat.
    pub(super) fn step_down_deadline(&self) -> Option<Time> {
        let transfer = self.transfer.map(|transfer| transfer.until);
        let ElectionRole::Leading(leading) = &self.role else { return transfer };
        let stall_us = self.timing.election_us;
        let stalled = leading.unsynced.map(|since| since.after_us(stall_us));
        let watch = self.watch.map(|watch| watch.until);
        bug!(hung_leader_stays => let watch = None);
        [transfer, stalled, watch].into_iter().flatten().min()
    }

    /// Returns whether the application's last heartbeat is recent enough, or none is required.
    pub(super) fn alive(&self, now: Time) -> bool {
        bug!(hung_leader_stays => return true);
        self.watch.is_none_or(|watch| watch.until > now)
    }

    /// Records a heartbeat from the application.
    pub(super) fn on_alive(&mut self, now: Time) {
        if let Some(watch) = &mut self.watch {
            watch.until = now.after_us(watch.within_us);
        }
    }

    /// Starts a leadership transfer. No further proposals are accepted, and the successor takes
    /// over once it has all entries.
    pub(super) fn hand_over(&mut self, step: &mut LogStep<'_>, to: Option<NodeId>) {
        let ElectionRole::Leading(leading) = &mut self.role else { return };
        let members = self.entries.members();
        let able = |id: &NodeId| members.leads(id);
        let nearest = leading.followers.iter().filter(|follower| able(&follower.id));
        let nearest = nearest.max_by_key(|follower| follower.matched).map(|follower| follower.id);
        let to = to.filter(|id| able(id) && *id != leading.ballot.node).or(nearest);
        bug!(nearest_takes_over_whoever_is_named => let to = nearest);

        // The lease is no longer renewed, so if the successor does not catch up, the others hold an
        // election.
        leading.handing_over = to;
        self.hand_over_if_ready(step);
    }

    pub(super) fn hand_over_if_ready(&mut self, step: &mut LogStep<'_>) {
        let ElectionRole::Leading(leading) = &self.role else { return };
        let (Some(to), ballot) = (leading.handing_over, leading.ballot) else { return };
        let matched = leading.follower(&to).map(|follower| follower.matched);
        if matched == Some(self.entries.last_index()) {
            self.follow(step, None);
            let until = step.cx.now.after_us(2 * self.timing.election_us);
            self.transfer = self.transfer.map(|transfer| Transfer { until, ..transfer });
            // Stepping down needs no durable state, so the message does not wait for fsync.
            step.fx.send_now(to, Message::TakeOver { ballot });
        }
    }

    /// Transfers leadership to exactly `to`, and reports the outcome with an event.
    pub(super) fn transfer(&mut self, step: &mut LogStep<'_>, ticket: u64, to: NodeId) {
        let refusal = self.not_leader(step.cx.me);
        let able = self.entries.members().leads(&to) && to != step.cx.me;
        let half_us = self.timing.lease_us() / 2;

        match &mut self.role {
            ElectionRole::Leading(leading) if leading.handing_over.is_none() => {
                if !able || self.transfer.is_some() {
                    return step.refuse(ticket, Refusal::CannotLead);
                }
                leading.handing_over = Some(to);
            }
            _ => return step.refuse(ticket, refusal),
        }

        // The transfer times out after half a lease, so that this node can remain the leader.
        self.transfer = Some(Transfer { ticket, to, until: step.cx.now.after_us(half_us) });
        self.hand_over_if_ready(step);
    }

    /// Completes a pending transfer now that there is a new leader, which may or may not be the
    /// target.
    pub(super) fn on_new_leader(&mut self, step: &mut LogStep<'_>, ballot: Ballot) {
        let Some(transfer) = self.transfer else { return };
        let done = ballot.node == transfer.to;
        let outcome = if done { Outcome::Done(ballot) } else { Outcome::Elsewhere(ballot) };
        self.finish_transfer(step, outcome);
    }

    fn finish_transfer(&mut self, step: &mut LogStep<'_>, outcome: Outcome) {
        if let Some(Transfer { ticket, .. }) = self.transfer.take() {
            step.fx.emit(Event::Transferred { ticket, outcome });
        }
    }
}
