//! The effects that a voter must produce in the step that handles an input, given its previous
//! state. The next heartbeat repairs most omissions, so a check of the final state would see only a
//! slow group.

use quorate_core::log::{
    Ballot, Command, Event, Log, Members, Message, Payload, Position, Record, Refusal, Timing,
};
use quorate_core::machine::{Effect, Input, Machine as _, NodeId, Time};

use super::{Follower, Leadership, VoterChecker, events, refusal, unless};

/// Maximum number of members.
const MEMBERS_MAX: usize = 64;
/// Maximum number of uncommitted entries.
const UNCOMMITTED_MAX: u64 = 65_536;
/// Bytes in flight below which a leader's window must be open, and the overhead of an entry.
const OPEN_WINDOW_BYTES: usize = 16 << 10;
const ENTRY_BYTES: usize = 40;

impl VoterChecker {
    /// Checks a step's required effects. `stays` is whether the voter was and still is the leader,
    /// and `advanced` whether an acknowledgement advanced.
    pub(super) fn must(
        &self,
        input: &Input<Log>,
        did: &[Effect<Log>],
        log: &Log,
        (stays, advanced): (bool, bool),
    ) -> Result<(), String> {
        let term = self.office.as_ref().filter(|_| stays);
        let leaves = self.office.is_some() && !stays;
        match input {
            Input::Tick | Input::Command(Command::Retire) if leaves => self.must_release(did),
            Input::Command(Command::Retire) => unless(
                log.leader().is_none(),
                "a voter must follow no leader after Retire, but still does",
            ),
            Input::Command(command) if !leaves => self.check_command(command, did, log, term),
            Input::Message { from, message: Message::Appended { ballot, matched, sent } } => {
                let term = term.filter(|term| term.ballot == *ballot);
                term.map_or(Ok(()), |term| {
                    self.check_replication(term, from, (*matched, *sent, advanced), did)
                })
            }
            Input::Message { from, message } if self.kept.members().1.has(from) => {
                self.must_answer(from, message, did, log)
            }
            _ => Ok(()),
        }
    }

    /// Checks the conditions that must hold after all effects of the step have been recorded.
    pub(super) fn must_have(
        &self,
        input: &Input<Log>,
        did: &[Effect<Log>],
        log: &Log,
    ) -> Result<(), String> {
        let Input::Message { from, message } = input else { return Ok(()) };
        let Timing { heartbeat_us, election_us } = self.timing;
        let wakes = log.deadline().map(|at| at.since_us(self.now));
        let own = |ballot: &Ballot| self.office.as_ref().is_some_and(|it| it.ballot == *ballot);
        let mut answers = sent(did, from);
        match message {
            Message::Appended { ballot, matched: Ok(_), .. }
                if own(ballot) && self.leads.is_some() && self.kept.members().1.has(from) =>
            {
                let waits = self.reads.values().any(|read| Some(read.since) <= self.confirmed());
                unless(
                    !waits,
                    "a read must be answered once a quorum confirms the leader, but is still pending",
                )
            }
            Message::Refuse { ballot, promised } => unless(
                !own(ballot) || promised <= ballot,
                "a leader must step down when it learns of a higher ballot, but still leads",
            ),
            Message::Pull { ballot, at, offset } if own(ballot) => {
                let due = if **at == self.kept.base { *offset } else { 0 };
                let piece = |it: &Message| matches!(it, Message::Chunk { piece, .. } if piece.offset == due);
                unless(
                    answers.any(piece),
                    "a leader must send the requested snapshot chunk, but did not",
                )
            }
            Message::Fetch { ballot, after } if *ballot == self.kept.promised => {
                let able = *after <= self.kept.last().index && !log.is_blank();
                let more =
                    |it: &Message| matches!(it, Message::Tail { .. } | Message::Chunk { .. });
                unless(
                    !able || answers.any(more),
                    "a voter must send its log to the candidate that it promised, but did not",
                )
            }
            Message::Append { .. }
                if self.transfer.is_none()
                    && answers.any(|it| matches!(it, Message::Appended { .. })) =>
            {
                // The election jitter is half a timeout: one half of it depends on priority, and
                // the other is random.
                let handicap_us = election_us / 4 * u64::from(u8::MAX - self.priority) / 255;
                let least_us = election_us + heartbeat_us + handicap_us;
                let so =
                    wakes.is_some_and(|us| (least_us..=least_us + election_us / 4).contains(&us));
                unless(
                    so,
                    "a follower's election timer must follow its priority, but is outside the expected range",
                )
            }
            _ => Ok(()),
        }
    }

    /// Checks that a leader that steps down names a successor or releases all voters.
    fn must_release(&self, did: &[Effect<Log>]) -> Result<(), String> {
        let mut others = self.kept.members().1.voters.iter().filter(|node| **node != self.me);
        let released = |node| sent(did, node).any(|it| matches!(it, Message::Released { .. }));
        let names = |done: &Effect<Log>| {
            matches!(done, Effect::Send { message: Message::TakeOver { .. }, .. })
        };
        unless(
            did.iter().any(names) || others.all(released),
            "a leader that steps down must name a successor or release all voters, but did neither",
        )
    }

    #[expect(clippy::too_many_lines, reason = "long names and messages wrap")]
    fn check_command(
        &self,
        command: &Command,
        did: &[Effect<Log>],
        log: &Log,
        term: Option<&Leadership>,
    ) -> Result<(), String> {
        let snapshot = did.iter().any(|done| matches!(done, Effect::Persist(Record::Snapshot(_))));
        let ticket = match command {
            Command::Compact { index, .. } => {
                let due = (self.kept.base.index + 1..=self.reported_commit).contains(index);
                return unless(
                    snapshot == due,
                    "Compact must write a snapshot exactly for a committed index beyond the \
                     current snapshot, but did otherwise",
                );
            }
            Command::Found(members) => {
                let due = self.kept.members().1.voters.is_empty() && makes_sense(members);
                return unless(
                    snapshot == due,
                    "Found must create a log exactly when there is none and the members are valid, but did otherwise",
                );
            }
            Command::HandOver { .. } | Command::Retire | Command::Alive => return Ok(()),
            Command::Propose { ticket, .. }
            | Command::Raise { ticket, .. }
            | Command::Read { ticket, .. }
            | Command::Change { ticket, .. }
            | Command::Transfer { ticket, .. } => *ticket,
        };
        let leader = log.leader().map(|ballot| ballot.node).filter(|node| *node != self.me);
        let (refused, elsewhere) = (refusal(did, ticket), Some(Refusal::NotLeader { leader }));
        let Some(term) = term else {
            return unless(
                refused == elsewhere,
                "a voter that is not the leader must refuse with NotLeader and name the leader, but did not",
            );
        };
        if let Command::Read { by_lease, .. } = command {
            let at_once = events(did).any(|event| matches!(event, Event::Readable { .. }));
            unless(refused.is_none(), "a leader must not refuse a read, but did")?;
            let mut others = self.kept.members().1.all().filter(|node| *node != self.me);
            let asks = at_once || others.all(|node| sent(did, &node).next().is_some());
            unless(
                asks || !self.reads.is_empty(),
                "a leader must start confirming a read immediately, but waits for the next heartbeat",
            )?;
            return unless(
                at_once || !by_lease || self.leads.is_none(),
                "a read by lease must be answered immediately, but was delayed",
            );
        }
        if refused == elsewhere {
            let hands_over = term.hands_over.is_some() || self.gives_way(term);
            return unless(
                hands_over,
                "a leader may refuse with NotLeader only during a transfer, but none is in progress",
            );
        }
        unless(
            term.hands_over.flatten().is_none(),
            "a leader must refuse new commands during a transfer, but did not",
        )?;
        let due = self.refuses(command, term);
        if refused != due {
            return Err(format!(
                "a leader must refuse a command exactly when documented: expected {due:?}, found {refused:?}"
            ));
        }
        let payloads = match command {
            Command::Propose { data, .. } if due.is_none() => {
                data.iter().cloned().map(Payload::Data).collect()
            }
            Command::Change { members, .. } if due.is_none() => {
                vec![Payload::Members(Box::new(members.clone()))]
            }
            _ => {
                return unless(
                    log.last() == self.kept.last(),
                    "a command that proposes nothing must leave the log unchanged, but the log grew",
                );
            }
        };
        self.must_propose(term, ticket, &payloads, did, log)
    }

    /// Returns the refusal that a leader must give to a command, if any.
    fn refuses(&self, command: &Command, term: &Leadership) -> Option<Refusal> {
        match command {
            Command::Propose { data, .. } => {
                let waiting = self.kept.last().index - self.reported_commit + data.len() as u64;
                (data.is_empty() || waiting > UNCOMMITTED_MAX).then_some(Refusal::Busy)
            }
            Command::Change { members, .. } => {
                let (since, now) = self.kept.members();
                let steps = members.voters.symmetric_difference(&now.voters).count();
                let is_committed = since.max(term.first) <= self.reported_commit;
                (!is_committed || steps > 1 || !makes_sense(members)).then_some(Refusal::BadChange)
            }
            Command::Transfer { to, .. } => {
                (*to == self.me || !self.kept.may_lead(to)).then_some(Refusal::CannotLead)
            }
            _ => None,
        }
    }

    /// Checks that a proposal is appended at the reported position and sent to every caught-up
    /// follower.
    fn must_propose(
        &self,
        term: &Leadership,
        ticket: u64,
        payloads: &[Payload],
        did: &[Effect<Log>],
        log: &Log,
    ) -> Result<(), String> {
        let last = self.kept.last().index;
        let first = Position { ballot: term.ballot, index: last + 1 };
        let is_reported = events(did).any(|event| *event == Event::Proposed { ticket, first });
        let written = (last + 1..=log.last().index).filter_map(|index| log.get(index));
        let written = written.map(|entry| &entry.payload).eq(payloads);
        unless(
            is_reported && written,
            "an accepted proposal must be appended and reported at its real position, but was not",
        )?;
        let members = log.members();
        let mut ready = term.followers.iter().filter(|(node, follower)| {
            follower.matched == last && members.has(node) && !members.witnesses.contains(*node)
        });
        unless(
            ready.all(|(node, _)| is_sent(did, node, last)),
            "a new entry must be sent immediately to each caught-up follower, but was not",
        )
    }

    /// Checks that a lagging follower is sent entries without waiting for a heartbeat.
    fn check_replication(
        &self,
        term: &Leadership,
        from: &NodeId,
        (matched, asked_at, advanced): (Result<u64, u64>, Time, bool),
        did: &[Effect<Log>],
    ) -> Result<(), String> {
        let ((since, members), follower) = (self.kept.members(), term.follower(from));
        let end = match matched {
            // Entries that were sent since the rejected message may still arrive.
            Err(_) if asked_at < follower.sent_at && follower.sent > follower.matched => {
                return Ok(());
            }
            Err(end) => end,
            Ok(_) if follower.matched >= follower.sent.max(self.kept.base.index) => {
                follower.matched
            }
            // An in-flight append was acknowledged, which frees space for the next.
            Ok(to) if advanced && to >= self.kept.base.index => {
                let lacks = to.max(follower.sent) < self.kept.last().index
                    && self.bytes_between(to, follower.sent) < OPEN_WINDOW_BYTES;
                let served = !lacks || !members.has(from) || members.witnesses.contains(from);
                return unless(
                    served || sent(did, from).any(has_entries),
                    "a leader must send more entries when an acknowledgement frees its pipeline, but did not",
                );
            }
            Ok(_) => return Ok(()),
        };
        if end >= self.kept.last().index || !members.has(from) {
            return Ok(());
        }
        if end < self.kept.base.index {
            let lately =
                follower.fed.is_some_and(|at| asked_at.since_us(at) <= self.timing.election_us);
            let fed = sent(did, from).any(|message| matches!(message, Message::Chunk { .. }));
            return unless(
                fed || lately,
                "a follower behind the snapshot must be sent the snapshot, but was not",
            );
        }
        // A witness is first sent entries of the leader's own ballot that follow its addition.
        let served = match members.witnesses.contains(from) {
            true => {
                self.witnesses_may_wait(term, term.first.max(since).max(end + 1))
                    || sent(did, from).any(has_entries)
            }
            false => is_sent(did, from, end),
        };
        unless(served, "a leader must resume replication where a follower's log ends, but did not")
    }

    /// Returns the approximate size of the entries after `after`, up to `last`.
    fn bytes_between(&self, after: u64, last: u64) -> usize {
        let entries = self.kept.entries.iter().skip((after - self.kept.base.index) as usize);
        let sizes = entries.take(last.saturating_sub(after) as usize).map(|it| match &it.payload {
            Payload::Data(data) => ENTRY_BYTES + data.len(),
            _ => ENTRY_BYTES,
        });
        sizes.sum()
    }

    /// Returns whether an entry is on no disk yet, or is missing on a data voter that has responded
    /// within an election timeout.
    fn witnesses_may_wait(&self, term: &Leadership, index: u64) -> bool {
        let voters = self.kept.members().1.voters.iter();
        let others = voters.filter(|node| **node != self.me && self.kept.may_lead(node));
        let mut others = others.map(|node| term.follower(node));
        let is_kept = self.kept.may_lead(&self.me) && term.durable >= index
            || others.clone().any(|it| it.matched >= index);
        let is_heard = |it: &Follower| {
            let heard_at = it.answered.unwrap_or(Time::ZERO).max(term.since);
            self.now.since_us(heard_at) <= self.timing.election_us
        };
        !is_kept || others.any(|it| it.matched < index && is_heard(&it))
    }

    fn must_answer(
        &self,
        from: &NodeId,
        message: &Message,
        did: &[Effect<Log>],
        log: &Log,
    ) -> Result<(), String> {
        let free = self.office.is_none() && self.now.since_us(self.led) >= self.timing.election_us;
        let would = |ballot: &Ballot| free && *ballot > self.kept.promised;
        let mut answers = sent(did, from);
        match message {
            Message::Ask { ballot } if would(ballot) => {
                let grants = answers.any(|it| matches!(it, Message::Answer { granted: true, .. }));
                unless(
                    grants,
                    "a voter without a leader must grant a pre-vote for a higher ballot, but did not",
                )
            }
            Message::Prepare { ballot, .. } if would(ballot) => {
                let promises = answers.any(|it| matches!(it, Message::Promise { .. }));
                unless(
                    promises,
                    "a voter without a leader must promise a higher ballot, but did not",
                )
            }
            Message::Append { ballot, .. } if *ballot < self.kept.promised => {
                let refuse = Message::Refuse { ballot: *ballot, promised: self.kept.promised };
                unless(
                    answers.any(|it| *it == refuse),
                    "a voter must refuse an old leader's append and name the newer ballot, but did not",
                )
            }
            Message::Append { ballot, after, entries, commit, sent } => {
                let (after, last) = (after.position(*ballot), self.kept.last().index);
                let fits = after.index < self.kept.base.index
                    || self.kept.ballot(after.index) == Some(after.ballot);
                let lacks = if after.index > last { last } else { self.reported_commit };
                let end = after.index + entries.len() as u64;
                let (ballot, sent, matched) =
                    (*ballot, *sent, if fits { Ok(end) } else { Err(lacks) });
                let due = Message::Appended { ballot, matched, sent };
                unless(
                    answers.any(|it| *it == due),
                    "a follower must answer an append with its match index, but sent no reply or a wrong one",
                )?;
                unless(
                    !fits || log.commit() >= end.min(*commit),
                    "a follower must advance to the leader's commit index, but did not",
                )
            }
            Message::Released { ballot } | Message::TakeOver { ballot } => {
                let follows = self.bound.is_some_and(|(leader, _)| leader == Some(*ballot));
                let able = self.kept.may_lead(&self.me) && self.is_alive() && !log.is_blank();
                let heeds = able || matches!(message, Message::Released { .. });
                let stays = follows && heeds && log.leader() == Some(*ballot);
                unless(
                    !stays,
                    "a voter must stop following a leader that has stepped down, but still follows it",
                )?;
                let soon = log.deadline() <= Some(self.now.after_us(self.timing.election_us / 2));
                let frees =
                    follows && self.is_bound() && matches!(message, Message::Released { .. });
                unless(
                    soon || !frees,
                    "a released voter must campaign within half an election timeout, but its timer is later",
                )
            }
            _ => Ok(()),
        }
    }
}

/// Returns whether a membership is valid: witnesses vote, some voter stores data, learners do not
/// vote, and the size is within the limit.
fn makes_sense(Members { voters, witnesses, learners }: &Members) -> bool {
    witnesses.iter().all(|node| voters.contains(node))
        && voters.iter().any(|node| !witnesses.contains(node))
        && !learners.iter().any(|node| voters.contains(node))
        && voters.len() + learners.len() <= MEMBERS_MAX
}

fn sent<'a>(did: &'a [Effect<Log>], node: &'a NodeId) -> impl Iterator<Item = &'a Message> {
    did.iter().filter_map(move |done| match done {
        Effect::Send { to, message, .. } if to == node => Some(message),
        _ => None,
    })
}

/// Returns whether a node was sent the entries that follow `index`.
fn is_sent(did: &[Effect<Log>], node: &NodeId, index: u64) -> bool {
    sent(did, node).any(|message| match message {
        Message::Append { after, entries, .. } => after.index == index && !entries.is_empty(),
        _ => false,
    })
}

fn has_entries(message: &Message) -> bool {
    matches!(message, Message::Append { entries, .. } if !entries.is_empty())
}
