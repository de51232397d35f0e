//! The machine, and what it does as a copy: it takes changes from whoever has the highest token.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::{Cx, Effects, Input, Machine, NodeId, Time};

use crate::role::{Leading, Peer, Primary, Role};
use crate::window::Window;
use crate::{
    Change, Command, Event, History, Kept, Message, Position, Record, Registered, Stand, Why,
};

/// Copies of one database, beside this one. A further peer is not sent anything.
pub const MAX_PEERS: usize = 16;
/// Records after which all that is remembered is written down anew.
const RECORDS: u32 = 1_000;

/// What the owner of a database wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// On how many nodes a commit is before the program hears of it, this one among them.
    pub copies: usize,
    /// Whether it may go on with fewer, if the others are silent.
    pub alone: bool,
    /// For how long a commit waits for a member that is silent, before the set shrinks.
    pub patience_us: u64,
    /// For how long a copy has had everything before it counts, if there are enough without it.
    pub settle_us: u64,
}

impl Default for Config {
    fn default() -> Config {
        Config { copies: 2, alone: false, patience_us: 400_000, settle_us: 3_000_000 }
    }
}

/// One copy of a database, and what its node knows of the others. See the [module documentation](crate).
#[derive(Clone, Debug)]
pub struct Replication {
    pub(crate) config: Config,
    pub(crate) kept: Kept,
    /// What it had is lost, or may be: until it has all of another copy nobody may count on it.
    pub(crate) lost: bool,
    /// Since all was written down last, in this life or an earlier one.
    pub(crate) records: u32,
    pub(crate) window: Window,
    pub(crate) registered: Registered,
    pub(crate) role: Role,
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    /// Pages are being fetched: the number of the request, and from whom.
    pub(crate) fetching: Option<(u64, NodeId)>,
    pub(crate) tickets: u64,
    /// When a primary has last had something for this copy.
    pub(crate) fed: Option<Time>,
}

/// One step of the machine.
pub(crate) struct Step<'a> {
    pub(crate) cx: Cx,
    pub(crate) fx: &'a mut dyn Effects<Replication>,
}

impl Replication {
    /// A copy without anything.
    #[must_use]
    pub fn new(config: Config) -> Replication {
        Replication {
            config,
            kept: Kept::default(),
            lost: false,
            records: 0,
            window: Window::default(),
            registered: Registered::default(),
            role: Role::Copy,
            peers: BTreeMap::new(),
            fed: None,
            fetching: None,
            tickets: 0,
        }
    }

    /// Its last change.
    #[must_use]
    pub fn stand(&self) -> Stand {
        self.kept.history.stand()
    }

    /// How it came to be as it is, for a peer that compares pages. A lost copy gives [`History::LOST`], whatever was written
    /// to it since.
    #[must_use]
    pub fn history(&self) -> &History {
        if self.lost { History::LOST } else { &self.kept.history }
    }

    /// How it came to be as it is, whether that counts or not.
    #[must_use]
    pub fn own_history(&self) -> &History {
        &self.kept.history
    }

    /// The token under which the program here writes.
    #[must_use]
    pub fn writes_under(&self) -> Option<u64> {
        match &self.role {
            Role::Primary(primary) => Some(primary.token),
            Role::Copy | Role::Leading(_) => None,
        }
    }

    /// Whether it holds the name, as far as it knows.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.role != Role::Copy
    }

    /// Of a primary: how many copies count, beside those that are being brought a whole state. With fewer than were asked
    /// for, a program that starts would wait with its first commit, perhaps for minutes. Who is only silent is left out in a
    /// moment, and is counted here.
    #[must_use]
    pub fn ready_copies(&self) -> usize {
        let Role::Primary(primary) = &self.role else { return 0 };
        let is_ready = |id: &&NodeId| self.peers.get(*id).is_none_or(|peer| !peer.compares);
        primary.members.iter().filter(is_ready).count()
    }

    /// The highest token that it has heard of.
    #[must_use]
    pub fn promised(&self) -> u64 {
        self.kept.promised
    }

    /// What the registry said last.
    #[must_use]
    pub fn registered(&self) -> &Registered {
        &self.registered
    }

    /// Whether what is here counts for nothing until it was compared.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lost
    }

    /// Whether it can go on with the program, whose database is `there` or not: it counts, or is the first; and what it has
    /// lost is to be had from another copy that counts.
    #[must_use]
    pub fn may_lead(&self, me: NodeId, there: bool) -> bool {
        let Some(entry) = &self.registered.in_sync else { return there };
        let mut others = entry.members.iter().filter(|member| **member != me).peekable();
        let has = match self.lost && others.peek().is_some() {
            true => others.any(|member| self.peers.contains_key(member)),
            false => there,
        };
        has && entry.members.contains(&me)
    }

    pub(crate) fn keep(&mut self, step: &mut Step<'_>, record: Record) {
        if self.records + 1 < RECORDS || !bug!(every_thousandth_change_is_left_out) {
            step.fx.persist(record);
        }
        self.records += 1;
        if self.records >= RECORDS {
            self.keep_all(step);
        }
    }

    /// Writes down all that is remembered.
    pub(crate) fn keep_all(&mut self, step: &mut Step<'_>) {
        self.records = 0;
        step.fx.persist(Record::Kept(Box::new(self.kept.clone())));
        if self.lost {
            step.fx.persist(Record::Lost);
        }
    }

    /// Nothing that it had counts any more. That it refuses old tokens stays.
    fn lose(&mut self, step: &mut Step<'_>) {
        self.kept.history = History::default();
        self.window.begin(Stand::default());
        self.fetching = None;
        self.lost = true;
        self.keep_all(step);
        self.lost = !bug!(damaged_copies_count);
        match core::mem::replace(&mut self.role, Role::Copy) {
            Role::Copy => {}
            Role::Leading(Leading { token, .. }) => {
                step.fx.emit(Event::CannotLead { token, why: Why::NotInSync });
            }
            Role::Primary(Primary { token, .. }) => step.fx.emit_now(Event::Deposed(token)),
        }
    }

    /// Refuses lower tokens from now on, its own too.
    pub(crate) fn promise(&mut self, step: &mut Step<'_>, token: u64) {
        if token <= self.kept.promised {
            return;
        }
        self.kept.promised = token;
        self.fetching = None;
        if !bug!(promise_is_forgotten) {
            self.keep(step, Record::Promised(token));
        }
        match core::mem::replace(&mut self.role, Role::Copy) {
            Role::Copy => {}
            Role::Leading(Leading { token, .. }) => {
                step.fx.emit(Event::CannotLead { token, why: Why::Overtaken });
            }
            Role::Primary(Primary { token, .. }) => step.fx.emit_now(Event::Deposed(token)),
        }
    }

    /// The database has changed, here or at the primary.
    pub(crate) fn apply(&mut self, step: &mut Step<'_>, change: Change) {
        self.kept.history.push(change.stand);
        self.window.push(&change);
        self.keep(step, Record::Change(change));
    }

    /// Says where this copy stands, once that is durable.
    fn tell(&self, step: &mut Step<'_>, to: NodeId) {
        let stand = if self.lost { Stand::default() } else { self.stand() };
        let stands = Message::Stands { token: self.kept.promised, stand };
        if bug!(acknowledged_before_it_is_durable) {
            return step.fx.send_now(to, stands);
        }
        step.fx.send(to, stands);
    }

    pub(crate) fn fetch(&mut self, step: &mut Step<'_>, from: NodeId) {
        self.tickets += 1;
        self.fetching = Some((self.tickets, from));
        step.fx.emit(Event::Fetch { ticket: self.tickets, from });
    }

    fn message(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        let token = match &message {
            Message::Stands { token, stand } => return self.heard(step, from, *token, *stand),
            Message::Seal { token } | Message::Append { token, .. } | Message::Fetch { token } => {
                *token
            }
        };
        if token < self.kept.promised {
            return self.tell(step, from);
        }
        self.promise(step, token);
        self.fed = Some(step.cx.now);
        // Nobody else has this node's own token.
        if self.role != Role::Copy || self.fetching.is_some() {
            return;
        }
        match message {
            // It could not know whether that is all that it lacks.
            Message::Append { .. } if self.lost => self.fetch(step, from),
            Message::Append { after, changes, .. } => {
                let mut before = after;
                for change in changes {
                    let next = change.stand;
                    bug!(changes_are_taken_across_a_gap => before = self.stand());
                    if before == self.stand() && next.position.txid > before.position.txid {
                        self.apply(step, change);
                    }
                    before = next;
                }
                self.tell(step, from);
            }
            Message::Fetch { .. } => self.fetch(step, from),
            Message::Seal { .. } | Message::Stands { .. } => self.tell(step, from),
        }
    }

    /// A peer says where it stands.
    fn heard(&mut self, step: &mut Step<'_>, from: NodeId, token: u64, stand: Stand) {
        self.promise(step, token);
        match &self.role {
            Role::Leading(leading) if leading.token == token => {
                self.member_stands(step, from, stand);
            }
            Role::Primary(primary) if primary.token == token => self.copy_stands(step, from, stand),
            _ => {}
        }
    }

    /// A program has written here.
    fn changed(&mut self, step: &mut Step<'_>, position: Position, body: Bytes) {
        let token = match &self.role {
            Role::Primary(primary) => primary.token,
            // What a program has left behind, or writes without leave. Others may have parts of it under other numbers.
            Role::Copy | Role::Leading(_) => 0,
        };
        self.apply(step, Change { stand: Stand { token, position }, body });
        if matches!(self.role, Role::Primary(_)) {
            self.spread(step);
        }
    }

    /// What came of comparing pages with a peer.
    fn fetched(&mut self, step: &mut Step<'_>, ticket: u64, found: Option<(Change, History)>) {
        let Some((_, from)) = self.fetching.take_if(|(awaited, _)| *awaited == ticket) else {
            return;
        };
        let found = found.filter(|(change, history)| history.stand() == change.stand);
        if let Role::Leading(_) = &self.role {
            return self.member_fetched(step, from, found);
        }
        // The primary may have lost everything since it asked, and commits may be here alone. If not, it asks again.
        if let Some((change, history)) = found.filter(|(_, history)| history != History::LOST) {
            self.replace(step, change, history);
            self.tell(step, from);
        }
    }

    pub(crate) fn replace(&mut self, step: &mut Step<'_>, change: Change, history: History) {
        let (from, to) = (self.stand(), change.stand);
        let aside = !history.has(from) && !bug!(nothing_is_set_aside);
        self.kept.history = history.clone();
        self.lost = false;
        if !bug!(replaced_copies_keep_their_window) {
            self.window.begin(to);
        }
        self.keep(step, Record::Replaced { change, history, aside });
        step.fx.emit(Event::Replaced { from, to, aside });
    }

    fn command(&mut self, step: &mut Step<'_>, command: Command) {
        match command {
            Command::Lead(token) => self.lead(step, token),
            Command::Resign => (self.role, self.fetching) = (Role::Copy, None),
            Command::Changed { position, body } => self.changed(step, position, body),
            Command::Lost => self.lose(step),
            Command::Fetched { ticket, found } => self.fetched(step, ticket, found),
            Command::Registered(registered) => {
                // News may be late.
                let is_late = registered.revision < self.registered.revision;
                if is_late && !bug!(late_news_shrinks_the_set) {
                    return;
                }
                self.registered = registered;
                match &self.role {
                    Role::Copy => {}
                    Role::Leading(_) => self.claim(step),
                    Role::Primary(_) => self.set_is_registered(step),
                }
            }
        }
    }

    fn link(&mut self, step: &mut Step<'_>, peer: NodeId, up: bool) {
        self.peers.remove(&peer);
        if up && self.peers.len() < MAX_PEERS {
            self.peers.insert(peer, Peer::default());
            self.greet(step, peer);
        }
    }
}

impl Machine for Replication {
    type Message = Message;
    type Record = Record;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        let kept = &mut self.kept;
        self.records = RECORDS.min(self.records + 1);
        match record {
            Record::Promised(token) => kept.promised = token,
            Record::Change(change) => {
                kept.history.push(change.stand);
                // Earlier versions took single changes.
                self.lost &= change.stand.token == 0;
            }
            Record::Replaced { history, .. } => (kept.history, self.lost) = (history, false),
            Record::Kept(all) => {
                // It is kept that there is nothing where all was lost. That the next record says so is not sure: the power may have
                // failed in between.
                self.lost = all.history == History::default();
                (*kept, self.records) = (*all, 0);
            }
            Record::Lost => self.lost = true,
        }
        self.window.begin(self.kept.history.stand());
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let step = &mut Step { cx, fx };
        match input {
            Input::Start => {}
            Input::Message { from, message } => self.message(step, from, message),
            Input::Command(command) => self.command(step, command),
            Input::Link { peer, up } => self.link(step, peer, up),
            Input::Tick => match &self.role {
                Role::Copy => {}
                Role::Leading(_) => self.leading_tick(step),
                Role::Primary(_) => self.primary_tick(step),
            },
        }
    }

    fn deadline(&self) -> Option<Time> {
        match &self.role {
            Role::Copy => None,
            Role::Leading(leading) => leading.until,
            Role::Primary(primary) => primary.deadline(&self.peers),
        }
    }

    fn check(&self) {
        self.window.check();
        assert!(self.peers.len() <= MAX_PEERS, "more peers than are spoken to");
        if let Role::Leading(Leading { token, .. }) | Role::Primary(Primary { token, .. }) =
            &self.role
        {
            assert_eq!(*token, self.kept.promised, "it leads under a token that it refuses");
        }
    }
}

/// Copies that are known by name, for tests and pictures.
impl Replication {
    /// Each peer of which it remembers something.
    pub fn peers(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.keys()
    }

    /// Each peer that this primary has heard, and its last change.
    #[must_use]
    pub fn copies(&self) -> Vec<(NodeId, u64)> {
        self.peers.iter().filter_map(|(id, peer)| Some((*id, peer.acked?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use quorate_machine::WallTime;

    use super::*;

    #[derive(Default)]
    struct Records(Vec<Record>);

    impl Effects<Replication> for Records {
        fn send(&mut self, _: NodeId, _: Message) {}
        fn send_now(&mut self, _: NodeId, _: Message) {}
        fn persist(&mut self, record: Record) {
            self.0.push(record);
        }
        fn emit(&mut self, _: Event) {}
        fn emit_now(&mut self, _: Event) {}
    }

    const CX: Cx = Cx { me: NodeId([1; 32]), now: Time::ZERO, wall: WallTime::ZERO, entropy: 0 };

    fn restored(records: &[Record]) -> Replication {
        let mut copy = Replication::new(Config::default());
        records.iter().for_each(|record| copy.restore(record.clone()));
        copy
    }

    fn written_without_leave(copy: &mut Replication, records: &mut Records) {
        let txid = copy.stand().position.txid + 1;
        let (position, body) = (Position { txid, checksum: 100 + txid }, Bytes::new());
        copy.handle(CX, Input::Command(Command::Changed { position, body }), records);
    }

    #[test]
    fn a_copy_keeps_what_it_has_if_the_primary_is_lost_before_pages_are_compared() {
        let stand = Stand { token: 1, position: Position { txid: 1, checksum: 7 } };
        let both = [Record::Promised(1), Record::Change(Change { stand, body: Bytes::new() })];
        // Its file is gone, or somebody has put another one there.
        for has_another in [false, true] {
            let (mut primary, mut copy) = (restored(&both), restored(&both));
            let records = &mut Records::default();
            written_without_leave(&mut copy, records);
            let (from, message) = (NodeId([2; 32]), Message::Fetch { token: 1 });
            copy.handle(CX, Input::Message { from, message }, records);
            primary.handle(CX, Input::Command(Command::Lost), records);
            if has_another {
                written_without_leave(&mut primary, records);
            }
            let history = primary.history().clone();
            let found = Some((Change { stand: history.stand(), body: Bytes::new() }, history));
            copy.handle(CX, Input::Command(Command::Fetched { ticket: 1, found }), records);
            assert!(copy.history().has(stand), "{:?}", copy.history());
            assert_eq!(copy.waits_for(), None);
        }
    }

    #[test]
    fn all_is_written_down_anew_however_short_its_lives_are() {
        let mut log = Records::default();
        for _ in 0..5 {
            let mut copy = restored(&log.0);
            (0..RECORDS / 2).for_each(|_| written_without_leave(&mut copy, &mut log));
        }
        assert_eq!(log.0.iter().filter(|record| matches!(record, Record::Kept(_))).count(), 2);
    }

    #[test]
    fn a_copy_that_is_lost_stays_so_whatever_the_disk_has_of_that() {
        let position = Position { txid: 1, checksum: 7 };
        let had = Change { stand: Stand { token: 1, position }, body: Bytes::new() };
        let before = vec![Record::Promised(1), Record::Change(had)];
        let (mut copy, mut written) = (restored(&before), Records::default());
        copy.handle(CX, Input::Command(Command::Lost), &mut written);
        for some in 1..=written.0.len() {
            let copy = restored(&[&before[..], &written.0[..some]].concat());
            assert!(copy.is_lost(), "{:?}", &written.0[..some]);
        }
    }
}
