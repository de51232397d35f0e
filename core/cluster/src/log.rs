//! The consensus log: a few voters agree on one sequence of entries, and on the leader that may
//! extend it.
//!
//! A leader appends entries and replicates them to its followers. An entry that is durable on a
//! quorum of voters is *committed* and never changes. Every new leader must therefore have all
//! committed entries, and every former leader must know that it has lost leadership. Quorum
//! intersection guarantees the first. Timeouts, which each node measures on its own clock,
//! guarantee the second.
//!
//! **Replication follows Raft** (Ongaro and Ousterhout, *In Search of an Understandable Consensus
//! Algorithm*, 2014). Each entry carries the ballot under which it was proposed. An append names
//! the position that precedes its first entry. A follower that does not have that position rejects
//! the append and reports the index from which it needs entries (§5.3). "A leader never commits
//! entries from previous terms by counting replicas" (§5.4.2): only entries with the leader's own
//! ballot are counted, which is why a leader starts with a no-op entry.
//!
//! **Elections follow Paxos.** Ng, Haridi and Carbone (*Omni-Paxos: Breaking the Barriers of
//! Partial Connectivity*, 2023) show that Raft remains leaderless forever if the only node that
//! still reaches a quorum has a stale log: neither that node nor any other can win. Here, a voter
//! *promises* a ballot regardless of the candidate's log, and sends the candidate the entries that
//! it is missing. Among a quorum of promises, the candidate adopts the log with the greatest last
//! position. That log contains every committed entry, because the two quorums share a voter that
//! accepted the entry before it promised. This is Raft's up-to-date check, moved to the candidate,
//! which can act on it. A promise to a higher ballot replaces one to a lower ballot, so there are
//! no split votes.
//!
//! **Pre-vote.** A voter that has had no message from a leader for [`Timing::election_us`] first
//! queries whether the other voters would promise (Raft's pre-vote, §9.6 of Ongaro's dissertation,
//! without the log check). It raises its ballot only if a quorum would. A voter that is in contact
//! with a leader refuses, so a node that returns from a partition does not disrupt the cluster. As
//! long as a quorum is in contact with its leader, ballots do not change, however many messages are
//! lost.
//!
//! **At most one leader.** A node acts as leader only while a quorum has acknowledged appends that
//! it sent less than one *lease* ago by its own clock. A voter that has acknowledged an append
//! refuses all candidates for a period that exceeds the lease by more than [`DRIFT_PERCENT`] of
//! drift between the two clocks. A partitioned leader therefore stops on its own before another can
//! start. If clocks drift more than that, the ballot still fences: appends from a deposed leader
//! are rejected, and a ballot or index that it hands out as a fencing token is lower than its
//! successor's.
//!
//! **Stepping down** (module `step_down`). A leadership always ends before any other node can learn of
//! it, so a notice from the old leader can replace the voters' timeout. The leader *releases* the
//! voters when its lease expires. This shortens outages in which it can still send to some nodes,
//! for example when it has only lost the ability to receive. It names a successor on request, or
//! when its own disk hangs.
//!
//! **Timing** can follow the network (modules `timing` and `adaptive_timeout`). **Flow control** is by bytes
//! in flight (`window`, `pipeline`). A voter that has **lost entries** abstains until it has fetched
//! them again (`repairing`).
//!
//! **Special cases.**
//!
//! - A restarted voter has forgotten which leader it last acknowledged, so it refuses candidates as
//!   if it had just acknowledged one.
//! - To transfer leadership, the leader names its successor, stops, and *releases* the voters,
//!   which then promise the successor without waiting.
//! - A witness votes and stores positions without payloads. It never becomes leader, and if only a
//!   witness has the latest entries, a candidate must wait for a node that has their data. A
//!   witness is therefore sent an entry last, once all responsive data-storing voters have it.
//! - A former witness that is given another role cannot become leader either. It accepts the entry
//!   with its new role only after discarding its payload-free log.
//! - A follower that needs entries that the leader has compacted pulls the snapshot in chunks.
//! - Membership changes by one voter at a time. A change takes effect as soon as it is in the log,
//!   and is allowed only after the leader has committed an entry of its own (§4.1 of the
//!   dissertation, with the correction of 2015).
//! - A candidate may adopt membership changes that it did not know of. It then also needs promises
//!   from a quorum of the new members before it becomes leader.

use alloc::boxed::Box;

use bytes::Bytes;
use quorate_machine::{Cx, Effects, Input, Machine, NodeId, Time, earliest};

mod adaptive_timeout;
mod command;
mod dispatch;
mod election;
mod entries;
mod entry;
mod follower;
mod following;
mod leader_state;
mod leading;
mod message;
mod page;
mod pipeline;
mod repairing;
mod requests;
mod sending_snapshots;
mod snapshots;
mod status;
mod step_down;
#[cfg(test)]
mod tests;
mod timing;
mod window;

pub use command::{Command, Event, Outcome, Refusal};
use election::{PreVote, Preparing};
use entries::Entries;
pub use entries::{MAX_BYTES_PER_MESSAGE, MAX_ENTRIES_PER_MESSAGE};
pub use entry::{Ballot, Entry, Members, Payload, Position};
pub use follower::Stranded;
use following::IncomingSnapshot;
use leader_state::LeaderState;
pub use message::{
    Checkpoint, Extension, LeaderView, Message, Piece, Record, RelativePosition, Snapshot,
};
pub use page::Page;
pub use repairing::Repair;
use repairing::Repairing;
use step_down::{LivenessCheck, Transfer};
use timing::Delays;
pub use timing::{DRIFT_PERCENT, Timing, TimingBounds};
pub(crate) use window::{Flight, Window};

/// Maximum number of voters and learners.
pub const MAX_MEMBERS: usize = 64;
/// Maximum number of uncommitted entries that a leader accepts.
pub const MAX_UNCOMMITTED: u64 = 1 << 16;
quorate_machine::limit!(pub MAX_UNCOMMITTED: u64, 16..=256);
/// Maximum number of reads that may wait for the leader to confirm its leadership.
pub const MAX_READS: usize = 1 << 14;
quorate_machine::limit!(pub MAX_READS: usize, 2..=32);
/// Maximum size of one snapshot chunk, in bytes.
pub const MAX_CHUNK: usize = 256 * 1024;
quorate_machine::limit!(pub MAX_CHUNK: usize, 256..=4_096);
/// Maximum size of a snapshot that a node accepts, in bytes.
pub const MAX_SNAPSHOT: u64 = 1 << 32;
/// Maximum amount by which a message's ballot number may exceed the highest that this node has
/// seen. Messages beyond it are ignored, because otherwise a single message could exhaust the
/// ballot space. At one election per second, this many take eight years.
pub const MAX_BALLOT_JUMP: u64 = 1 << 28;

/// A node's current role in the election protocol.
#[derive(Clone, Debug, Hash, serde::Serialize, serde::Deserialize)]
enum ElectionRole {
    Following,
    Asking(PreVote),
    Preparing(Preparing),
    Leading(LeaderState),
}

/// One node's replica of the consensus log. See the [module](self).
#[derive(Clone, Debug, Hash, serde::Serialize, serde::Deserialize)]
pub struct Log {
    /// The timing that is in effect. It is never shorter than `base_timing`, which all members share.
    timing: Timing,
    base_timing: Timing,
    /// Set if the timing follows the network.
    delays: Option<Delays>,
    /// For how long this node must refuse candidates after a restart, if longer than the base timeout.
    reserved_us: u64,
    /// Set while the log may lack entries that this node has acknowledged.
    repair: Option<Repairing>,
    /// Election priority. A node with a higher priority campaigns earlier.
    priority: u8,
    /// Election jitter: the extra delay before this node campaigns, in microseconds.
    jitter_us: u64,
    /// The highest ballot number that this node has seen in a rejection.
    seen: u64,
    entries: Entries,
    /// Invariant: it ends at `entries.base()`, which is zero if there is none.
    snapshot: Option<Snapshot>,
    /// Invariant: no entry has a higher ballot, and a node prepares and leads only under this one.
    promised: Ballot,
    /// Invariant: `entries.base().index <= commit <= entries.last_index()`.
    commit: u64,
    /// The index up to which committed entries have been emitted to the parent.
    ///
    /// Invariant: `emitted <= commit`. Once the log has started, they are equal between steps.
    emitted: u64,
    /// The ballot of the current leader, if known.
    ///
    /// Invariant: `leader <= promised`, and it is `None` while this node campaigns.
    leader: Option<Ballot>,
    /// The leader whose lease may depend on this node, and until when.
    bound: Option<LeaderStickiness>,
    /// When to campaign, or to consider the leader lost, unless a leader makes contact first.
    campaign_at: Option<Time>,
    role: ElectionRole,
    /// The leadership transfer in progress.
    transfer: Option<Transfer>,
    /// Set if the application must send heartbeats.
    watch: Option<LivenessCheck>,
    /// The snapshot that is being received.
    incoming: Option<IncomingSnapshot>,
    /// Whether the replayed journal has a gap. Only a later snapshot can close it.
    gap: bool,
    /// The position up to which this node had an earlier membership, whose acknowledged entries it
    /// has discarded.
    forgotten: Position,
    /// Whether followers are notified of commits even if no append follows.
    announces_commits: bool,
    started: bool,
}

/// Leader stickiness: a voter that has acknowledged a leader refuses all candidates for an election
/// timeout.
#[derive(Clone, Copy, Debug, Hash, serde::Serialize, serde::Deserialize)]
struct LeaderStickiness {
    /// The acknowledged leader, or `None` if it is unknown after a restart.
    leader: Option<Ballot>,
    until: Time,
}

/// Context for handling one input.
struct LogStep<'a> {
    cx: Cx,
    fx: &'a mut dyn Effects<Log>,
}

impl LogStep<'_> {
    fn emit(&mut self, event: Event) {
        bug!(stopped_behind_the_disk => return self.fx.emit(event));
        match event.at_once() {
            true => self.fx.emit_now(event),
            false => self.fx.emit(event),
        }
    }

    fn refuse(&mut self, ticket: u64, refusal: Refusal) {
        self.fx.emit(Event::Refused { ticket, refusal });
    }
}

impl Log {
    /// Creates a node with an empty log. The parent then replays its records, creates a cluster, or
    /// waits for the node to be added.
    #[must_use]
    pub fn new(timing: Timing, priority: u8) -> Log {
        assert!(
            timing.heartbeat_us * 2 < timing.election_us,
            "the election timeout must exceed two heartbeat intervals, or one lost heartbeat would depose the leader"
        );
        Log {
            timing,
            base_timing: timing,
            delays: None,
            reserved_us: 0,
            repair: None,
            priority,
            jitter_us: 0,
            seen: 0,
            entries: Entries::new(Members::default()),
            snapshot: None,
            promised: Ballot::ZERO,
            commit: 0,
            emitted: 0,
            leader: None,
            bound: None,
            campaign_at: None,
            role: ElectionRole::Following,
            transfer: None,
            watch: None,
            incoming: None,
            gap: false,
            forgotten: Position::ZERO,
            announces_commits: false,
            started: false,
        }
    }

    /// Requires the application to send [`Command::Alive`] at least every `within_us` microseconds.
    /// If it does not, it is considered hung, and the node stops campaigning and steps down so that
    /// another node can take over.
    #[must_use]
    pub fn watched(mut self, within_us: u64) -> Log {
        self.watch = Some(LivenessCheck { within_us, until: Time::ZERO });
        self
    }

    /// Records that this node was removed by index `up_to.index`, discarded a log with ballots up
    /// to `up_to.ballot`, and has since been added again. A log that falls short of either value
    /// may still count this node's earlier vote, which covered entries that it no longer has. The
    /// node votes for no such log, not even its own.
    pub(crate) fn set_forgotten(&mut self, up_to: Position) {
        self.forgotten = up_to;
    }

    /// Makes this node, as the leader, notify idle followers of commits. Followers that answer
    /// clients from their own state would otherwise wait for the next heartbeat.
    pub(crate) fn set_announces_commits(&mut self, announces: bool) {
        self.announces_commits = announces;
    }

    fn start(&mut self, step: &mut LogStep<'_>) {
        assert!(!self.gap, "the journal is missing records that no snapshot covers");
        self.started = true;

        // This node does not remember which leader it acknowledged before the restart, so it waits
        // as if it had just acknowledged one.
        let until = step.cx.now.after_us(self.base_timing.election_us.max(self.reserved_us));
        self.bound = Some(LeaderStickiness { leader: None, until });
        bug!(restart_forgets_its_answers => self.bound = None);
        self.on_alive(step.cx.now);

        // A snapshot covers only committed entries, and the parent gets it instead of them.
        self.commit = self.commit.max(self.entries.base().index);
        self.emitted = self.emitted.max(self.entries.base().index);

        self.schedule_campaign(step);
        if let Some(snapshot) = &self.snapshot {
            step.fx.emit(Event::Restore(Box::new(snapshot.clone())));
        }
    }

    fn bootstrap(&mut self, step: &mut LogStep<'_>, members: Members) {
        if self.entries.members().voters.is_empty() && members.valid() {
            let snapshot = Snapshot { at: Position::ZERO, members, data: Bytes::new() };
            self.persist_snapshot(step, snapshot);
            self.schedule_campaign(step);
        }
    }

    /// Merges the entries that follow index `after` in another node's log, and returns whether they
    /// were accepted. Entries are replaced only from the first conflict on, because matching
    /// entries may be committed and `entries` may be only a part of the other log.
    fn merge(&mut self, step: &mut LogStep<'_>, after: u64, entries: Page) -> bool {
        if after == self.entries.last_index() {
            self.write(step, after, entries);
            return true;
        }

        let agrees = |(n, entry): &(usize, &Entry)| {
            let index = after + 1 + *n as u64;
            index <= self.entries.base().index || self.entries.ballot(index) == Some(entry.ballot)
        };
        let same = entries.iter().enumerate().take_while(agrees).count();
        let from = after + same as u64;
        bug!(any_append_truncates => self.entries.truncate(from.max(self.commit)));
        if same == entries.len() {
            return true;
        }

        // A correct leader never contradicts committed entries.
        if from < self.commit || from > self.entries.last_index() {
            return false;
        }

        self.write(step, from, entries.after(same));
        true
    }

    /// Writes entries after index `after`, replacing any that follow it.
    fn write(&mut self, step: &mut LogStep<'_>, after: u64, entries: Page) {
        assert!(after >= self.commit, "committed entries must not be overwritten");
        if entries.is_empty() {
            return;
        }

        self.entries.truncate(after);
        self.entries.push(entries.clone());
        step.fx.persist(Record::Entries { from: after + 1, entries });
    }

    /// Emits the newly committed entries to the parent.
    fn emit_committed(&mut self, step: &mut LogStep<'_>) {
        while self.emitted < self.commit {
            let entries = self.entries.run(self.emitted, self.commit);
            assert!(!entries.is_empty(), "committed entries must be in memory");
            let from = self.emitted + 1;
            self.emitted += entries.len() as u64;
            step.fx.emit(Event::Committed { from, entries });
        }
    }

    /// Returns a `NotLeader` rejection that names the leader, if it is another node.
    fn not_leader(&self, me: NodeId) -> Refusal {
        let leader = self.leader.map(|ballot| ballot.node);
        Refusal::NotLeader { leader: leader.filter(|node| *node != me) }
    }
}

impl Machine for Log {
    type Message = Message;
    type Record = Record;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        match record {
            Record::Promised(ballot) => self.promised = self.promised.max(ballot),
            Record::Entries { from, entries } => {
                // Journal truncation may leave some of the records that a later snapshot covers,
                // with a gap before them.
                if from > self.entries.last_index() + 1 {
                    self.gap = true;
                    return;
                }

                self.entries.truncate(from - 1);
                self.entries.push(entries);
                self.promised = self.promised.max(self.entries.last().ballot);
            }

            Record::Snapshot(checkpoint) => {
                let Checkpoint { snapshot, promised, tail } = *checkpoint;
                self.gap = false;
                self.promised = self.promised.max(promised);

                self.entries.reset(snapshot.at, snapshot.members.clone());
                tail.into_iter().for_each(|page| self.entries.push(page));
                self.commit = snapshot.at.index;
                self.snapshot = Some(snapshot);
            }
        }
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let step = &mut LogStep { cx, fx };
        let due = self.delays.as_ref().and_then(|_| self.deadline());

        // This input may have been delayed, so first check whether the leader's lease is still
        // valid.
        self.expire(step);
        self.retime(cx.now);
        if let Some(due) = due.filter(|due| *due < cx.now) {
            self.on_local_delay(cx.now.since_us(due), cx.now);
            self.retime(cx.now);
        }
        if !matches!(input, Input::Command(Command::Alive)) {
            self.check_deadlines(step);
        }

        match input {
            Input::Start => self.start(step),
            Input::Message { from, message } => self.on_message(step, from, message),
            Input::Command(command) => self.on_command(step, command),
            Input::Tick => self.tick(step),
            // Link changes are ignored, because every reply has its own timeout.
            Input::Link { .. } => {}
        }

        // Any input may have added entries or advanced the commit index.
        self.continue_repair(step);
        self.announce_commit(step);
        self.emit_committed(step);
    }

    fn deadline(&self) -> Option<Time> {
        let of_role = match &self.role {
            ElectionRole::Following => self.campaign_at,
            ElectionRole::Asking(asking) => Some(asking.until),
            ElectionRole::Preparing(preparing) => Some(preparing.until),
            ElectionRole::Leading(leading) => {
                let renewal = leading.heartbeat_at.min(leading.lease_until.after_us(1));
                earliest(Some(renewal), leading.announce_at)
            }
        };
        earliest(of_role, self.step_down_deadline())
    }

    fn check(&self) {
        assert!(self.emitted <= self.commit, "an uncommitted entry was emitted");
        assert!(
            self.commit <= self.entries.last_index(),
            "the commit index is beyond the end of the log"
        );
        assert!(
            self.entries.last().ballot <= self.promised,
            "an entry has a ballot above the promised one"
        );

        let base = self.entries.base();
        quorate_machine::invariant!(
            self.snapshot.as_ref().map_or(Position::ZERO, |snapshot| snapshot.at) == base,
            "the entries do not begin where the snapshot ends"
        );
        quorate_machine::invariant!(
            base.index <= self.commit,
            "the snapshot covers uncommitted entries"
        );
        quorate_machine::invariant!(
            !self.started || self.emitted == self.commit,
            "a committed entry was not emitted"
        );
        quorate_machine::invariant!(
            self.leader <= Some(self.promised),
            "the leader's ballot was never promised"
        );
        self.entries.check();

        let is_campaigning =
            matches!(self.role, ElectionRole::Asking(_) | ElectionRole::Preparing(_));
        quorate_machine::invariant!(
            !is_campaigning || self.leader.is_none(),
            "a candidate has a leader"
        );
        match &self.role {
            ElectionRole::Following | ElectionRole::Asking(_) => {}
            ElectionRole::Preparing(preparing) => preparing.check(self.promised),
            ElectionRole::Leading(leading) => {
                assert!(
                    leading.ballot == self.promised,
                    "the leader's ballot is not the promised one"
                );
                leading.check(self.commit, self.entries.last_index());
            }
        }
    }
}
