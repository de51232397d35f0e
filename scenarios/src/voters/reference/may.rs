//! The preconditions of each record, message and event of a voter, checked in the order of the
//! effects.

use quorate_core::log::{Ballot, Entry, Event, Log, Message, Outcome, Payload, Position, Record};
use quorate_core::machine::sorted::SortedMap;
use quorate_core::machine::{Effect, Input, NodeId, Time};

use super::{Follower, Leadership, VoterChecker, unless};

/// Maximum number of entries per message. `MESSAGE_BYTES` limits their size, unless there is only
/// one.
const ENTRIES_MAX: usize = 4_096;
const MESSAGE_BYTES: usize = 1 << 20;
/// Maximum size of a snapshot chunk.
const PIECE_BYTES: usize = 256 << 10;
/// Lag, in entries, beyond which witnesses do not wait for a voter.
const FAR_BEHIND: u64 = 1_024;

impl VoterChecker {
    pub(super) fn may(&mut self, input: &Input<Log>, done: &Effect<Log>) -> Result<(), String> {
        match done {
            Effect::Persist(record) => self.may_write(record),
            Effect::Send { to, message, waits } => {
                let binds = matches!(
                    message,
                    Message::Prepare { .. }
                        | Message::Promise { .. }
                        | Message::Appended { .. }
                        | Message::Durable { .. }
                );
                unless(
                    *waits || !binds,
                    "this kind of message must wait for fsync, but was sent immediately",
                )?;
                self.may_send(to, message)
            }
            Effect::Emit { event, waits } => {
                let at_once = matches!(event, Event::Leading(_) | Event::Stopped(_));
                unless(
                    *waits != at_once,
                    "only Leading and Stopped must be emitted without waiting for fsync, but this event broke the rule",
                )?;
                self.may_tell(input, event)
            }
            _ => Ok(()),
        }
    }

    fn may_write(&mut self, record: &Record) -> Result<(), String> {
        match record {
            Record::Promised(ballot) => {
                unless(
                    *ballot > self.kept.promised,
                    "a recorded promise must exceed the previous one, but does not",
                )?;
                self.promises.clear();
            }
            Record::Entries { from, entries } => {
                unless(
                    *from > self.reported_commit,
                    "committed entries must never be overwritten, but were",
                )?;
                let new =
                    entries.first().is_some_and(|it| self.kept.ballot(*from) != Some(it.ballot));
                unless(new, "a voter must not rewrite entries that it already has, but did")?;
            }
            Record::Snapshot(checkpoint) => {
                unless(
                    checkpoint.promised == self.kept.promised,
                    "a snapshot record must carry the current promise, but carries another",
                )?;
            }
        }
        self.kept.note(record);
        Ok(())
    }

    fn may_send(&mut self, to: &NodeId, message: &Message) -> Result<(), String> {
        let free = !self.is_bound() && self.leads.is_none();
        match message {
            Message::Ask { .. } => {
                let able = self.kept.may_lead(&self.me) && self.is_alive();
                unless(
                    free && able,
                    "only a live, eligible voter that supports no leader's lease may send a \
                     pre-vote, but this one is not such a voter",
                )
            }
            Message::Answer { ballot, granted: true, .. } => unless(
                free && *ballot > self.kept.promised,
                "a pre-vote may be granted only for a higher ballot and outside any leader's \
                     lease, but was granted otherwise",
            ),
            Message::Promise { ballot, last, after, tail } => {
                unless(free, "a voter must not promise during a leader's lease, but did")?;
                let own = (*ballot, **last) == (self.kept.promised, self.kept.last());
                unless(
                    own,
                    "a promise must state the recorded ballot and last entry, but differs",
                )?;
                self.may_hand_on(*after, tail)
            }
            Message::Tail { after, entries, .. } => self.may_hand_on(*after, entries),
            Message::Durable { ballot, index } => self.extends(*ballot, *index),
            Message::Append { ballot, after, entries, .. } => {
                self.may_append(to, *ballot, after.position(*ballot), entries)
            }
            Message::Appended { ballot, matched, .. } => {
                (self.bound, self.retired) = (Some((Some(*ballot), self.now)), false);
                let is_recorded =
                    matched.is_ok_and(|end| end <= self.kept.last().index) || matched.is_err();
                unless(
                    is_recorded && *ballot == self.kept.promised,
                    "an acknowledgement must be for the promised ballot and for recorded entries, but is not",
                )
            }
            Message::Chunk { piece, .. } => {
                if let Some(term) = &mut self.office {
                    term.followers.entry(*to).or_default().fed = Some(self.now);
                }
                unless(
                    piece.at == self.kept.base && piece.data.len() <= PIECE_BYTES,
                    "a snapshot chunk must be of the current snapshot and at most 256 KiB, but is not",
                )
            }
            Message::Released { .. } => unless(
                self.leads.is_none(),
                "a leader must step down before it releases the voters, but still leads",
            ),
            Message::TakeOver { .. } => self.may_name(to),
            Message::Extension(_) => {
                Err("an intact voter with fixed timing must send no extension, but did".to_owned())
            }
            Message::Answer { .. }
            | Message::Prepare { .. }
            | Message::Refuse { .. }
            | Message::Fetch { .. }
            | Message::Pull { .. } => Ok(()),
        }
    }

    /// Checks entries sent to a candidate, which must include their payloads.
    fn may_hand_on(&self, after: u64, entries: &[Entry]) -> Result<(), String> {
        unless(
            entries.iter().all(|entry| entry.payload != Payload::Blank),
            "entries sent to a candidate must have their payloads, but some are blank",
        )?;
        self.may_carry(after, entries)
    }

    fn may_carry(&self, after: u64, entries: &[Entry]) -> Result<(), String> {
        let bytes = entries.iter().map(|entry| match &entry.payload {
            Payload::Data(data) => data.len(),
            _ => 0,
        });
        let fits = entries.len() == 1 || bytes.sum::<usize>() <= MESSAGE_BYTES;
        unless(
            fits && entries.len() <= ENTRIES_MAX,
            "a message may carry at most 4,096 entries and 1 MiB, but this one has more",
        )?;
        unless(
            self.kept.has(after, entries),
            "sent entries must match the sender's log, but differ",
        )
    }

    /// Checks that a voter may write entries of its own ballot. The first requires promises from a
    /// quorum and all of that quorum's entries.
    fn extends(&mut self, ballot: Ballot, index: u64) -> Result<(), String> {
        if self.office.as_ref().is_none_or(|term| term.ballot != ballot) {
            let before =
                self.kept.ballot(index - 1).map(|ballot| Position { ballot, index: index - 1 });
            let behind =
                |node: &NodeId| self.promises.get(node).is_some_and(|last| Some(*last) <= before);
            let elected = self.kept.majority(behind) == Some(true) && ballot == self.kept.promised;
            unless(
                elected && self.kept.may_lead(&self.me),
                "a leader must be eligible and have promises from a quorum whose logs it covers, but it does not",
            )?;
            unless(
                self.transfer.is_none(),
                "a pending transfer must be answered before the voter is re-elected, but was not",
            )?;
            self.office = Some(Leadership {
                ballot,
                since: self.now,
                first: index,
                followers: SortedMap::new(),
                durable: 0,
                written: SortedMap::new(),
                stalled: false,
                hands_over: None,
                lease_until: Time::ZERO,
            });
        }
        self.office.iter_mut().for_each(|term| _ = term.written.insert(index, self.now));
        Ok(())
    }

    fn may_append(
        &mut self,
        to: &NodeId,
        ballot: Ballot,
        after: Position,
        entries: &[Entry],
    ) -> Result<(), String> {
        self.may_carry(after.index, entries)?;
        let term = self.office.as_mut().filter(|term| term.ballot == ballot);
        let term = term.ok_or(
            "only the leader of a ballot may send appends in it, but the sender is not that leader",
        )?;
        let (members, end) = (self.kept.members().1, after.index + entries.len() as u64);
        unless(members.has(to), "appends may go only to members, but the receiver is not one")?;
        unless(
            self.kept.ballot(after.index) == Some(after.ballot),
            "an append's previous position must match the leader's log, but differs",
        )?;
        if entries.is_empty() {
            return Ok(());
        }
        let follower = term.followers.entry(*to).or_default();
        (follower.sent, follower.sent_at) = (end, self.now);
        if !members.witnesses.contains(to) {
            return unless(
                entries.iter().all(|it| it.payload != Payload::Blank),
                "a member that stores data must get entries with payloads, but some are blank",
            );
        }
        let has_data = entries.iter().any(|entry| matches!(entry.payload, Payload::Data(_)));
        let waited_for = |(node, follower): &(&NodeId, &Follower)| {
            let is_responsive = follower
                .answered
                .is_some_and(|at| self.now.since_us(at) <= self.timing.election_us);
            let near = self.kept.last().index - follower.matched <= FAR_BEHIND;
            self.kept.may_lead(node) && follower.placed && is_responsive && near
        };
        let last = term.followers.iter().filter(waited_for).all(|(_, it)| it.matched >= end);
        unless(
            !has_data && last,
            "a witness must get no payloads, and get an entry only after the responsive data \
             voters have it, but this append breaks that rule",
        )
    }

    /// Checks that a voter may send `TakeOver` to a node.
    fn may_name(&self, to: &NodeId) -> Result<(), String> {
        let term = self
            .office
            .as_ref()
            .ok_or("only a leader may send TakeOver, but the sender was not elected")?;
        unless(
            self.leads.is_none(),
            "a leader must step down before it sends TakeOver, but still leads",
        )?;
        let is_requested =
            term.hands_over.is_some_and(|named| named.is_none_or(|named| named == *to));
        unless(
            is_requested || self.gives_way(term),
            "TakeOver may go only to the requested successor, but this transfer was not requested",
        )?;
        let ready = term.follower(to).matched == self.kept.last().index;
        unless(
            ready && self.kept.may_lead(to),
            "a successor must be eligible and have the whole log, but this one is not ready",
        )
    }

    fn may_tell(&mut self, input: &Input<Log>, event: &Event) -> Result<(), String> {
        match event {
            Event::Leading(ballot) => {
                let elected = self.office.as_ref().is_some_and(|term| term.ballot == *ballot);
                let first = self.office.as_ref().map_or(0, |term| term.first);
                let certain = self.agreed().max(self.reported_commit) >= first;
                unless(
                    self.leads.replace(*ballot).is_none() && elected && certain,
                    "Leading must be emitted once, after election and the commit of the leader's first entry, but was not",
                )
            }
            Event::Stopped(ballot) => unless(
                self.leads.take() == Some(*ballot),
                "Stopped must follow Leading for the same ballot, but does not",
            ),
            Event::Following(ballot) => unless(
                *ballot == self.kept.promised && ballot.node != self.me,
                "Following must name another node's promised ballot, but does not",
            ),
            Event::Committed { from, entries } => self.may_commit(input, *from, entries),
            Event::Restore(snapshot) => {
                let forward =
                    snapshot.at == self.kept.base && snapshot.at.index >= self.reported_commit;
                self.reported_commit = snapshot.at.index;
                unless(
                    forward,
                    "a restored snapshot must be the recorded one and not precede the commit index, but this one is not",
                )
            }
            Event::Readable { ticket, index } => {
                let read = self
                    .reads
                    .remove(ticket)
                    .ok_or("only a pending read may be answered, but this one is unknown")?;
                let first = self
                    .office
                    .as_ref()
                    .ok_or("only a leader may answer a read, but this voter is not one")?
                    .first;
                let trusted = read.by_lease && self.leads.is_some();
                unless(
                    trusted || self.confirmed() >= Some(read.since),
                    "a read needs a valid lease or confirmation by a quorum, but had neither",
                )?;
                unless(
                    *index >= read.commit.max(first),
                    "a read's index must cover all that was committed when it began, but is lower",
                )
            }
            Event::Transferred { ticket, outcome } => self.may_end_transfer(*ticket, *outcome),
            Event::Refused { ticket, .. } => {
                self.reads.remove(ticket);
                Ok(())
            }
            Event::Proposed { .. } => Ok(()),
        }
    }

    fn may_end_transfer(&mut self, ticket: u64, outcome: Outcome) -> Result<(), String> {
        // One transfer may end in the same step in which the next is requested.
        let Some((_, to, _)) = self.transfer.take_if(|(of, ..)| *of == ticket) else {
            return Ok(());
        };
        let so = match outcome {
            Outcome::Done(ballot) => ballot.node == to && ballot == self.kept.promised,
            Outcome::Elsewhere(ballot) => ballot.node != to && ballot == self.kept.promised,
            Outcome::Kept => self.office.is_some(),
            Outcome::Nobody => self.leads.is_none(),
        };
        unless(so, "a transfer's outcome must match who leads, but does not")
    }

    /// Checks that entries are committed once and in order: on a follower up to the leader's commit
    /// index within the append, and on a leader up to the index that a quorum has.
    fn may_commit(
        &mut self,
        input: &Input<Log>,
        from: u64,
        entries: &[Entry],
    ) -> Result<(), String> {
        unless(
            from == self.reported_commit + 1 && self.kept.has(self.reported_commit, entries),
            "committed entries must be reported once, in order and as in the log, but these are not",
        )?;
        self.reported_commit += entries.len() as u64;
        let most = match input {
            Input::Message { message: Message::Append { after, entries, commit, .. }, .. } => {
                (after.index + entries.len() as u64).min(*commit)
            }
            _ => self.agreed(),
        };
        unless(
            self.reported_commit <= most,
            "entries may be committed only by a quorum or by the leader's commit index, but these are beyond both",
        )
    }
}
