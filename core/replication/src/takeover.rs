//! Takeover: the steps from acquiring the lock until the program may start.

use alloc::collections::BTreeSet;

use quorate_machine::NodeId;
use quorate_machine::sorted::SortedMap;

use crate::replica::{Replication, StepContext};
use crate::role::{Peer, Primary, Role, Takeover};
use crate::{Change, ChangeId, Event, History, InSync, Message, Why};

/// Interval after which a registry write or a fetch request is retried, in microseconds.
pub(crate) const RETRY_US: u64 = 1_000_000;
/// Longer round trips count as this, in microseconds, so that timeouts stay bounded.
pub(crate) const MAX_ROUND_TRIP_US: u64 = 1_000_000;
/// The timeout for a [silent](Takeover::silent) old primary is the normal timeout divided by this
/// number.
const SILENT_PRIMARY_DIVISOR: u64 = 8;

impl Replication {
    /// Starts a takeover after the host has acquired the lock.
    pub(crate) fn lead(&mut self, step: &mut StepContext<'_>, token: u64) {
        // A token is used only once, because after a crash there may be changes under it that this
        // node does not have.
        if token <= self.state.promised {
            return step.fx.emit(Event::CannotLead { token, why: Why::Overtaken });
        }

        self.promise(step, token);
        // Peer state from an earlier term as primary is stale.
        self.peers.values_mut().for_each(|peer| *peer = Peer::default());
        self.role = Role::Leading(Takeover {
            token,
            started_at: step.cx.now,
            member_positions: None,
            silent: None,
            fetch_target: None,
            until: None,
        });

        self.claim(step);
    }

    fn give_up(&mut self, step: &mut StepContext<'_>, token: u64, why: Why) {
        self.role = Role::Copy;
        self.fetching = None;
        step.fx.emit(Event::CannotLead { token, why });
    }

    /// Writes the token to the registry, if this replica is in sync. After that the old primary can
    /// no longer change the in-sync set.
    pub(crate) fn claim(&mut self, step: &mut StepContext<'_>) {
        let Role::Leading(leading) = &mut self.role else { return };
        let token = leading.token;
        let me = step.cx.me;

        let members = match &self.registered.in_sync {
            Some(entry) if entry.token > token => return self.give_up(step, token, Why::Overtaken),
            Some(entry) if entry.token == token => {
                if leading.member_positions.is_none() {
                    self.fence_members(step);
                }
                return;
            }
            Some(entry) if !entry.members.contains(&me) => {
                return self.give_up(step, token, Why::NotInSync);
            }
            Some(entry) => {
                let is_silent = self
                    .last_primary_contact
                    .is_some_and(|at| at.after_us(self.config.patience_us) <= step.cx.now);
                leading.silent = (is_silent && !self.lost).then_some(entry.primary);
                entry.members.clone()
            }
            // The first primary of a database is the only member of its in-sync set.
            None => [me].into(),
        };

        leading.until = Some(step.cx.now.after_us(RETRY_US));
        let in_sync = InSync { token, primary: me, members };
        step.fx.emit(Event::Write { revision: self.registered.revision, in_sync });
    }

    fn fence_members(&mut self, step: &mut StepContext<'_>) {
        let Role::Leading(leading) = &mut self.role else { return };
        leading.member_positions = Some(SortedMap::new());
        // The registry write is the only measure so far of how slow the network is.
        let round_trip_us = step.cx.now.since_us(leading.started_at).min(MAX_ROUND_TRIP_US);
        leading.until = Some(step.cx.now.after_us(self.config.patience_us.max(2 * round_trip_us)));

        let token = leading.token;
        self.peers.values_mut().for_each(|peer| peer.round_trip_us = round_trip_us);
        self.peers.keys().for_each(|peer| step.fx.send(*peer, Message::Seal { token }));
        self.check_member_answers(step);
    }

    fn members(&self) -> impl Iterator<Item = &NodeId> {
        self.registered.in_sync.iter().flat_map(|entry| &entry.members)
    }

    /// Records a peer's position during a takeover. The peer now rejects the old primary.
    pub(crate) fn on_member_position(
        &mut self,
        step: &mut StepContext<'_>,
        from: NodeId,
        change_id: ChangeId,
    ) {
        let is_member = self.members().any(|member| *member == from);
        let Role::Leading(Takeover { member_positions: Some(positions), .. }) = &mut self.role
        else {
            return;
        };
        if is_member {
            positions.insert(from, change_id);
            self.check_member_answers(step);
        }
    }

    /// Continues the takeover if every member has answered.
    fn check_member_answers(&mut self, step: &mut StepContext<'_>) {
        let Role::Leading(Takeover { member_positions: Some(positions), .. }) = &self.role else {
            return;
        };
        let lacks = |member: &&NodeId| **member != step.cx.me && !positions.contains_key(*member);
        let lacking: alloc::vec::Vec<NodeId> = self.members().filter(lacks).copied().collect();

        let Role::Leading(Takeover { silent, until, .. }) = &mut self.role else { return };
        if lacking.is_empty() {
            self.fetch_or_become_primary(step);
        } else if lacking == silent.as_slice() {
            let soon = step.cx.now.after_us(self.config.patience_us / SILENT_PRIMARY_DIVISOR);
            *until = until.map(|until| until.min(soon));
        }
    }

    /// Fetches the changes that the furthest member has beyond this replica. If there are none,
    /// becomes the primary and lets the program start.
    fn fetch_or_become_primary(&mut self, step: &mut StepContext<'_>) {
        let own = self.stand();
        let Role::Leading(Takeover {
            token,
            member_positions: Some(positions),
            fetch_target,
            until,
            ..
        }) = &mut self.role
        else {
            return;
        };

        if self.fetching.is_some() {
            return;
        }
        *until = None;

        let history = &self.state.history;
        bug!(takeover_ignores_the_answers => positions.values_mut().for_each(|id| *id = history.stand()));
        let beyond = positions.iter().filter(|(_, id)| !history.has(**id));
        if let Some((peer, id)) = beyond.max_by_key(|(_, id)| **id) {
            let peer = *peer;
            *fetch_target = Some(*id);
            return self.fetch(step, peer);
        }

        let token = *token;
        let positions = core::mem::take(positions);
        let members: BTreeSet<NodeId> = self.members().copied().collect();
        if self.lost {
            // Any other non-empty member has every acknowledged commit, and this replica now
            // contains that member's state.
            let is_compared = positions.values().any(|id| *id != ChangeId::default());
            bug!(lost_copies_lead_uncompared => let is_compared = true);
            if (members.len() > 1 || self.has_damaged_file) && !is_compared {
                return self.give_up(step, token, Why::NotInSync);
            }
            self.lost = false;
            self.persist_snapshot(step);
        }

        self.role = Role::Primary(Primary::new(token, members, own.position.txid));
        step.fx.emit(Event::Ready(own));

        let peers: alloc::vec::Vec<NodeId> = self.peers.keys().copied().collect();
        for peer in peers {
            match positions.get(&peer) {
                Some(id) => self.on_replica_position(step, peer, *id),
                None => self.fence_peer(step, peer),
            }
        }

        // Remove the members that just timed out, so that the program's first commit does not wait
        // for them again.
        self.shrink_in_sync_set(step, |acked| acked >= own.position.txid);
        self.advance(step);
    }

    /// Handles the result of fetching the furthest member's state. If the fetch failed, or that state
    /// is older than this replica's, the takeover continues without that member.
    pub(crate) fn on_member_fetched(
        &mut self,
        step: &mut StepContext<'_>,
        from: NodeId,
        found: Option<(Change, History)>,
    ) {
        let Role::Leading(Takeover { fetch_target, .. }) = &mut self.role else { return };
        let wanted = fetch_target.take();
        let own = self.state.history.last_under_token().filter(|_| !self.lost);

        // The member may have lost its data since it reported its position, or its disk may have
        // been rolled back. Either way it is still listed as in sync, but lacks acknowledged commits.
        let is_current = |history: &History| {
            bug!(fetched_states_are_taken_unseen => return true);
            wanted.is_some_and(|id| history.has(id)) && history.last_under_token() >= own
        };

        match found.filter(|(_, history)| is_current(history)) {
            Some((change, history)) => {
                // Two members may have diverged from each other. To avoid alternating between them,
                // consider only states further ahead than the fetched one, which may have been
                // reported in the meantime.
                if let Role::Leading(Takeover { member_positions: Some(positions), .. }) =
                    &mut self.role
                {
                    let own = &self.state.history;
                    let is_further = |id: ChangeId| id > history.stand() && !own.has(id);
                    positions.retain(|_, id| history.has(*id) || is_further(*id));
                }
                self.replace(step, change, history);
            }
            None => {
                if let Role::Leading(Takeover { member_positions: Some(positions), .. }) =
                    &mut self.role
                {
                    positions.remove(&from);
                }
            }
        }

        self.fetch_or_become_primary(step);
    }

    /// Asserts that a takeover waits for its timeout only while a member has not answered.
    pub(crate) fn check_takeover(&self) {
        if let Role::Leading(takeover) = &self.role
            && let (Some(positions), Some(_)) = (&takeover.member_positions, takeover.until)
            && let Some(entry) = &self.registered.in_sync
            && entry.token == takeover.token
        {
            let lacks = |it: &NodeId| *it != entry.primary && !positions.contains_key(it);
            assert!(entry.members.iter().any(lacks), "a takeover waits although all have answered");
        }
    }

    pub(crate) fn takeover_tick(&mut self, step: &mut StepContext<'_>) {
        let Role::Leading(leading) = &mut self.role else { return };
        if leading.until.is_none_or(|until| until > step.cx.now) {
            return;
        }

        leading.until = None;
        if leading.member_positions.is_some() {
            self.fetch_or_become_primary(step);
        } else {
            self.claim(step);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use bytes::Bytes;
    use quorate_machine::{Cx, Input, Machine, Time, WallTime, discard};

    use super::*;
    use crate::{Command, Config, Position, Registered};

    const ME: NodeId = NodeId([1; 32]);
    const OTHER: NodeId = NodeId([2; 32]);

    /// Returns a history with one change under each of `tokens`.
    fn history(tokens: &[u64]) -> History {
        let mut history = History::default();
        for (txid, &token) in (1..).zip(tokens) {
            history
                .push(ChangeId { token, position: Position { txid, checksum: 10 * txid + token } });
        }
        history
    }

    /// Returns the history with which a replica becomes the primary beside one other member.
    fn take_over(own: &History, theirs: &History) -> History {
        let mut replica = Replication::new(Config::default());
        replica.state.history = own.clone();
        let in_sync = Some(InSync { token: 9, primary: ME, members: [ME, OTHER].into() });
        let (stand, body) = (theirs.stand(), Bytes::new());
        let inputs = Vec::from([
            Input::Link { peer: OTHER, up: true },
            Input::Command(Command::Registered(Registered {
                revision: 9,
                in_sync,
                max_copies: None,
            })),
            Input::Command(Command::Lead(9)),
            Input::Message { from: OTHER, message: Message::Stands { token: 9, stand } },
            Input::Command(Command::Fetched {
                ticket: 1,
                found: Some((Change { stand, body }, theirs.clone())),
            }),
        ]);
        let cx = Cx { me: ME, now: Time::ZERO, wall: WallTime::ZERO, entropy: 0 };
        for input in inputs {
            replica.handle(cx, input, &mut discard());
        }
        assert_eq!(replica.writes_under(), Some(9));
        replica.state.history
    }

    #[test]
    fn the_later_of_two_diverged_members_wins_whichever_takes_over() {
        let cases: [(&[u64], &[u64]); 4] = [
            (&[3, 3, 3], &[3, 5]),
            (&[3, 3, 3], &[5, 5, 0]),
            (&[3, 0], &[3, 3, 3]),
            (&[3, 0], &[3, 5, 5, 0]),
        ];
        for (stale, current) in cases.map(|(stale, current)| (history(stale), history(current))) {
            assert_eq!(take_over(&current, &stale), current);
            assert_eq!(take_over(&stale, &current), current);
        }
    }

    #[test]
    fn a_change_that_a_member_found_in_its_file_is_adopted() {
        let migrated = history(&[3, 3, 0]);
        assert_eq!(take_over(&history(&[3, 3]), &migrated), migrated);
    }
}
