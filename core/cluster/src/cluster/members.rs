//! Cluster membership: creating a cluster, and adding, promoting and removing members one at a
//! time.

use alloc::vec::Vec;

use quorate_machine::{Input, Machine, NodeId, Time};

use super::leading::{Newcomer, ProposalBatch};
use super::message::{Body, ClusterId, Error, Event, Halt, MemberRole, Message, Record, Request};
use super::proposals::Requester;
use super::{CAUGHT_UP, Cluster, HELLO_MS, Health, Role, Step};
use crate::log::{self, Log, MAX_MEMBERS, Members};
use crate::registry::{Act, Level, Registry, Reply};

/// A learner that has not answered for this long is not promoted, in milliseconds.
const SILENT_MS: u64 = 2_500;

/// The next action for a membership change request.
enum Plan {
    /// The requested state has been reached.
    Done,
    Refuse(Error),
    /// Refuse for now, and ask for a link to the node.
    Connect(NodeId),
    Change(Members),
    /// First check that the node is available to join.
    Call(NodeId),
    /// Mark the learner for promotion to voter once it has caught up.
    Aspire(NodeId),
    /// All entries have been proposed. Wait for the new member to join.
    Await(NodeId, MemberRole),
    /// Dissolve the cluster.
    Dissolve,
    /// Raise the feature level to this number.
    Raise(u8),
}

impl Cluster {
    pub(super) fn start(&mut self, step: &mut Step<'_>) {
        (self.started, self.me, self.led_since) = (true, step.cx.me, step.cx.now);
        self.requests.start(step.cx);
        self.begin(step);
    }

    /// Starts participating in the cluster recorded in the journal, if there is one.
    pub(super) fn begin(&mut self, step: &mut Step<'_>) {
        self.roll_back_recovery(step);
        self.roll_back_restore(step);
        if self.supports(self.level).is_none() {
            return self.halt(step, Halt::Level(self.level));
        }
        if let Err(reason) = self.apply_seal(step) {
            return self.halt(step, reason);
        }
        if self.id.is_some() {
            if !self.log.is_started() {
                self.drive_log(step, Input::Start);
            }
            self.hello_at = Some(step.cx.now.after_ms(HELLO_MS));
        }
    }

    /// Creates a cluster with this node as its only member.
    pub(super) fn init(&mut self, step: &mut Step<'_>, ticket: u64) {
        if let Some(id) = self.id {
            return step.emit_now(Event::Answer { ticket, result: Err(Error::InCluster(id)) });
        }
        let id = ClusterId::random(&step.cx);
        self.join(step, id, 0);
        let members = Members::of([step.cx.me]);
        self.drive_log(step, Input::Command(log::Command::Found(members.clone())));
        self.write_cluster_identity(step);
        self.members = (0, members);
        self.init_request = Some(ticket);
    }

    /// Persists this node's membership in `cluster` and starts the log.
    pub(super) fn join(&mut self, step: &mut Step<'_>, cluster: ClusterId, since: u64) {
        step.fx.persist(Record::Joined { cluster, since });
        (self.resilience.stored, self.resilience.survey) = (None, None);
        self.enter(cluster, since);
        self.hello_at = Some(step.cx.now.after_ms(HELLO_MS));
        self.drive_log(step, Input::Start);
        step.fx.emit(Event::Joined(cluster));
    }

    /// Records in memory that this node has been a member of `cluster` since index `since`.
    pub(super) fn enter(&mut self, cluster: ClusterId, since: u64) {
        self.switch_promises_to(cluster);
        let before = self.id.filter(|own| cluster.succeeds(own));
        self.recovering = before.map(|own| (own, self.since));
        (self.id, self.since) = (Some(cluster), since);
    }

    /// Leaves the cluster as of index `at`: ends all requests and watches, and discards the
    /// cluster's state.
    pub(super) fn leave(&mut self, step: &mut Step<'_>, at: u64) {
        let Some(cluster) = self.id else { return };
        // Send the queued requests and answers first.
        self.send_batches(step);
        self.answer_all_removed(step);
        if let Some(ticket) = self.init_request.take() {
            step.emit_now(Event::Answer { ticket, result: Err(Error::Removed) });
        }
        self.watches.end_all(step);
        self.write_left(step, cluster, at, self.log.floor().ballot);
        step.fx.emit(Event::Left(cluster));
        step.fx.emit(Event::Covered);
    }

    /// Discards all state of the cluster except the record of leaving it and the promised ballot.
    /// The promise must survive, because this node may have made it after being added again without
    /// knowing so.
    pub(super) fn discard_cluster_state(&mut self, cluster: ClusterId, at: u64) {
        self.note_left(cluster, at);
        self.id = None;
        let promised = log::Record::Promised(self.log.promised());
        self.log = Log::new(self.config.timing, self.config.priority);
        self.log.restore(promised);
        self.registry = Registry::default();
        self.level = Level::V1.number();
        self.members = (0, Members::default());
        self.removed_at = None;
        self.proposals.clear();
        (self.compacting, self.bytes) = (None, 0);
        self.files.iter_mut().for_each(super::files::SnapshotFiles::reset);
        self.resilience.is_discard_pending = false;
        self.leading = None;
        self.hello_at = None;
    }

    /// Applies a committed membership.
    pub(super) fn apply_members(&mut self, step: &mut Step<'_>, index: u64, members: Members) {
        // Do not leave if the end of the log lists this node as a member again. It has acknowledged
        // that log, possibly as a voter, and must never forget acknowledged entries. A former
        // witness must restart with an empty log to take another role, so it rejects the entry that
        // adds it (`Log::append`).
        let back = self.log.members().has(&self.me);
        if index >= self.since.max(1) && !members.has(&self.me) && !back {
            self.removed_at.get_or_insert(index);
        }
        if members.witnesses.contains(&self.me) {
            self.watches.end_all(step);
        }
        let (_, before) = core::mem::replace(&mut self.members, (index, members));
        let Some(cluster) = self.id else { return };
        if self.leading.is_some() {
            let removed = before.all().filter(|node| !self.members.1.has(node));
            // A new leader may apply a removal long after the node was added again.
            let removed = removed.filter(|node| !self.log.members().has(node));
            for node in removed.filter(|node| *node != step.cx.me) {
                let body = Body::Removed { at: index };
                step.fx.send(node, Message { cluster, body });
            }
        }
    }

    /// Leaves the cluster if this node has been removed and is no longer the leader.
    pub(super) fn leave_if_removed(&mut self, step: &mut Step<'_>) {
        if self.id.is_some()
            && self.leading.is_none()
            && let Some(at) = self.removed_at
        {
            self.leave(step, at);
        }
    }

    /// Handles a message with another cluster's id, or any message while this node is in no
    /// cluster.
    pub(super) fn on_foreign_message(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        cluster: ClusterId,
        body: &Body,
    ) {
        if let Some(own) = self.id {
            if own.succeeds(&cluster) {
                return self.notify_abandoned_member(step, from, cluster, body);
            }
            // The sender has added this node, or intends to, and is waiting for a reply.
            if let Body::Log(log::Message::Append { .. }) | Body::Call = body {
                step.fx.send(from, Message { cluster, body: Body::Elsewhere });
            }
            return;
        }
        match body {
            Body::Join { since } if !self.has_left(cluster, *since) => {
                self.join(step, cluster, *since);
            }
            Body::Log(_) | Body::Call => {
                step.fx.send(from, Message { cluster, body: Body::Stranger });
            }
            _ => {}
        }
    }

    /// Handles a peer's reply that it is in no cluster. Sends it the join index if it is a member,
    /// and a removal notice otherwise.
    pub(super) fn on_stranger(&mut self, step: &mut Step<'_>, from: NodeId) {
        let Some(cluster) = self.id else { return };
        if self.log.members().has(&from) {
            let body = Body::Join { since: self.log.members_since() };
            step.fx.send(from, Message { cluster, body });
        } else {
            self.notify_if_removed(step, from);
        }
    }

    /// Sends `from` a removal notice if it is in neither the committed nor the latest membership.
    pub(super) fn notify_if_removed(&mut self, step: &mut Step<'_>, from: NodeId) {
        let Some(cluster) = self.id else { return };
        if !self.members.1.has(&from) && !self.log.members().has(&from) {
            let body = Body::Removed { at: self.registry.index() };
            step.fx.send(from, Message { cluster, body });
        }
    }

    /// Returns whether to trust membership claims by `from`: it is the leader or a member according
    /// to this node's log. A newly added node that has no log yet must trust any sender.
    pub(super) fn trusts_membership_from(&self, from: &NodeId) -> bool {
        let (_, committed) = &self.members;
        let leads = self.log.leader().is_some_and(|leader| leader.node == *from);
        let members = self.log.members();
        leads || members.has(from) || committed.has(from) || members.voters.is_empty()
    }

    /// Handles a peer's notice that this node is not a member as of index `at`.
    pub(super) fn on_removed(&mut self, step: &mut Step<'_>, at: u64) {
        let (index, members) = &self.members;
        // Also ignore the notice if this node has been added again since: see `apply_members`.
        let back = self.log.members_since() > at && self.log.members().has(&step.cx.me);
        let knows_better = *index >= at && members.has(&step.cx.me) || back;
        // A leader has all committed entries, so a higher index can only come from a cluster that
        // was recovered without this node.
        let given_up = at > self.log.last().index;
        if at >= self.since && !knows_better && (self.leading.is_none() || given_up) {
            if self.leading.is_some() {
                self.retire(step);
            }
            self.leave(step, at);
        }
    }

    /// Handles a reply that an added node belongs to another cluster. Fails the request that added
    /// the node and removes it again. An established voter is not removed automatically: the
    /// operator must decide about the entries that it acknowledged.
    pub(super) fn on_elsewhere(&mut self, step: &mut Step<'_>, from: NodeId) {
        let learns = seat(self.log.members(), &from) == Some(MemberRole::Learner);
        let Some(leading) = &mut self.leading else { return };
        let added = leading.newcomers.extract_if(.., |newcomer| newcomer.node == from);
        let mut askers: Vec<Requester> = added.map(|newcomer| newcomer.asker).collect();
        let is_added =
            |request: &Request| matches!(request, Request::Add { node, .. } if *node == from);
        if let Some((asker, ..)) = leading.changes.pop_front_if(|(_, request, _)| is_added(request))
        {
            leading.begun = false;
            leading.clear_join_check();
            askers.push(asker);
        }
        if learns || !askers.is_empty() {
            leading.elsewhere.insert(from);
        }
        for asker in askers {
            self.answer(step, asker, Some(Err(Error::Elsewhere(from))));
        }
    }

    /// Dissolves the cluster. This node must be its only member.
    fn dissolve(&mut self, step: &mut Step<'_>) {
        self.retire(step);
        self.leave(step, self.log.last().index);
    }

    /// Steps down if this node is the leader.
    pub(super) fn retire(&mut self, step: &mut Step<'_>) {
        self.drive_log(step, Input::Command(log::Command::Retire));
        while let Some(event) = step.bus.pop_front() {
            self.on_log_event(step, event);
        }
    }

    pub(super) fn broadcast_hello(&mut self, step: &mut Step<'_>) {
        let Some(cluster) = self.id else { return };
        if self.log.leader().is_some() {
            return;
        }
        for peer in self.links.keys().copied() {
            step.fx.send(peer, Message { cluster, body: Body::Hello });
        }
    }

    /// Queries `peer` whether this node is still a member, since it may have been removed while
    /// disconnected.
    pub(super) fn send_hello(&self, step: &mut Step<'_>, peer: NodeId) {
        if let Some(cluster) = self.id {
            step.fx.send(peer, Message { cluster, body: Body::Hello });
        }
    }

    pub(super) fn on_link(&mut self, step: &mut Step<'_>, peer: NodeId, up: bool) {
        if up {
            self.links.insert(peer, step.cx.now);
            self.send_hello(step, peer);
            self.resend_to(step, peer);
        } else {
            self.links.remove(&peer);
            self.requeue_after_disconnect(peer);
        }
        self.drive_log(step, Input::Link { peer, up });
    }

    /// Advances membership changes by one step: a requested change, a rise of the feature level, or
    /// the promotion of a learner that has caught up.
    pub(super) fn change_members(&mut self, step: &mut Step<'_>) {
        loop {
            let Some(leading) = &self.leading else { return };
            if leading.changing || step.change_submitted || !leading.is_ready() {
                return;
            }
            let Some((asker, request, deadline)) = leading.changes.front() else {
                let Some(level) = self.next_level() else { return self.reconcile_members(step) };
                self.set_changing(step);
                return self.propose_level(step, level);
            };
            let (asker, over) = (*asker, *deadline <= step.cx.now);
            let plan = self.plan(step, request, leading.begun);
            let result = match plan {
                // The originating node has already answered the request with a timeout.
                _ if over => None,
                Plan::Done => Some(Ok(Reply::Done { revision: self.registry.revision() })),
                Plan::Refuse(error) => Some(Err(error)),
                Plan::Connect(node) => {
                    step.emit_now(Event::LinkNeeded(node));
                    Some(Err(Error::Unreachable(node)))
                }
                Plan::Await(node, seat) => {
                    self.await_newcomer(node, seat);
                    None
                }
                Plan::Change(members) => match self.can_commit_change(step.cx.now, &members) {
                    Some(true) => return self.propose_members(step, members),
                    Some(false) => Some(Err(Error::Unavailable(self.reach()))),
                    None => return,
                },
                Plan::Dissolve => return self.dissolve(step),
                Plan::Raise(level) => {
                    self.set_changing(step);
                    return self.propose_level(step, level);
                }
                Plan::Call(node) => return self.send_join_check(step, node),
                Plan::Aspire(node) => {
                    self.set_changing(step);
                    return self.propose_act(step, ProposalBatch::Change, Act::Aspire { node });
                }
            };
            if let Some(leading) = &mut self.leading {
                leading.changes.pop_front();
                leading.begun = false;
                // A later request must check the voters' reachability again.
                leading.next_voters = None;
                leading.clear_join_check();
            }
            if let Some(result) = result {
                self.answer(step, asker, Some(result));
            }
        }
    }

    fn send_join_check(&mut self, step: &mut Step<'_>, node: NodeId) {
        if let (Some(cluster), Some(leading)) = (self.id, &mut self.leading)
            && leading.start_join_check(node, step.cx.now)
        {
            step.fx.send(node, Message { cluster, body: Body::Call });
        }
    }

    /// Moves the requester at the front of the queue to the newcomers list, so that later changes
    /// need not wait for the node to join.
    fn await_newcomer(&mut self, node: NodeId, seat: MemberRole) {
        let Some(leading) = &mut self.leading else { return };
        if let Some((asker, _, deadline)) = leading.changes.front() {
            leading.newcomers.push(Newcomer { asker: *asker, node, seat, deadline: *deadline });
        }
    }

    /// Answers the add requests of nodes that have now joined in their requested role.
    pub(super) fn answer_newcomers(&mut self, step: &mut Step<'_>) {
        let (members, revision) = (&self.members.1, self.registry.revision());
        let Some(leading) = &mut self.leading else { return };
        let mut over = Vec::new();
        leading.newcomers.retain(|newcomer| {
            let node = newcomer.node;
            let result = match seat(members, &node) {
                None => Err(Error::NotAMember(node)),
                Some(seat) if seat == newcomer.seat && self.log.matched(&node) > Some(0) => {
                    Ok(Reply::Done { revision })
                }
                // Drop expired requests: the originating node has already answered them with a
                // timeout.
                Some(_) => return newcomer.deadline > step.cx.now,
            };
            over.push((newcomer.asker, result));
            false
        });
        for (asker, result) in over {
            self.answer(step, asker, Some(result));
        }
    }

    fn set_changing(&mut self, step: &mut Step<'_>) {
        // If the log rejects the change, because another change or a leadership transfer is in
        // progress, retry in a later step.
        step.change_submitted = true;
        if let Some(leading) = &mut self.leading {
            leading.changing = true;
            leading.next_voters = None;
            leading.begun = !leading.changes.is_empty();
        }
    }

    fn propose_members(&mut self, step: &mut Step<'_>, members: Members) {
        self.set_changing(step);
        let ticket = self.next_request_id();
        if let Some(leading) = &mut self.leading {
            leading.batches.insert(ticket, ProposalBatch::Change);
        }
        self.drive_log(step, Input::Command(log::Command::Change { ticket, members }));
    }

    /// Proposes the membership changes that need no request: removes nodes that are in another
    /// cluster or have left the mesh, and promotes learners that have caught up.
    fn reconcile_members(&mut self, step: &mut Step<'_>) {
        let Some(leading) = &mut self.leading else { return };
        let members = self.log.members();
        leading.elsewhere.retain(|node| members.has(node));
        if let Some(node) = leading.elsewhere.first() {
            let members = without(members, node);
            return self.propose_members(step, members);
        }
        let expelled = members.all().find(|node| self.expelled.contains(node));
        if let Some(node) = expelled {
            let members = without(members, &node);
            // The last voter that stores data cannot be removed.
            if members.valid() {
                match self.can_commit_change(step.cx.now, &members) {
                    Some(true) => return self.propose_members(step, members),
                    Some(false) => {}
                    None => return,
                }
            }
        }
        let members = self.log.members();
        let aspires =
            |node: &&NodeId| members.learners.contains(*node) && self.lag(node) <= CAUGHT_UP::get();
        if let Some(node) = self.registry.aspirants().iter().find(aspires) {
            let members = promoted(members, *node);
            if self.can_commit_change(step.cx.now, &members) == Some(true) {
                self.propose_members(step, members);
            }
        }
    }

    /// Returns whether the voters in `members` could commit the change to that membership. If they
    /// could not, the cluster would be unavailable until more of these voters came back. The link
    /// to a voter that has just died stays up for a while, so a majority must reply to a message
    /// sent after the change was first considered. Returns `None` until then.
    fn can_commit_change(&mut self, now: Time, members: &Members) -> Option<bool> {
        bug!(removed_without_a_majority => return Some(true));
        let voters = &members.voters;
        let is_majority = |count: usize| 2 * count > voters.len();
        // A node that is not a member yet has been sent nothing to reply to, so a link is enough.
        let new = |node: &NodeId| !self.log.members().has(node) && self.links.contains_key(node);
        let here = |node: &&NodeId| new(node) || self.reaches(node);
        // Witnesses alone cannot commit anything.
        let data = voters.iter().filter(here).any(|node| members.leads(node));
        if !data || !is_majority(voters.iter().filter(here).count()) {
            return Some(false);
        }
        if *voters == self.log.members().voters {
            return Some(true);
        }
        let since = self.leading.as_mut()?.considered_since(voters, now);
        let answers = |node: &&NodeId| {
            **node == self.me || new(node) || self.log.last_answered(node) > Some(since)
        };
        is_majority(voters.iter().filter(answers).count()).then_some(true)
    }

    /// Returns the number of entries by which a member lags. A member that has never replied or is
    /// disconnected has the maximum lag, because promoting it could stall a cluster whose log is
    /// still short.
    fn lag(&self, node: &NodeId) -> u64 {
        let last = self.log.last().index;
        match self.log.matched(node).filter(|_| self.links.contains_key(node)) {
            None | Some(0) => u64::MAX,
            Some(matched) => last.saturating_sub(matched),
        }
    }

    /// Returns whether a member has stopped answering although its link is up, as a paused process does.
    fn is_silent(&self, now: Time, node: &NodeId) -> bool {
        self.log.last_answered(node).is_some_and(|at| at.after_ms(SILENT_MS) < now)
    }

    fn plan(&self, step: &Step<'_>, request: &Request, has_started: bool) -> Plan {
        let members = self.log.members();
        match *request {
            Request::Add { node, seat } => self.plan_to_add(step, node, seat, has_started),
            Request::Remove { node } if !members.has(&node) => {
                if has_started {
                    Plan::Done
                } else {
                    Plan::Refuse(Error::NotAMember(node))
                }
            }
            Request::Remove { node } => {
                let members = without(members, &node);
                if members.valid() { Plan::Change(members) } else { Plan::Refuse(Error::LastVoter) }
            }
            Request::Promote { node } => match seat(members, &node) {
                None => Plan::Refuse(Error::NotAMember(node)),
                Some(MemberRole::Voter) => Plan::Done,
                Some(MemberRole::Witness) => Plan::Refuse(Error::WrongSeat(node)),
                Some(MemberRole::Learner) if self.lag(&node) > CAUGHT_UP::get() => {
                    let entries = self.lag(&node).min(self.log.last().index);
                    Plan::Refuse(Error::Behind { entries })
                }
                Some(MemberRole::Learner) if self.is_silent(step.cx.now, &node) => {
                    Plan::Refuse(Error::Unreachable(node))
                }
                Some(MemberRole::Learner) => Plan::Change(promoted(members, node)),
            },
            Request::Dissolve if members.all().count() > 1 => Plan::Refuse(Error::OthersTakePart),
            Request::Dissolve => Plan::Dissolve,
            Request::Upgrade { level } if level <= self.level => Plan::Done,
            Request::Upgrade { level } => {
                self.check_upgrade(level).map_or_else(Plan::Refuse, |()| Plan::Raise(level))
            }
            Request::Change(_)
            | Request::Query { .. }
            | Request::KeepAlive { .. }
            | Request::HandOver { .. } => Plan::Refuse(Error::Busy),
        }
    }

    fn plan_to_add(
        &self,
        step: &Step<'_>,
        node: NodeId,
        wanted: MemberRole,
        has_started: bool,
    ) -> Plan {
        let members = self.log.members();
        let aspires = self.registry.aspirants().contains(&node);
        match (seat(members, &node), wanted) {
            (Some(MemberRole::Learner), MemberRole::Voter) if aspires => Plan::Await(node, wanted),
            (Some(MemberRole::Learner), MemberRole::Voter) => Plan::Aspire(node),
            (Some(seat), wanted) if seat == wanted && has_started => Plan::Await(node, wanted),
            (Some(seat), wanted) if seat == wanted => Plan::Done,
            (Some(_), _) => Plan::Refuse(Error::OtherSeat(node)),
            (None, _) if members.all().count() >= MAX_MEMBERS => {
                Plan::Refuse(Error::TooManyMembers)
            }
            (None, _) if !self.links.contains_key(&node) && node != step.cx.me => {
                Plan::Connect(node)
            }
            (None, _) if self.is_below_level(&node, self.level) => {
                Plan::Refuse(Error::WrongSeat(node))
            }
            // A witness counts towards the quorum immediately. Adding one that belongs to another
            // cluster could block all further commits.
            (None, MemberRole::Witness) if !self.can_join(node) => Plan::Call(node),
            (None, MemberRole::Witness) => {
                let mut members = members.clone();
                members.voters.insert(node);
                members.witnesses.insert(node);
                Plan::Change(members)
            }
            (None, MemberRole::Voter | MemberRole::Learner) => {
                let mut members = members.clone();
                members.learners.insert(node);
                Plan::Change(members)
            }
        }
    }

    fn can_join(&self, node: NodeId) -> bool {
        self.leading.as_ref().is_some_and(|leading| leading.can_join(node))
    }

    /// Starts a leadership transfer.
    pub(super) fn hand_over(&mut self, step: &mut Step<'_>, asker: Requester, to: Option<NodeId>) {
        let (me, members) = (step.cx.me, self.log.members());
        let able = members.voters.iter().any(|node| *node != me && members.leads(node));
        let error = match to {
            Some(to) if to == me => {
                let revision = self.registry.revision();
                return self.answer(step, asker, Some(Ok(Reply::Done { revision })));
            }
            Some(to) if !members.has(&to) => Some(Error::NotAMember(to)),
            Some(to) if !members.leads(&to) => Some(Error::WrongSeat(to)),
            _ if !able => Some(Error::LastVoter),
            _ => None,
        };
        if let Some(error) = error {
            return self.answer(step, asker, Some(Err(error)));
        }
        if let Some(leading) = &mut self.leading {
            leading.handing_over.push(asker);
        }
        self.drive_log(step, Input::Command(log::Command::HandOver { to }));
    }

    /// Emits events for changes of the leader and of the cluster's health.
    pub(super) fn observe(&mut self, step: &mut Step<'_>) {
        let me = step.cx.me;
        let leader = match &self.leading {
            Some(leading) => Some(leading.ballot),
            None => self.log.leader().filter(|ballot| ballot.node != me),
        };
        let leader = leader.filter(|_| self.id.is_some() && self.halted.is_none());
        if leader != self.reported_leader {
            (self.reported_leader, self.led_since) = (leader, step.cx.now);
            self.counters.leader_changes += u64::from(leader.is_some());
            self.requests.resume();
            if leader.is_some() {
                self.hello_at = None;
            } else if self.id.is_some() {
                self.hello_at = Some(step.cx.now.after_ms(HELLO_MS));
            }
            step.emit_now(Event::LeaderChanged(leader));
            self.route_idle(step);
            self.flush(step);
        }
        let linked = |node: NodeId| node == me || self.links.contains_key(&node);
        let health = match (self.id, leader) {
            (None, _) => Health::Outside,
            (Some(_), None) => Health::Leaderless,
            _ if self.log.repair().is_some() || self.stranded().next().is_some() => {
                Health::Degraded
            }
            _ if self.log.members().all().all(linked) => Health::Whole,
            _ => Health::Degraded,
        };
        if health != self.reported_health {
            self.reported_health = health;
            step.emit_now(Event::HealthChanged(health));
        }
    }

    /// Returns whether the local registry reflects the log's contents. False on a witness, and on a
    /// former witness that has not yet restarted with an empty log.
    pub(super) fn stores_data(&self) -> bool {
        !matches!(self.role(), Role::Outside | Role::Witness) && !self.log.is_blank()
    }

    /// Returns this node's role in its cluster.
    #[must_use]
    pub fn role(&self) -> Role {
        match seat(self.log.members(), &self.me) {
            _ if self.id.is_none() => Role::Outside,
            _ if self.leading.is_some() => Role::Leader,
            Some(MemberRole::Voter) => Role::Follower,
            Some(MemberRole::Witness) => Role::Witness,
            Some(MemberRole::Learner) | None => Role::Learner,
        }
    }
}

pub(super) fn seat(members: &Members, node: &NodeId) -> Option<MemberRole> {
    if members.witnesses.contains(node) {
        Some(MemberRole::Witness)
    } else if members.voters.contains(node) {
        Some(MemberRole::Voter)
    } else if members.learners.contains(node) {
        Some(MemberRole::Learner)
    } else {
        None
    }
}

fn without(members: &Members, node: &NodeId) -> Members {
    let mut members = members.clone();
    members.voters.remove(node);
    members.witnesses.remove(node);
    members.learners.remove(node);
    members
}

fn promoted(members: &Members, node: NodeId) -> Members {
    let mut members = members.clone();
    members.learners.remove(&node);
    members.voters.insert(node);
    members
}
