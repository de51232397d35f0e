//! The leader's side of replication: sending entries, tracking acknowledgements and advancing the
//! commit index. Its state is in `leader_state`. See `following` for the follower's side.

use alloc::vec::Vec;

use quorate_machine::{NodeId, Time};

use super::entries::Entries;
use super::entry::{Ballot, Entry, Payload, Position};
use super::follower::{Follower, Stranded};
use super::leader_state::LeaderState;
use super::message::{Message, RelativePosition};
use super::page::Page;
use super::{ElectionRole, Event, Log, LogStep, MAX_BYTES_PER_MESSAGE, MAX_ENTRIES_PER_MESSAGE};

/// Time after which entries no longer wait for an acknowledgement to be batched with others, in
/// microseconds. On a long link, that would add half a round trip to each commit.
const BATCH_US: u64 = 5_000;

/// Lag, in entries, above which replication to witnesses does not wait for a follower that has just
/// returned.
const MAX_AWAITED_LAG: u64 = 1_024;
quorate_machine::limit!(MAX_AWAITED_LAG: u64, 1..=32);

/// Time for which a commit waits for an append to carry it to the followers, in microseconds. A
/// message of its own would wake each of them twice for a write.
const ANNOUNCE_DELAY_US: u64 = 2_000;

/// The send time of an append that only announces a commit. It needs no reply, and an earlier version's
/// reply measures nothing.
pub(super) const UNANSWERED: Time = Time::ZERO;

/// Time without an answer after which a follower may be suspended, in microseconds.
const SILENT_US: u64 = 2_000_000;

impl Log {
    /// Appends the new leader's no-op entry and sends the first heartbeat.
    pub(super) fn begin_leadership(&mut self, step: &mut LogStep<'_>) {
        self.extend(step, [Payload::Noop].into());
        self.heartbeat(step);
    }

    /// Appends payloads under this leader's ballot and replicates them.
    pub(super) fn extend(&mut self, step: &mut LogStep<'_>, mut payloads: Vec<Payload>) {
        let ElectionRole::Leading(LeaderState { ballot, .. }) = self.role else { return };

        // Each page must fit in one message.
        loop {
            let fits = fitting(&payloads);
            let rest = if fits < payloads.len() { payloads.split_off(fits) } else { Vec::new() };
            let entries = payloads.into_iter().map(|payload| Entry { ballot, payload }).collect();
            self.write(step, self.entries.last_index(), entries);
            payloads = rest;
            if payloads.is_empty() {
                break;
            }
        }

        self.update_followers(step.cx.now);
        if let ElectionRole::Leading(leading) = &mut self.role {
            leading.unsynced.get_or_insert(step.cx.now);
        }

        // The leader's own copy counts only once it is durable. A message to itself, which is
        // delivered after the fsync, signals that.
        let index = self.entries.last_index();
        step.fx.send(step.cx.me, Message::Durable { ballot, index });
        self.replicate_all(step);
    }

    /// Rebuilds the follower list if the membership has changed.
    fn update_followers(&mut self, now: Time) {
        let last = self.entries.last_index();
        let version = self.entries.members_version();
        let ElectionRole::Leading(leading) = &mut self.role else { return };
        if leading.members == Some(version) {
            return;
        }

        let members = self.entries.members();
        let me = leading.ballot.node;
        let to_follower = |id: NodeId| {
            let existing = leading.follower(&id).cloned();
            let new = || Follower::new(id, last, !leading.promised.contains(&id));
            let votes = members.voters.contains(&id);
            let is_witness = members.witnesses.contains(&id);
            Follower { votes, is_witness, ..existing.unwrap_or_else(new) }
        };
        let mut followers: Vec<Follower> =
            members.all().filter(|id| *id != me).map(to_follower).collect();
        followers.sort_unstable_by_key(|follower| follower.id);
        leading.followers = followers;

        leading.votes = members.voters.contains(&me);
        leading.has_witness = !members.witnesses.is_empty();
        leading.quorum = members.quorum();
        leading.members = Some(version);
        bug!(long_lease_outlives_its_voters => return);

        if leading.announced && self.delays.is_some() {
            // After one more change, the voters that stated a long lease may be in no quorum. The
            // base lease is safe, because committing this change binds a new quorum for longer.
            let stated =
                leading.quorum_of(Some(leading.lease_until), |follower| follower.extended_until);
            let base = now.after_us(self.base_timing.lease_us());
            leading.lease_until =
                leading.lease_until.min(stated.flatten().unwrap_or(base).max(base));
        }
    }

    fn replicate_all(&mut self, step: &mut LogStep<'_>) {
        let last = self.entries.last_index();
        let base = self.entries.base().index;
        let patience_us = self.timing.election_us;
        let ElectionRole::Leading(leading) = &mut self.role else { return };
        let witnesses_last = match leading.has_witness {
            true => leading.witness_limit(step.cx.now, last, patience_us),
            false => last,
        };
        let now = step.cx.now;

        // Followers at the same index share one page.
        let mut shared: Option<(_, Page, u64)> = None;
        for follower in &mut leading.followers {
            let last = if follower.is_witness { witnesses_last } else { last };
            let pipeline = &mut follower.pipeline;
            while pipeline.has_room() && follower.next <= last && follower.next > base {
                let after = follower.next - 1;
                let max_bytes = pipeline.message_bytes();
                let is_due = self.delays.is_some() && now.since_us(pipeline.sent_at) >= BATCH_US;
                if !(pipeline.is_eager() || is_due || self.entries.fills(after, max_bytes)) {
                    break;
                }

                let key = (after, follower.is_witness, max_bytes);
                let (page, bytes) = match &shared {
                    Some((of, page, bytes)) if *of == key => (page.clone(), *bytes),
                    _ => {
                        let batch = self.entries.batch(after, last, follower.is_witness, max_bytes);
                        shared = Some((key, batch.0.clone(), batch.1));
                        batch
                    }
                };

                let end = after + page.len() as u64;
                pipeline.send(end, bytes, now);
                follower.next = end + 1;
                follower.commit_sent = self.commit.min(end);
                let to = follower.id;
                send_append(step, leading.ballot, &self.entries, to, after, page, self.commit);
            }
        }
    }

    /// Returns the members that this node leads but that cannot help it commit, each with the reason.
    pub(crate) fn stranded(
        &self,
        silent_since: Time,
    ) -> impl Iterator<Item = (NodeId, Stranded)> + '_ {
        let (since, followers) = match &self.role {
            ElectionRole::Leading(leading) => (leading.since, &leading.followers[..]),
            _ => (Time::ZERO, &[][..]),
        };
        followers.iter().filter_map(move |follower| {
            let reason = match () {
                () if follower.answered.unwrap_or(since) < silent_since => Stranded::Silent,
                () if follower.next <= self.entries.base().index => Stranded::NeedsSnapshot,
                () if follower.is_repairing => Stranded::Repairing,
                () => return None,
            };
            Some((follower.id, reason))
        })
    }

    /// Notes that a client of `node` waits until that node has applied the current commit index.
    /// Returns whether the next step may have to announce it.
    pub(crate) fn note_waiter(&mut self, node: NodeId) -> bool {
        let ElectionRole::Leading(leading) = &mut self.role else { return false };
        let Some(follower) = leading.followers.iter_mut().find(|it| it.id == node) else {
            return false;
        };
        follower.awaited = self.commit;
        self.announces_commits && follower.commit_sent < follower.awaited
    }

    /// Sends the commit index to the followers that no append is about to bring it to.
    pub(super) fn announce_commit(&mut self, step: &mut LogStep<'_>) {
        let ElectionRole::Leading(leading) = &mut self.role else { return };
        let now = step.cx.now;
        let due = leading.announce_at.take().unwrap_or(now.after_us(ANNOUNCE_DELAY_US));
        if !self.announces_commits {
            return;
        }

        let is_idle =
            |follower: &&mut Follower| follower.pipeline.is_idle() && !follower.is_witness;
        for follower in leading.followers.iter_mut().filter(is_idle) {
            let to = follower.id;
            let after = follower.matched;
            let commit = self.commit;
            if commit.min(after) <= follower.commit_sent {
                continue;
            }

            // Wait for an append to carry the index, unless a client of the follower needs it now.
            if now < due && follower.awaited <= follower.commit_sent {
                leading.announce_at = Some(due);
            } else {
                follower.commit_sent = commit.min(after);
                let notice =
                    append(leading.ballot, &self.entries, after, Page::EMPTY, commit, UNANSWERED);
                notice.into_iter().for_each(|message| step.fx.send_now(to, message));
            }
        }
    }

    /// Sends a heartbeat to every follower, and resends entries that were lost.
    pub(super) fn heartbeat(&mut self, step: &mut LogStep<'_>) {
        let now = step.cx.now;
        let patience_us = 2 * self.timing.heartbeat_us;
        let interval_us = self.heartbeat_interval_us();
        let ElectionRole::Leading(leading) = &mut self.role else { return };
        leading.heartbeat_at = now.after_us(interval_us);

        for follower in &mut leading.followers {
            // A follower answers in order, so entries are lost only if it has answered a later
            // message.
            let waits = follower.next > follower.matched + 1;
            let sent_at = follower.pipeline.sent_at;
            let is_overtaken = follower.answered > Some(sent_at);
            bug!(queued_entries_are_sent_again => let is_overtaken = true);
            if waits && is_overtaken && now.since_us(sent_at) > patience_us {
                follower.next = follower.resend_from.max(follower.matched + 1);
                follower.pipeline.reset(now);
            }

            // Refer to an index that the follower is known to have, so that the heartbeat does not
            // depend on appends in flight.
            let mut after = follower.matched.max(self.entries.base().index);
            // A suspended member never answers, and must see a committed entry of this ballot.
            let silent_us = now.since_us(follower.answered.unwrap_or(leading.since));
            if silent_us > SILENT_US.max(self.timing.election_us) && self.commit >= leading.first {
                after = after.max(leading.first);
            }

            let to = follower.id;
            send_append(step, leading.ballot, &self.entries, to, after, Page::EMPTY, self.commit);
        }

        leading.round = now;
        self.bind_followers(step);
        self.replicate_all(step);
        // A single voter is its own quorum.
        self.renew(step);
    }

    pub(super) fn on_appended(
        &mut self,
        step: &mut LogStep<'_>,
        from: NodeId,
        ballot: Ballot,
        matched: Result<u64, u64>,
        sent: Time,
    ) {
        let last = self.entries.last_index();
        let ElectionRole::Leading(leading) = &mut self.role else { return };
        let found = leading.followers.iter_mut().find(|follower| follower.id == from);
        let Some(follower) = found else { return };
        if leading.ballot != ballot || sent > step.cx.now {
            return;
        }

        let silent = |since: Time| step.cx.now.since_us(since) > self.timing.election_us;
        let back = follower.answered.is_none_or(silent);
        bug!(answers_count_from_their_arrival => let sent = step.cx.now);
        follower.answered = follower.answered.max(Some(sent));

        let before = follower.matched;
        match matched {
            Ok(matched) if matched <= last => {
                // The reply to a heartbeat does not acknowledge an append in flight.
                if matched > follower.matched {
                    follower.pipeline.on_matched(matched, step.cx.now);
                }
                follower.matched = follower.matched.max(matched);
                follower.next = follower.next.max(follower.matched + 1);
                if follower.next == follower.matched + 1 {
                    follower.pipeline.reset(step.cx.now);
                }
            }
            Err(end) if end < last => {
                // The follower may have lost entries: a witness that is removed and added in
                // another role restarts with an empty log. Continuing from the old match index
                // would cause an endless loop of rejections. Trusting a stale reply only resends
                // some entries.
                follower.matched = follower.matched.min(end);
                if !follower.pipeline.has_rewound_since(sent) {
                    follower.next = end + 1;
                    follower.resend_from = end + 1;
                    follower.pipeline.reset(step.cx.now);
                }
            }
            _ => return,
        }

        let needs_snapshot = follower.next <= self.entries.base().index;
        let has_unsent = follower.next <= last;
        // Send only the first snapshot chunk. The follower pulls the others.
        let is_lost = |at: Time| sent.since_us(at) > self.timing.election_us;
        let starts_snapshot = needs_snapshot && follower.chunk_sent_at.is_none_or(is_lost);

        let has_advanced = follower.matched > before;
        let lacks = last.saturating_sub(follower.matched);
        follower.behind =
            lacks > MAX_AWAITED_LAG::get() && (follower.behind || back || matched.is_err());
        // What this follower has gained may now be sent to the witnesses.
        let may_send = has_unsent || has_advanced && leading.has_witness;

        if starts_snapshot {
            self.serve_snapshot(step, from, ballot, None);
        }
        if has_advanced {
            self.advance_commit(step);
        }
        self.renew(step);
        if may_send {
            self.replicate_all(step);
        }
        self.hand_over_if_ready(step);
    }

    pub(super) fn on_durable(
        &mut self,
        step: &mut LogStep<'_>,
        from: NodeId,
        ballot: Ballot,
        index: u64,
    ) {
        let ElectionRole::Leading(leading) = &mut self.role else { return };
        if leading.ballot == ballot && from == step.cx.me {
            let took_us = leading.unsynced.map_or(0, |since| step.cx.now.since_us(since));
            leading.durable = leading.durable.max(index);
            let more = leading.durable < self.entries.last_index();
            leading.unsynced = more.then_some(step.cx.now);
            let waited_for = !leading.announced || !leading.reads.is_empty();
            let witnessed = leading.has_witness;

            self.on_local_delay(took_us, step.cx.now);
            self.advance_commit(step);
            if waited_for {
                self.renew(step);
            }
            if witnessed {
                self.replicate_all(step);
            }
        }
    }

    /// Advances the commit index to the highest entry of this leader's ballot that is durable on a
    /// quorum.
    fn advance_commit(&mut self, step: &mut LogStep<'_>) {
        let ElectionRole::Leading(leading) = &self.role else { return };
        let mine = leading.durable;
        bug!(own_copy_counted_at_once => let mine = self.entries.last_index());
        let reached = leading.quorum_of(mine, |follower| follower.matched);
        let Some(index) = reached.filter(|index| *index > self.commit) else { return };

        // "Only log entries from the leader's current term are committed by counting replicas."
        if index >= leading.first {
            self.commit = index;
            // A leader that is no longer a voter hands over once its own removal is committed.
            let members = self.entries.members();
            if !members.leads(&step.cx.me) && index >= self.entries.members_since() {
                self.hand_over(step, None);
            }
        }
    }

    /// Extends the lease, counting from the send time of the latest append that a quorum has
    /// acknowledged, and completes the reads that this confirms.
    pub(super) fn renew(&mut self, step: &mut LogStep<'_>) {
        let now = step.cx.now;
        let lease_us = self.base_timing.lease_us();
        let longest = now.after_us(self.timing.lease_us());
        bug!(long_lease_without_consent => let lease_us = self.timing.lease_us());
        let ElectionRole::Leading(leading) = &mut self.role else { return };

        let answered = leading.quorum_of(Some(now), |follower| follower.answered);
        let Some(Some(since)) = answered else { return };
        bug!(leads_past_its_lease => let since = now);

        let supported = |follower: &Follower| {
            follower.answered.map(|sent| sent.after_us(lease_us)).max(follower.extended_until)
        };
        let extended =
            self.delays.as_ref().and_then(|_| leading.quorum_of(Some(longest), supported)?);
        let until = since.after_us(lease_us).max(extended.unwrap_or(Time::ZERO));
        if leading.handing_over.is_none() {
            leading.lease_until = leading.lease_until.max(until);
        }

        // Until it has committed an entry of its own, a leader does not know what is committed.
        let certain = self.commit >= leading.first;
        if certain && !leading.announced && until >= now {
            leading.announced = true;
            leading.lease_until = until;
            step.emit(Event::Leading(leading.ballot));
        }

        while let Some(read) = leading.reads.front() {
            if !certain || read.since > since {
                break;
            }
            let index = read.index.max(leading.first);
            step.fx.emit(Event::Readable { ticket: read.ticket, index });
            leading.reads.pop_front();
        }

        // No heartbeat has been sent since the next read arrived, so it needs a new round.
        if leading.reads.front().is_some_and(|read| read.since > leading.round) {
            self.heartbeat(step);
        }
    }
}

fn send_append(
    step: &mut LogStep<'_>,
    ballot: Ballot,
    log: &Entries,
    to: NodeId,
    after: u64,
    entries: Page,
    commit: u64,
) {
    if let Some(message) = append(ballot, log, after, entries, commit, step.cx.now) {
        step.fx.send_now(to, message);
    }
}

/// Returns `None` if the entry `after` has been compacted.
fn append(
    ballot: Ballot,
    log: &Entries,
    after: u64,
    entries: Page,
    commit: u64,
    sent: Time,
) -> Option<Message> {
    let position = Position { ballot: log.ballot(after)?, index: after };
    let after = RelativePosition::new(position, ballot);
    Some(Message::Append { ballot, after, entries, commit, sent })
}

/// Returns how many of the leading payloads fit in one message, and at least 1.
fn fitting(payloads: &[Payload]) -> usize {
    let mut bytes = 0;
    let fits = |payload: &&Payload| {
        bytes += payload.weight();
        bytes <= MAX_BYTES_PER_MESSAGE::get()
    };
    payloads.iter().take(MAX_ENTRIES_PER_MESSAGE::get()).take_while(fits).count().max(1)
}
