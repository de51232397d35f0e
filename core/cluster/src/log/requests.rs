//! Accepts or refuses the proposals, reads and membership changes that a leader is asked for.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::entry::{Members, Payload, Position};
use super::leader_state::{LeaderState, PendingRead};
use super::{ElectionRole, Event, Log, LogStep, MAX_READS, MAX_UNCOMMITTED, Refusal};

impl Log {
    pub(super) fn propose(&mut self, step: &mut LogStep<'_>, ticket: u64, data: Vec<Payload>) {
        let ElectionRole::Leading(LeaderState { ballot, handing_over: None, .. }) = self.role
        else {
            return step.refuse(ticket, self.not_leader(step.cx.me));
        };

        let waiting = self.entries.last_index() - self.commit;
        if data.is_empty() || waiting + data.len() as u64 > MAX_UNCOMMITTED::get() {
            return step.refuse(ticket, Refusal::Busy);
        }

        let first = Position { ballot, index: self.entries.last_index() + 1 };
        step.fx.emit(Event::Proposed { ticket, first });
        self.extend(step, data);
    }

    pub(super) fn read(&mut self, step: &mut LogStep<'_>, ticket: u64, by_lease: bool) {
        let now = step.cx.now;
        let index = self.commit;
        let refusal = self.not_leader(step.cx.me);
        let ElectionRole::Leading(leading) = &mut self.role else {
            return step.refuse(ticket, refusal);
        };
        bug!(read_before_its_own_entry => return step.fx.emit(Event::Readable { ticket, index }));

        if by_lease && leading.announced {
            return step.fx.emit(Event::Readable { ticket, index });
        }

        if leading.reads.len() >= MAX_READS::get() {
            return step.refuse(ticket, Refusal::Busy);
        }

        // All reads that arrive before the next heartbeat share one round.
        let first = leading.reads.is_empty();
        leading.reads.push_back(PendingRead { ticket, since: now, index });
        if first {
            self.heartbeat(step);
        }
    }

    pub(super) fn change(&mut self, step: &mut LogStep<'_>, ticket: u64, members: Members) {
        let ElectionRole::Leading(LeaderState { ballot, first, handing_over: None, .. }) =
            self.role
        else {
            return step.refuse(ticket, self.not_leader(step.cx.me));
        };

        // With two changes in progress, even under different leaders, quorums need not intersect.
        let is_committed = self.entries.members_since() <= self.commit && self.commit >= first;
        let sound = members.valid() && members.one_step_from(self.entries.members());
        if !is_committed || !sound {
            return step.refuse(ticket, Refusal::BadChange);
        }

        let first = Position { ballot, index: self.entries.last_index() + 1 };
        step.fx.emit(Event::Proposed { ticket, first });
        self.extend(step, [Payload::Members(Box::new(members))].into());
    }
}
