//! A step checker for a voter, based on `docs/protocols/replicated-log.md` and the module comment
//! that it cites.
//!
//! The group's properties fail only when several faults coincide. This checker detects a broken
//! rule in the step that breaks it. `must.rs` has the effects that a voter must produce
//! immediately, and `may.rs` the preconditions of each record, message and event.

mod may;
mod must;

use quorate_core::log::{
    Ballot, Command, Entry, Event, Log, Members, Message, Outcome, Payload, Position, Record,
    Timing,
};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Cx, Effect, Input, Machine as _, NodeId, Time};

/// The step checker of one incarnation of a voter.
#[derive(Clone, Debug)]
pub(super) struct VoterChecker {
    timing: Timing,
    alive_within_us: Option<u64>,
    me: NodeId,
    priority: u8,
    now: Time,
    kept: DurableState,
    /// The highest index reported to the host as committed.
    reported_commit: u64,
    /// The leader that the voter last acknowledged, and when. After a restart it may have been any
    /// leader.
    bound: Option<(Option<Ballot>, Time)>,
    /// The time of the last append from any leader.
    led: Time,
    /// Whether the voter has been retired since it last acknowledged a leader.
    retired: bool,
    alive: Time,
    /// The nodes that promised this voter's current ballot, with the ends of their logs.
    promises: SortedMap<NodeId, Position>,
    office: Option<Leadership>,
    /// The ballot for which the host got `Leading`.
    leads: Option<Ballot>,
    reads: SortedMap<u64, PendingRead>,
    /// The pending transfer's request id, target and start time.
    transfer: Option<(u64, NodeId, Time)>,
}

/// A voter's persistent state, according to its records.
#[derive(Clone, Debug)]
struct DurableState {
    promised: Ballot,
    base: Position,
    entries: Vec<Entry>,
    /// Each membership, with the index at which it took effect.
    members: Vec<(u64, Members)>,
}

/// The state of an elected voter.
#[derive(Clone, Debug)]
struct Leadership {
    ballot: Ballot,
    since: Time,
    /// The index of the leader's first entry.
    first: u64,
    followers: SortedMap<NodeId, Follower>,
    durable: u64,
    /// Indexes not yet known to be durable, with their write times.
    written: SortedMap<u64, Time>,
    /// Whether the leader's disk has hung for an election timeout.
    stalled: bool,
    /// Whether a transfer was requested, and its target if that is eligible.
    hands_over: Option<Option<NodeId>>,
    lease_until: Time,
}

/// A leader's view of a follower.
#[derive(Clone, Copy, Debug, Default)]
struct Follower {
    matched: u64,
    /// The send time of the last append that the follower acknowledged.
    answered: Option<Time>,
    /// Whether the follower has reported its position.
    placed: bool,
    /// The index of the last entry sent to the follower, and when it was sent.
    sent: u64,
    sent_at: Time,
    /// When the follower was last sent a snapshot chunk.
    fed: Option<Time>,
}

/// A pending read, with its start time and the commit index then.
#[derive(Clone, Copy, Debug)]
struct PendingRead {
    since: Time,
    commit: u64,
    by_lease: bool,
}

fn unless(fine: bool, why: &str) -> Result<(), String> {
    if fine { Ok(()) } else { Err(why.to_owned()) }
}

impl DurableState {
    fn note(&mut self, record: &Record) {
        match record {
            Record::Promised(ballot) => self.promised = self.promised.max(*ballot),
            // Entries that do not fit predate a snapshot later in the journal.
            Record::Entries { from, entries } => {
                if (self.base.index + 1..=self.last().index + 1).contains(from) {
                    self.entries.truncate((from - self.base.index - 1) as usize);
                    self.members.retain(|(since, _)| since < from);
                    entries.iter().for_each(|entry| self.push(entry));
                }
            }
            Record::Snapshot(checkpoint) => {
                self.promised = self.promised.max(checkpoint.promised);
                (self.base, self.entries) = (checkpoint.snapshot.at, Vec::new());
                self.members = vec![(self.base.index, checkpoint.snapshot.members.clone())];
                checkpoint.tail.iter().flatten().for_each(|entry| self.push(entry));
            }
        }
    }

    fn push(&mut self, entry: &Entry) {
        self.entries.push(entry.clone());
        if let Payload::Members(members) = &entry.payload {
            self.members.push((self.last().index, Members::clone(members)));
        }
    }

    fn last(&self) -> Position {
        let ballot = self.entries.last().map_or(self.base.ballot, |entry| entry.ballot);
        Position { ballot, index: self.base.index + self.entries.len() as u64 }
    }

    fn ballot(&self, index: u64) -> Option<Ballot> {
        match index.checked_sub(self.base.index)? {
            0 => Some(self.base.ballot),
            nth => self.entries.get(nth as usize - 1).map(|entry| entry.ballot),
        }
    }

    /// Returns whether `entries` follow index `after` in this log.
    fn has(&self, after: u64, entries: &[Entry]) -> bool {
        let here = |(index, entry): (u64, &Entry)| {
            index <= self.base.index || self.ballot(index) == Some(entry.ballot)
        };
        (after + 1..).zip(entries).all(here)
    }

    /// Returns the current membership and the index at which it took effect.
    fn members(&self) -> (u64, &Members) {
        let (since, members) =
            self.members.last().expect("the membership history should never be empty");
        (*since, members)
    }

    fn may_lead(&self, node: &NodeId) -> bool {
        let (_, members) = self.members();
        members.voters.contains(node) && !members.witnesses.contains(node)
    }

    /// Returns the highest value that a majority of voters has reached.
    fn majority<T: Ord>(&self, has: impl Fn(&NodeId) -> T) -> Option<T> {
        let mut all: Vec<T> = self.members().1.voters.iter().map(has).collect();
        all.sort_unstable();
        let half = all.len() / 2;
        all.into_iter().nth_back(half)
    }
}

impl Leadership {
    fn follower(&self, node: &NodeId) -> Follower {
        self.followers.get(node).copied().unwrap_or_default()
    }
}

impl VoterChecker {
    pub(super) fn new(
        timing: Timing,
        alive_within_us: Option<u64>,
        me: NodeId,
        priority: u8,
    ) -> VoterChecker {
        let (promised, base) = (Ballot::ZERO, Position::ZERO);
        let members = vec![(0, Members::default())];
        VoterChecker {
            timing,
            alive_within_us,
            me,
            priority,
            now: Time::ZERO,
            kept: DurableState { promised, base, entries: Vec::new(), members },
            reported_commit: 0,
            bound: None,
            led: Time::ZERO,
            retired: false,
            alive: Time::ZERO,
            promises: SortedMap::new(),
            office: None,
            leads: None,
            reads: SortedMap::new(),
            transfer: None,
        }
    }

    /// Applies a record that is restored at startup.
    pub(super) fn restores(&mut self, record: &Record) {
        self.kept.note(record);
    }

    pub(super) fn owes_an_answer(&self) -> bool {
        !self.reads.is_empty() || self.transfer.is_some()
    }

    /// Checks a step in which `log` handled `input` with the effects `did`.
    pub(super) fn judge(
        &mut self,
        cx: Cx,
        input: &Input<Log>,
        did: &[Effect<Log>],
        log: &Log,
    ) -> Result<(), String> {
        self.now = cx.now;
        self.time_passes(did);
        let stays = self.office.as_ref().is_some_and(|term| log.leader() == Some(term.ballot));
        let advanced = self.answered(input);
        let so = self.must(input, did, log, (stays, advanced));
        so.map_err(|why| format!("{why}; input: {:.300}", format!("{input:?}")))?;
        self.on_input(input, did);
        for done in did {
            self.may(input, done).map_err(|why| format!("{why}: {:.300}", format!("{done:?}")))?;
        }
        unless(
            !(stays && advanced) || self.agreed() <= self.reported_commit,
            "a leader must commit all that a quorum has acknowledged, but its commit index is lower",
        )?;
        self.office.take_if(|term| log.leader() != Some(term.ballot));
        let (since, members) = (self.confirmed(), self.kept.members().1);
        if let Some(term) = &mut self.office {
            term.followers.retain(|node, _| members.has(node));
            // A tenth of the timeout is reserved for clock drift.
            let until = since.map(|since| since.after_us(self.timing.election_us / 10 * 9));
            term.lease_until = term.lease_until.max(until.unwrap_or_default());
        }
        self.is(log)?;
        self.must_have(input, did, log)
    }

    /// Applies the effects of elapsed time, which precede any input.
    fn time_passes(&mut self, did: &[Effect<Log>]) {
        let Some(term) = &mut self.office else { return };
        let oldest = term.written.values().next();
        term.stalled |= oldest.is_some_and(|at| at.after_us(self.timing.election_us) <= self.now);
        let is_kept =
            |event: &Event| matches!(event, Event::Transferred { outcome: Outcome::Kept, .. });
        if events(did).any(is_kept) {
            term.hands_over = None;
        }
    }

    /// Records an acknowledgement from a follower or from the leader's disk. Returns whether the
    /// commit index may advance.
    fn answered(&mut self, input: &Input<Log>) -> bool {
        let (Input::Message { from, message }, Some(term)) = (input, &mut self.office) else {
            return false;
        };
        match *message {
            Message::Durable { ballot, index } if ballot == term.ballot => {
                term.durable = term.durable.max(index);
                term.written.retain(|written, _| *written > index);
                true
            }
            Message::Appended { ballot, matched, sent }
                if ballot == term.ballot && self.kept.members().1.has(from) =>
            {
                let follower = term.followers.entry(*from).or_default();
                let before = follower.matched;
                follower.answered = follower.answered.max(Some(sent));
                follower.matched = matched.map_or_else(|end| before.min(end), |to| before.max(to));
                follower.placed |= matched.err().is_none_or(|end| end < self.kept.last().index);
                follower.matched > before
            }
            _ => false,
        }
    }

    fn on_input(&mut self, input: &Input<Log>, did: &[Effect<Log>]) {
        let now = self.now;
        match input {
            Input::Start => {
                (self.bound, self.led, self.alive) = (Some((None, now)), now, now);
                self.reported_commit = self.kept.base.index;
            }
            Input::Message { from, message } => match message {
                Message::Append { .. } => self.led = now,
                Message::Released { ballot } | Message::TakeOver { ballot } => self.frees(*ballot),
                Message::Prepare { released: Some(ballot), .. } => self.frees(**ballot),
                Message::Promise { ballot, last, .. } if *ballot == self.kept.promised => {
                    self.promises.insert(*from, **last);
                }
                _ => {}
            },
            Input::Command(Command::Alive) => self.alive = now,
            Input::Command(Command::Retire) => self.retired = true,
            &Input::Command(Command::Read { ticket, by_lease }) => {
                self.reads.insert(
                    ticket,
                    PendingRead { since: now, commit: self.reported_commit, by_lease },
                );
            }
            Input::Command(Command::HandOver { to }) => {
                self.is_to_hand_over(to.filter(|to| *to != self.me && self.kept.may_lead(to)));
            }
            &Input::Command(Command::Transfer { ticket, to }) if refusal(did, ticket).is_none() => {
                self.is_to_hand_over(Some(to));
                self.transfer = Some((ticket, to, now));
            }
            Input::Command(_) | Input::Link { .. } | Input::Tick => {}
        }
    }

    fn is_to_hand_over(&mut self, to: Option<NodeId>) {
        self.office.iter_mut().for_each(|term| term.hands_over = Some(to));
    }

    /// Ends the voter's support of the leader of `ballot`, and of no other.
    fn frees(&mut self, ballot: Ballot) {
        self.bound.take_if(|(leader, _)| *leader == Some(ballot));
    }

    fn is_bound(&self) -> bool {
        self.bound.is_some_and(|(_, since)| self.now.since_us(since) < self.timing.election_us)
    }

    fn is_alive(&self) -> bool {
        self.alive_within_us.is_none_or(|within_us| self.now < self.alive.after_us(within_us))
    }

    /// Returns whether a leader has a reason to step down unasked.
    fn gives_way(&self, term: &Leadership) -> bool {
        term.stalled || !self.kept.may_lead(&self.me)
    }

    /// Returns the send time of the latest append that a quorum has acknowledged.
    fn confirmed(&self) -> Option<Time> {
        let term = self.office.as_ref()?;
        let answered = |node: &NodeId| match *node == self.me {
            true => Some(self.now),
            false => term.follower(node).answered,
        };
        self.kept.majority(answered)?
    }

    /// Returns the highest index that a leader may commit: the one that a quorum has, if that entry
    /// is the leader's own.
    fn agreed(&self) -> u64 {
        let Some(term) = &self.office else { return 0 };
        let holds = |node: &NodeId| match *node == self.me {
            true => term.durable,
            false => term.follower(node).matched,
        };
        self.kept.majority(holds).filter(|index| *index >= term.first).unwrap_or(0)
    }

    /// Checks that a log matches its records and events, and that it will wake in time.
    fn is(&self, log: &Log) -> Result<(), String> {
        let VoterChecker { kept, now, timing, .. } = self;
        let same =
            (log.promised(), log.base(), log.last()) == (kept.promised, kept.base, kept.last());
        unless(
            same && log.members() == kept.members().1,
            "a log's promise, base, last entry and members must match its records, but differ",
        )?;
        unless(
            log.commit() == self.reported_commit,
            "the host must be given every committed entry, but its commit index differs from the log's",
        )?;
        unless(
            log.leads(*now) == self.leads,
            "Leading and Stopped events must reflect whether the voter leads, but they disagree with its state",
        )?;
        if let Some((Some(leader), _)) = self.bound.filter(|_| self.is_bound() && !self.retired) {
            unless(
                log.leader() == Some(leader),
                "a voter must follow a leader whose lease it supports, but it no longer does",
            )?;
        }
        let wakes = |by: Time| log.deadline().is_some_and(|at| at <= by);
        if let Some((.., since)) = self.transfer {
            let by = since.after_us(timing.election_us / 2 * 5);
            // A leader abandons a transfer after half a lease.
            let by = if self.office.is_some() { since.after_us(timing.lease_us() / 2) } else { by };
            unless(
                wakes(by),
                "a voter must wake in time to answer a leadership transfer, but its timer is later or unset",
            )?;
            let over = log.leader().is_some_and(|leader| leader.node != self.me);
            unless(
                !over,
                "a transfer must be answered once another node leads, but is still pending",
            )?;
        }
        let Some(term) = &self.office else {
            unless(
                self.leads.is_none(),
                "a voter that is no longer elected must emit Stopped, but has not",
            )?;
            unless(
                self.reads.is_empty(),
                "a voter that is not the leader must have no pending reads, but has some",
            )?;
            let able = kept.may_lead(&self.me) && !log.is_blank();
            return unless(
                !able || wakes(now.after_us(2 * timing.election_us)),
                "an eligible voter must campaign within two election timeouts, but its timer is later or unset",
            );
        };
        unless(
            log.leads(term.lease_until.after_us(1)).is_none(),
            "a leader must not lead beyond its lease, but would",
        )?;
        unless(
            wakes(now.after_us(timing.heartbeat_us)),
            "a leader must wake for each heartbeat, but its timer is later or unset",
        )?;
        let named = term.hands_over.flatten().filter(|_| !self.gives_way(term));
        let ready = named.is_some_and(|to| term.follower(&to).matched == kept.last().index);
        unless(!ready, "a leader must send TakeOver once its successor has caught up, but did not")
    }
}

fn events(did: &[Effect<Log>]) -> impl Iterator<Item = &Event> {
    did.iter().filter_map(|done| match done {
        Effect::Emit { event, .. } => Some(event),
        _ => None,
    })
}

fn refusal(did: &[Effect<Log>], of: u64) -> Option<quorate_core::log::Refusal> {
    events(did).find_map(|event| match event {
        Event::Refused { ticket, refusal } if *ticket == of => Some(*refusal),
        _ => None,
    })
}
