//! What one copy may do and must do, by what it was told and by its own clock. It panics where the copy does otherwise.
//!
//! - It refuses tokens below the highest that it has heard of, says so, and leads under none of them.
//! - Its records since the last that holds everything are few, and come to what it remembers.
//! - It gives nothing while it is lost, and takes nothing of one that is.
//! - Who takes over writes its token until the registry has it, waits for the members and no longer than its patience,
//!   fetches what one of them has beyond it, once, and takes nothing less.
//! - What a primary does: [`primary`].

mod known;
mod primary;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_core::machine::{Cx, Input, Machine, NodeId, Time};
use quorate_core::replication::{
    Change, Command, Config, Event, History, InSync, Message, Record, Registered, Replication,
    Stand, Why,
};

use primary::Primary;

/// What is not answered is asked again after so long.
const AGAIN_US: u64 = 1_000_000;
/// After so many records all is written down anew.
const RECORDS: usize = 1_000;
/// A further peer is not sent anything.
pub(super) const PEERS: usize = 16;
/// The last primary is waited for this part of the time, if it has been silent.
const SILENT_SHARE: u64 = 8;

/// What a copy has done in a step.
#[derive(Debug)]
pub(super) enum Did {
    Kept(Record),
    Sent(NodeId, Message),
    Told(Event),
}

#[derive(Clone, Debug)]
pub(super) struct Reference {
    known: Known,
    promised: u64,
    /// What a start would find, and in how many records.
    written: Replication,
    records: usize,
    /// The request for pages that is not answered yet.
    fetching: Option<(u64, NodeId)>,
    /// When a primary last had something for it.
    fed: Option<Time>,
    takeover: Option<Takeover>,
    primary: Option<Primary>,
}

/// What it knows in any role.
#[derive(Clone, Debug)]
struct Known {
    config: Config,
    registered: Registered,
    linked: BTreeSet<NodeId>,
    /// The last changes, their bytes, and what came before them.
    window: VecDeque<Change>,
    bytes: usize,
    before: Stand,
    /// What the registry was asked to write last and has not answered, and when.
    writing: Option<(BTreeSet<NodeId>, Time)>,
}

#[derive(Clone, Debug, Default)]
struct Takeover {
    /// Who was the primary, if that has been silent.
    last: Option<NodeId>,
    /// Since when the registry has the token.
    asked: Option<Time>,
    answers: BTreeMap<NodeId, Stand>,
    /// What the member had said whose pages were asked for last.
    wanted: Option<Stand>,
}

/// The copy must wake up by then.
fn due(copy: &Replication, at: Time, what: &str) {
    assert!(copy.deadline().is_some_and(|deadline| deadline <= at), "{what} is overdue");
}

impl Reference {
    pub(super) fn new(config: Config) -> Reference {
        let known = Known {
            config,
            registered: Registered::default(),
            linked: BTreeSet::new(),
            window: VecDeque::new(),
            bytes: 0,
            before: Stand::default(),
            writing: None,
        };
        let written = Replication::new(config);
        Reference {
            known,
            promised: 0,
            written,
            records: 0,
            fetching: None,
            fed: None,
            takeover: None,
            primary: None,
        }
    }

    pub(super) fn restore(&mut self, record: Record) {
        self.records += 1;
        if matches!(record, Record::Kept(_)) {
            (self.written, self.records) = (Replication::new(self.known.config), 0);
        }
        self.written.restore(record);
    }

    /// `copy` has just done this on that input.
    pub(super) fn judge(
        &mut self,
        cx: Cx,
        input: &Input<Replication>,
        did: &[Did],
        copy: &Replication,
    ) {
        self.hear(cx, input, did, copy);
        for it in did {
            match it {
                Did::Kept(record) => self.kept(record),
                Did::Told(event) => self.told(cx, input, event, copy),
                Did::Sent(_, Message::Stands { token, stand }) => {
                    let has = if copy.is_lost() { Stand::default() } else { copy.stand() };
                    assert_eq!((*token, *stand), (self.promised, has), "it says something else");
                }
                Did::Sent(to, message) => match &mut self.primary {
                    Some(primary) => primary.sent(cx, *to, message, &self.known),
                    None => assert!(self.takeover.is_some(), "a copy sends {message:?}"),
                },
            }
        }
        assert_eq!(copy.promised(), self.promised, "it refuses other tokens than it should");
        assert_eq!(copy.writes_under(), self.primary.as_ref().map(|_| self.promised));
        assert_eq!(copy.is_leading(), self.primary.is_some() || self.takeover.is_some());
        if did.iter().any(|it| matches!(it, Did::Kept(_))) {
            assert!(self.records <= RECORDS, "the log grows, and is not written down anew");
            let gives = if copy.is_lost() { History::LOST } else { copy.own_history() };
            assert_eq!(copy.history(), gives, "it would give others something else");
            let of = |copy: &'_ Replication| (copy.promised(), copy.own_history().clone());
            assert_eq!(of(&self.written), of(copy), "a start would find something else");
            // Nothing is as good as lost.
            let is_moot = !copy.is_lost() && copy.stand().token == 0;
            assert!(
                is_moot || self.written.is_lost() == copy.is_lost(),
                "lost or not, after a start"
            );
        }
        self.may_lead(cx.me, copy);
        if let Some((_, at)) = &self.known.writing {
            due(copy, at.after_us(AGAIN_US), "the next write to the registry");
        }
        if let Some(Takeover { asked: Some(at), answers, last, .. }) = &self.takeover
            && self.fetching.is_none()
        {
            let lacking =
                self.known.members().filter(|it| **it != cx.me && !answers.contains_key(*it));
            let lacking: Vec<NodeId> = lacking.copied().collect();
            assert!(!lacking.is_empty(), "all members have answered, and it waits");
            if lacking == last.as_slice() {
                due(
                    copy,
                    cx.now.after_us(self.known.config.patience_us / SILENT_SHARE),
                    "going on without the dead",
                );
            }
            due(copy, at.after_us(self.known.config.patience_us), "the takeover");
        }
        self.primary.iter_mut().for_each(|it| it.stepped(cx, input, did, &self.known, copy));
    }

    fn hear(&mut self, cx: Cx, input: &Input<Replication>, did: &[Did], copy: &Replication) {
        match input {
            Input::Start => {
                self.promised = self.written.promised();
                self.known.begin(self.written.stand());
            }
            Input::Link { peer, up } => {
                self.known.linked.remove(peer);
                let up = *up && self.known.linked.len() < PEERS;
                self.known.linked.extend(up.then_some(*peer));
                assert!(copy.peers().eq(&self.known.linked), "it remembers who is gone");
                self.primary.iter_mut().for_each(|it| it.forget(peer));
                let greets = did.iter().any(|it| matches!(it, Did::Sent(_, Message::Seal { .. })));
                assert_eq!(greets, up && copy.is_leading(), "who leads greets who comes");
            }
            Input::Message { from, message } => self.message(cx, *from, message, did, copy),
            Input::Command(Command::Lead(token)) if *token > self.promised => {
                self.promise(*token, did);
                self.takeover = Some(Takeover::default());
                self.registered(cx, did);
            }
            Input::Command(Command::Lead(token)) => {
                let refusal = Event::CannotLead { token: *token, why: Why::Overtaken };
                assert!(matches!(did, [Did::Told(it)] if *it == refusal), "a token is used twice");
            }
            Input::Command(Command::Resign) => self.step_down(),
            Input::Command(Command::Lost) => {
                assert!(copy.is_lost() && copy.stand() == Stand::default(), "it has lost nothing");
                self.is_deposed(did);
                self.known.begin(Stand::default());
            }
            Input::Command(Command::Registered(now)) => {
                if now.revision > self.known.registered.revision {
                    (self.known.writing, self.known.registered) = (None, now.clone());
                    self.registered(cx, did);
                }
            }
            Input::Command(Command::Fetched { ticket, found }) => {
                let from = self.fetching.take_if(|(awaited, _)| awaited == ticket);
                let is_taken = did.iter().any(|it| matches!(it, Did::Told(Event::Replaced { .. })));
                let wanted = self.takeover.as_ref().and_then(|it| it.wanted);
                let will_do = found.as_ref().is_some_and(|(_, history)| {
                    let counts = history != History::LOST;
                    from.is_some() && counts && wanted.is_none_or(|stand| history.has(stand))
                });
                assert_eq!(is_taken, will_do, "a state is taken if it is what was asked for");
                if let (Some((_, history)), true) = (found, is_taken) {
                    let (was, to) = (self.written.stand(), history.stand());
                    let told = Event::Replaced { from: was, to, aside: !history.has(was) };
                    assert!(
                        did.iter().any(|it| matches!(it, Did::Told(it) if *it == told)),
                        "not {told:?}"
                    );
                    let answers = matches!(did.last(), Some(Did::Sent(to, _)) if from.is_some_and(|it| it.1 == *to));
                    assert!(answers || self.takeover.is_some(), "it does not say what it has now");
                }
                if let (Some((_, from)), Some(it), false) = (from, &mut self.takeover, is_taken) {
                    it.answers.remove(&from);
                }
            }
            Input::Command(Command::Changed { .. }) | Input::Tick => {}
        }
    }

    fn message(
        &mut self,
        cx: Cx,
        from: NodeId,
        message: &Message,
        did: &[Did],
        copy: &Replication,
    ) {
        let (Message::Seal { token }
        | Message::Stands { token, .. }
        | Message::Append { token, .. }
        | Message::Fetch { token }) = *message;
        self.promise(token, did);
        if let Message::Stands { stand, .. } = *message {
            if token < self.promised {
                return assert!(did.is_empty(), "an answer to an earlier token counts");
            }
            if let Some(Takeover { asked: Some(_), answers, .. }) = &mut self.takeover
                && self.known.members().any(|member| *member == from)
            {
                answers.insert(from, stand);
            }
            if let Some(it) = &mut self.primary {
                let compares = did
                    .iter()
                    .any(|it| matches!(it, Did::Sent(to, Message::Fetch { .. }) if *to == from));
                assert!(
                    it.heard(cx, from, stand, &self.known, copy) || compares,
                    "who has something else is not told"
                );
            }
            return;
        }
        self.fed = if token < self.promised { self.fed } else { Some(cx.now) };
        let answers =
            matches!(did.last(), Some(Did::Sent(to, Message::Stands { .. })) if *to == from);
        let compares = matches!(did.last(), Some(Did::Told(Event::Fetch { .. })));
        match message {
            _ if token < self.promised => assert!(answers && did.len() == 1, "an old token counts"),
            _ if self.fetching.is_some() => assert!(did.is_empty(), "it acts while it compares"),
            Message::Append { .. } if copy.is_lost() => assert!(compares, "a lost copy goes on"),
            Message::Fetch { .. } => assert!(compares, "it does not compare pages"),
            Message::Append { after, changes, .. } => {
                // The changes that follow its own last one, if that is among them.
                let mut stands = [*after].into_iter().chain(changes.iter().map(|it| it.stand));
                let at = stands.position(|stand| stand == self.written.stand());
                let last = at.and(changes.last()).map_or(self.written.stand(), |it| it.stand);
                assert!(answers && copy.stand() == last, "it takes other changes than follow");
            }
            Message::Seal { .. } | Message::Stands { .. } => assert!(answers, "it does not answer"),
        }
    }

    /// The registry has something new, or this node has only now got the name.
    fn registered(&mut self, cx: Cx, did: &[Did]) {
        let entry = self.known.registered.in_sync.clone();
        if let (Some(entry), Some(primary)) = (&entry, &mut self.primary) {
            primary.registered(cx, &self.known);
            return self.promise(entry.token, did);
        }
        let Some(takeover) = &mut self.takeover else { return };
        let why = match entry {
            Some(entry) if entry.token > self.promised => Why::Overtaken,
            Some(entry) if entry.token == self.promised => {
                let asks = |peer: &NodeId| {
                    did.iter()
                        .any(|it| matches!(it, Did::Sent(to, Message::Seal { .. }) if to == peer))
                };
                assert!(
                    takeover.asked.is_some() || self.known.linked.iter().all(asks),
                    "a peer is not sealed"
                );
                takeover.asked.get_or_insert(cx.now);
                return;
            }
            Some(entry) if !entry.members.contains(&cx.me) => Why::NotInSync,
            _ => {
                let writes = matches!(did.last(), Some(Did::Told(Event::Write { .. })));
                return assert!(writes, "it does not write its token");
            }
        };
        let refusal = Event::CannotLead { token: self.promised, why };
        assert!(matches!(did.last(), Some(Did::Told(it)) if *it == refusal), "not {refusal:?}");
        self.step_down();
    }

    fn promise(&mut self, token: u64, did: &[Did]) {
        if token > self.promised {
            self.is_deposed(did);
            self.promised = token;
        }
    }

    fn is_deposed(&mut self, did: &[Did]) {
        let says = |it: &Did| match it {
            Did::Told(Event::Deposed(token)) => *token == self.promised && self.primary.is_some(),
            Did::Told(Event::CannotLead { token, .. }) => {
                *token == self.promised && self.takeover.is_some()
            }
            _ => false,
        };
        let led = self.primary.is_some() || self.takeover.is_some();
        assert_eq!(did.iter().any(says), led, "its host is told that it leads no more");
        self.step_down();
    }

    fn step_down(&mut self) {
        (self.primary, self.takeover, self.fetching, self.known.writing) = (None, None, None, None);
    }

    fn kept(&mut self, record: &Record) {
        match record {
            Record::Change(change) => self.known.push(change),
            Record::Replaced { change, history, aside } => {
                let had = self.written.own_history();
                assert_eq!(*aside, !history.has(had.stand()), "set aside is what others lack");
                if let Some(it) = &mut self.takeover {
                    // After one state only a further one is taken.
                    let is_further = |it: Stand| !had.has(it) && it > history.stand();
                    it.answers.retain(|_, it| history.has(*it) || is_further(*it));
                }
                self.known.begin(change.stand);
            }
            Record::Promised(_) | Record::Kept(_) | Record::Lost => {}
        }
        self.restore(record.clone());
    }

    fn told(&mut self, cx: Cx, input: &Input<Replication>, event: &Event, copy: &Replication) {
        match event {
            Event::Write { revision, in_sync } => {
                self.write(cx, input, (*revision, in_sync), copy.is_lost());
            }
            Event::Fetch { ticket, from } => {
                self.has_waited(cx);
                if let Some(it) = &mut self.takeover {
                    let lacks = |stand: &&Stand| !copy.own_history().has(**stand);
                    let stand =
                        *it.answers.get(from).filter(lacks).expect("a member that has more");
                    let furthest = it.answers.values().filter(lacks).max();
                    assert_eq!(furthest, Some(&stand), "another member is further");
                    it.wanted = Some(stand);
                }
                self.fetching = Some((*ticket, *from));
            }
            Event::Ready(stand) => {
                self.has_waited(cx);
                let it = self.takeover.take().filter(|it| it.asked.is_some());
                let Takeover { answers, .. } = it.expect("the registry has its token");
                assert!(*stand == copy.stand() && !copy.is_lost() && self.fetching.is_none());
                let mut primary = Primary::new(cx, *stand, &self.known);
                for (peer, stand) in answers {
                    assert!(copy.history().has(stand), "a member has more, which is not fetched");
                    primary.heard(cx, peer, stand, &self.known, copy);
                }
                self.primary = Some(primary);
            }
            Event::CannotLead { token, why }
                if self.takeover.is_some()
                    && *token == self.promised
                    && !matches!(input, Input::Command(Command::Lead(_))) =>
            {
                let mut answers = self.takeover.iter().flat_map(|it| it.answers.values());
                let is_alone = answers.all(|stand| *stand == Stand::default());
                assert!(*why == Why::NotInSync && copy.is_lost() && is_alone, "it gives up");
                self.step_down();
            }
            Event::Durable(_) | Event::Short { .. } => {
                self.primary.as_mut().expect("only a primary says that").told(
                    cx,
                    event,
                    &self.known,
                );
            }
            Event::CannotLead { .. } | Event::Deposed(_) | Event::Replaced { .. } => {}
        }
    }

    /// Who takes over goes on: not before the members have had their time.
    fn has_waited(&self, cx: Cx) {
        let Some(Takeover { asked: Some(at), last, answers, wanted: None, .. }) = &self.takeover
        else {
            return;
        };
        let waited_us = cx.now.since_us(*at);
        let lacking = self.known.members().filter(|it| **it != cx.me && !answers.contains_key(*it));
        let share = |member: &NodeId| if Some(*member) == *last { SILENT_SHARE } else { 1 };
        let least_us = lacking.map(|it| self.known.config.patience_us / share(it)).max();
        assert!(waited_us >= least_us.unwrap_or(0), "a member is not waited for");
    }

    fn write(
        &mut self,
        cx: Cx,
        input: &Input<Replication>,
        (revision, new): (u64, &InSync),
        is_lost: bool,
    ) {
        let known = &mut self.known;
        assert_eq!(
            (revision, new.token, new.primary),
            (known.registered.revision, self.promised, cx.me)
        );
        let is_again = known.writing.as_ref().map(|(members, at)| {
            assert_eq!(*members, new.members, "two writes go out from one revision");
            let is_prompted = self.takeover.is_some() && matches!(input, Input::Command(_));
            assert!(is_prompted || cx.now >= at.after_us(AGAIN_US), "a write is repeated at once");
        });
        match &mut self.primary {
            Some(_) if is_again.is_some() => {}
            Some(primary) => primary.writes(cx, &new.members, known),
            None => {
                let takeover =
                    self.takeover.as_mut().filter(|it| it.asked.is_none()).expect("it writes");
                let is_silent =
                    self.fed.is_some_and(|at| at.after_us(known.config.patience_us) <= cx.now);
                let last = known.registered.in_sync.as_ref().map(|entry| entry.primary);
                takeover.last = last.filter(|_| is_silent && !is_lost);
                let members = known.members().copied().chain([cx.me]).collect();
                assert_eq!(new.members, members, "who takes over changes the set");
            }
        }
        known.writing = Some((new.members.clone(), cx.now));
    }

    fn may_lead(&self, me: NodeId, copy: &Replication) {
        let counts =
            self.known.registered.in_sync.is_none() || self.known.members().any(|it| *it == me);
        let mut others = self.known.members().filter(|it| **it != me).peekable();
        let needs_another = copy.is_lost() && others.peek().is_some();
        let has_another = others.any(|it| self.known.linked.contains(it));
        for there in [false, true] {
            let may = counts && if needs_another { has_another } else { there };
            assert_eq!(copy.may_lead(me, there), may, "whether it may lead");
        }
    }
}
