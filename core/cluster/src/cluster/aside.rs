//! Standing aside: a node whose journal may be an old copy of its disk.
//!
//! Such a node has forgotten what it promised and acknowledged since the copy was made. If it voted, it
//! might promise a second candidate what it had promised to a first, and a quorum that counts on it
//! might lack an acknowledged entry. So it neither votes nor keeps anything: it says nothing of its own,
//! takes no ticks and refuses what it is asked, until one of two things has happened.
//!
//! - Its owner says that nothing newer exists ([`Command::TakePart`]).
//! - It was removed from the cluster *since it stands aside*, and is added again: then the others count
//!   on nothing that it had said before, and it begins anew, with an empty log, as everybody who was
//!   removed does.
//!
//! The second must not be believed too easily. The node may have been removed and added several times
//! since its copy was made, and a member that is behind may tell of an earlier removal. Only a leader
//! sends appends, and only to those who are members now. So what counts is a removal later than the
//! commit that such an append named, and a membership that began after that. A new leader may know of an
//! old commit only, above all if it has just started; so an append counts if it shows an entry of its own
//! leader's that is committed, for then all that was before is too. The copy may also be from a
//! time before the node was in the cluster, or when it was in another: what its records say of that
//! decides nothing. And what was heard is not written down: it is of no worth to the next copy.
//!
//! That the disk is an old copy may show only later, when a peer gives this node back what it had written
//! itself. Then it has voted meanwhile, which nothing undoes; from there on it does not.

use quorate_machine::{Input, NodeId};

use super::message::{Body, ClusterId, Command, Error, Event, Message};
use super::report::Standing;
use super::{Cluster, HELLO_MS, Step};
use crate::log::{self, Ballot};

/// What a node that stands aside has heard meanwhile.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Aside {
    /// The cluster whose leader takes it for a member, and up to where that was committed.
    counted: Option<(ClusterId, u64)>,
    /// As of where it was removed from that one since.
    removed: Option<u64>,
    /// The latest ballot under which it was counted.
    ballot: Option<Ballot>,
}

impl Aside {
    /// Since where it may be a member of `cluster` again.
    fn removed_from(&self, cluster: ClusterId) -> Option<u64> {
        let (counted, _) = self.counted?;
        self.removed.filter(|_| counted == cluster)
    }

    /// A leader of `cluster` takes it for a member, `commit` being committed.
    fn is_counted(&mut self, cluster: ClusterId, commit: u64, ballot: Ballot) {
        match &mut self.counted {
            Some((known, before)) if *known == cluster => *before = (*before).max(commit),
            _ => *self = Aside { counted: Some((cluster, commit)), removed: None, ballot: None },
        }
        self.ballot = self.ballot.max(Some(ballot));
    }

    /// Somebody who knows the log of `cluster` up to `at` does not find it there.
    fn is_removed(&mut self, cluster: ClusterId, at: u64) {
        let since = |commit: u64| at > commit || bug!(removed_long_ago_is_removed);
        if self.counted.is_some_and(|(known, commit)| known == cluster && since(commit)) {
            self.removed = self.removed.max(Some(at));
        }
    }
}

impl Cluster {
    /// Takes no part from the start on, because the journal may be an old copy. Before
    /// [`Input::Start`].
    pub fn stand_aside(&mut self) {
        assert!(!self.started, "whoever has voted does not stand aside");
        bug!(old_copies_take_part => return);
        self.aside = Some(Aside::default());
    }

    /// Takes no part from here on.
    pub(super) fn turn_aside(&mut self, step: &mut Step<'_>) {
        if self.aside.is_some() {
            return;
        }
        if !bug!(leader_stands_aside_in_office) {
            self.retire(step);
        }
        (self.aside, self.compacting) = (Some(Aside::default()), None);
        self.answer_all(step, &Error::OldCopy);
        if let Some(ticket) = self.founding.take() {
            step.tell(Event::Answer { ticket, result: Err(Error::OldCopy) });
        }
        self.watches.end_all(step);
        self.hello_at = Some(step.cx.now.after_ms(HELLO_MS));
        step.tell(Event::StandsAside);
    }

    /// Whether it takes no part because the journal may be an old copy, and what it waits for.
    #[must_use]
    pub fn stands_aside(&self) -> Option<Standing> {
        self.aside.map(|aside| match (aside.counted, aside.removed) {
            (None, _) => Standing::Unheard,
            (Some(_), None) => Standing::Member,
            (Some(_), Some(_)) => Standing::Removed,
        })
    }

    /// All that reaches a node that stands aside.
    pub(super) fn reach_aside(&mut self, step: &mut Step<'_>, input: Input<Cluster>) {
        match input {
            Input::Start => {
                (self.started, self.me, self.led_since) = (true, step.cx.me, step.cx.now);
                self.requests.start(step.cx);
                self.hello_at = Some(step.cx.now.after_ms(HELLO_MS));
            }
            Input::Command(Command::TakePart) => self.take_part(step),
            Input::Command(Command::Init { ticket } | Command::Restore { ticket, .. }) => {
                step.tell(Event::Answer { ticket, result: Err(Error::OldCopy) });
            }
            // Requests and watches are refused.
            Input::Command(command) => self.command(step, command),
            Input::Link { peer, up: true } => {
                self.links.insert(peer, step.cx.now);
                self.ask_from_aside(step, peer);
            }
            Input::Link { peer, up: false } => drop(self.links.remove(&peer)),
            Input::Message { from, message } => self.told_aside(step, from, message),
            Input::Tick => {
                self.hello_at = Some(step.cx.now.after_ms(HELLO_MS));
                for peer in self.links.clone().into_keys() {
                    self.ask_from_aside(step, peer);
                }
            }
        }
    }

    /// Whether it still is a member. That it asks binds it to nothing.
    fn ask_from_aside(&self, step: &mut Step<'_>, peer: NodeId) {
        if let Some((cluster, _)) = self.aside.and_then(|aside| aside.counted) {
            step.fx.send(peer, Message { cluster, body: Body::Hello });
        }
    }

    fn told_aside(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        let Message { cluster, body } = message;
        let Some(aside) = &mut self.aside else { return };
        match body {
            Body::Log(log::Message::Append { ballot, after, entries, commit, .. })
                if ballot.node == from =>
            {
                let own = |index: u64, of: Ballot| of == ballot && index <= commit;
                let mut sent = (after.index + 1..).zip(entries.iter());
                let knows = own(after.index, after.position(ballot).ballot)
                    || sent.any(|(index, entry)| own(index, entry.ballot));
                match aside.removed_from(cluster) {
                    // It is a member again: who says that it is in no cluster is told since when.
                    Some(_) => step.fx.send(from, Message { cluster, body: Body::Stranger }),
                    None if knows => aside.is_counted(cluster, commit, ballot),
                    None => {}
                }
            }
            Body::Call if aside.removed_from(cluster).is_some() => {
                step.fx.send(from, Message { cluster, body: Body::Stranger });
            }
            Body::Removed { at } => aside.is_removed(cluster, at),
            Body::Join { since } if aside.removed_from(cluster).is_some_and(|at| since > at) => {
                self.begin_anew(step, cluster, since);
            }
            _ => {}
        }
    }

    /// Is a member again, and remembers nothing of before.
    fn begin_anew(&mut self, step: &mut Step<'_>, cluster: ClusterId, since: u64) {
        let aside = self.aside.take().unwrap_or_default();
        let removed = aside.removed_from(cluster);
        if self.id.is_some() {
            let held = self.since.max(self.log.last().index);
            self.leave(step, removed.filter(|_| self.id == Some(cluster)).unwrap_or(held));
        }
        // The copy may be from before it had the seat that it has lost, and knows not of all that it accepted there.
        if let Some(at) = removed {
            self.write_left(step, cluster, at, aside.ballot.unwrap_or(Ballot::ZERO));
            step.fx.emit(Event::Covered);
        }
        self.join(step, cluster, since);
        step.fx.emit(Event::TakesPart);
    }

    /// Its owner says that nothing newer than its journal exists.
    fn take_part(&mut self, step: &mut Step<'_>) {
        self.aside = None;
        self.hello_at = None;
        self.begin(step);
        for peer in self.links.clone().into_keys() {
            self.greet(step, peer);
        }
        step.fx.emit(Event::TakesPart);
    }
}
