//! What each thing that a voter writes, sends and tells must rest on, in the order in which it does them.

use std::collections::BTreeMap;

use quorate_core::log::{Ballot, Entry, Event, Log, Message, Outcome, Payload, Position, Record};
use quorate_core::machine::{Input, NodeId, Time};

use super::{Did, Follower, Office, Reference, unless};

/// Entries of one message, at most; and their bytes, unless it is a single one.
const ENTRIES_MAX: usize = 4_096;
const MESSAGE_BYTES: usize = 1 << 20;
/// A piece of a snapshot, at most.
const PIECE_BYTES: usize = 256 << 10;
/// Witnesses do not wait for a voter that lacks more entries than this.
const FAR_BEHIND: u64 = 1_024;

impl Reference {
    pub(super) fn may(&mut self, input: &Input<Log>, done: &Did) -> Result<(), String> {
        match done {
            Did::Wrote(record) => self.may_write(record),
            Did::Sent { to, message, waits } => {
                let binds = matches!(
                    message,
                    Message::Prepare { .. }
                        | Message::Promise { .. }
                        | Message::Appended { .. }
                        | Message::Durable { .. }
                );
                unless(*waits || !binds, "it does not wait for the disk")?;
                self.may_send(to, message)
            }
            Did::Told { event, waits } => {
                let at_once = matches!(event, Event::Leading(_) | Event::Stopped(_));
                unless(*waits != at_once, "only who leads is told before the disk")?;
                self.may_tell(input, event)
            }
        }
    }

    fn may_write(&mut self, record: &Record) -> Result<(), String> {
        match record {
            Record::Promised(ballot) => {
                unless(*ballot > self.kept.promised, "it has promised as much before")?;
                self.promises.clear();
            }
            Record::Entries { from, entries } => {
                unless(*from > self.told, "it writes over what is committed")?;
                let new =
                    entries.first().is_some_and(|it| self.kept.ballot(*from) != Some(it.ballot));
                unless(new, "it writes what it has")?;
            }
            Record::Snapshot(checkpoint) => {
                unless(checkpoint.promised == self.kept.promised, "it forgets its promise")?;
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
                unless(free && able, "it may not campaign")
            }
            Message::Answer { ballot, granted: true, .. } => {
                unless(free && *ballot > self.kept.promised, "it could not promise that")
            }
            Message::Promise { ballot, last, after, tail } => {
                unless(free, "a leader counts on it")?;
                let own = (*ballot, **last) == (self.kept.promised, self.kept.last());
                unless(own, "that is not what it has written down")?;
                self.may_hand_on(*after, tail)
            }
            Message::Tail { after, entries, .. } => self.may_hand_on(*after, entries),
            Message::Durable { ballot, index } => self.extends(*ballot, *index),
            Message::Append { ballot, after, entries, .. } => {
                self.may_append(to, *ballot, after.position(*ballot), entries)
            }
            Message::Appended { ballot, matched, .. } => {
                (self.bound, self.retired) = (Some((Some(*ballot), self.now)), false);
                let held =
                    matched.is_ok_and(|end| end <= self.kept.last().index) || matched.is_err();
                unless(held && *ballot == self.kept.promised, "that is not written down")
            }
            Message::Chunk { piece, .. } => {
                if let Some(office) = &mut self.office {
                    office.followers.entry(*to).or_default().fed = Some(self.now);
                }
                unless(
                    piece.at == self.kept.base && piece.data.len() <= PIECE_BYTES,
                    "no such piece",
                )
            }
            Message::Released { .. } => unless(self.leads.is_none(), "it has not stopped"),
            Message::TakeOver { .. } => self.may_name(to),
            Message::Answer { .. }
            | Message::Prepare { .. }
            | Message::Refuse { .. }
            | Message::Fetch { .. }
            | Message::Pull { .. } => Ok(()),
        }
    }

    /// A candidate gets entries with their data.
    fn may_hand_on(&self, after: u64, entries: &[Entry]) -> Result<(), String> {
        unless(entries.iter().all(|entry| entry.payload != Payload::Blank), "it has no data")?;
        self.may_carry(after, entries)
    }

    fn may_carry(&self, after: u64, entries: &[Entry]) -> Result<(), String> {
        let bytes = entries.iter().map(|entry| match &entry.payload {
            Payload::Data(data) => data.len(),
            _ => 0,
        });
        let fits = entries.len() == 1 || bytes.sum::<usize>() <= MESSAGE_BYTES;
        unless(fits && entries.len() <= ENTRIES_MAX, "it is too much for one message")?;
        unless(self.kept.has(after, entries), "its log holds something else there")
    }

    /// It has written entries of its own. For the first it needs the promises of a quorum, and all that these have.
    fn extends(&mut self, ballot: Ballot, index: u64) -> Result<(), String> {
        if self.office.as_ref().is_none_or(|office| office.ballot != ballot) {
            let before =
                self.kept.ballot(index - 1).map(|ballot| Position { ballot, index: index - 1 });
            let behind =
                |node: &NodeId| self.promises.get(node).is_some_and(|last| Some(*last) <= before);
            let elected = self.kept.majority(behind) == Some(true) && ballot == self.kept.promised;
            unless(elected && self.kept.may_lead(&self.me), "it was not elected")?;
            unless(self.transfer.is_none(), "it leads again, and a transfer is not answered")?;
            self.office = Some(Office {
                ballot,
                since: self.now,
                first: index,
                followers: BTreeMap::new(),
                durable: 0,
                written: BTreeMap::new(),
                stalled: false,
                hands_over: None,
                lease_until: Time::ZERO,
            });
        }
        self.office.iter_mut().for_each(|office| _ = office.written.insert(index, self.now));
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
        let office = self.office.as_mut().filter(|office| office.ballot == ballot);
        let office = office.ok_or("it does not lead")?;
        let (members, end) = (self.kept.members().1, after.index + entries.len() as u64);
        unless(members.has(to), "that is no member")?;
        unless(self.kept.ballot(after.index) == Some(after.ballot), "its log is another")?;
        if entries.is_empty() {
            return Ok(());
        }
        office.followers.entry(*to).or_default().sent = end;
        if !members.witnesses.contains(to) {
            return unless(entries.iter().all(|it| it.payload != Payload::Blank), "it hides data");
        }
        let shown = entries.iter().any(|entry| matches!(entry.payload, Payload::Data(_)));
        let waited_for = |(node, follower): &(&NodeId, &Follower)| {
            let heard = follower
                .answered
                .is_some_and(|at| self.now.since_us(at) <= self.timing.election_us);
            let near = self.kept.last().index - follower.matched <= FAR_BEHIND;
            self.kept.may_lead(node) && follower.placed && heard && near
        };
        let last = office.followers.iter().filter(waited_for).all(|(_, it)| it.matched >= end);
        unless(!shown && last, "a witness gets no data, and hears of an entry last")
    }

    /// Whether it may tell a node to take over.
    fn may_name(&self, to: &NodeId) -> Result<(), String> {
        let office = self.office.as_ref().ok_or("it did not lead")?;
        unless(self.leads.is_none(), "it has not stopped")?;
        let asked = office.hands_over.is_some_and(|named| named.is_none_or(|named| named == *to));
        unless(asked || self.gives_way(office), "nobody has asked for that one")?;
        let ready = office.follower(to).matched == self.kept.last().index;
        unless(ready && self.kept.may_lead(to), "that one cannot lead, or lacks something")
    }

    fn may_tell(&mut self, input: &Input<Log>, event: &Event) -> Result<(), String> {
        match event {
            Event::Leading(ballot) => {
                let elected = self.office.as_ref().is_some_and(|office| office.ballot == *ballot);
                let first = self.office.as_ref().map_or(0, |office| office.first);
                let certain = self.agreed().max(self.told) >= first;
                unless(self.leads.replace(*ballot).is_none() && elected && certain, "it is not so")
            }
            Event::Stopped(ballot) => unless(self.leads.take() == Some(*ballot), "it did not lead"),
            Event::Following(ballot) => {
                unless(*ballot == self.kept.promised && ballot.node != self.me, "another leads")
            }
            Event::Committed { from, entries } => self.may_commit(input, *from, entries),
            Event::Restore(snapshot) => {
                let forward = snapshot.at == self.kept.base && snapshot.at.index >= self.told;
                self.told = snapshot.at.index;
                unless(forward, "its host knows more, or that is not written down")
            }
            Event::Readable { ticket, index } => {
                let read = self.reads.remove(ticket).ok_or("nobody waits for that")?;
                let first = self.office.as_ref().ok_or("it does not lead")?.first;
                let trusted = read.by_lease && self.leads.is_some();
                unless(trusted || self.confirmed() >= Some(read.since), "no quorum was asked")?;
                unless(*index >= read.commit.max(first), "more was committed")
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
        // It is over before the next is asked for, which may be in the same step.
        let Some((_, to, _)) = self.transfer.take_if(|(of, ..)| *of == ticket) else {
            return Ok(());
        };
        let so = match outcome {
            Outcome::Done(ballot) => ballot.node == to && ballot == self.kept.promised,
            Outcome::Elsewhere(ballot) => ballot.node != to && ballot == self.kept.promised,
            Outcome::Kept => self.office.is_some(),
            Outcome::Nobody => self.leads.is_none(),
        };
        unless(so, "it is not so")
    }

    /// Entries are told once and in order: as far as the leader says and they are its own, or a quorum holds them.
    fn may_commit(
        &mut self,
        input: &Input<Log>,
        from: u64,
        entries: &[Entry],
    ) -> Result<(), String> {
        unless(from == self.told + 1 && self.kept.has(self.told, entries), "these do not follow")?;
        self.told += entries.len() as u64;
        let most = match input {
            Input::Message { message: Message::Append { after, entries, commit, .. }, .. } => {
                (after.index + entries.len() as u64).min(*commit)
            }
            _ => self.agreed(),
        };
        unless(self.told <= most, "nothing says that these are committed")
    }
}
