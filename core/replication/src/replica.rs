//! The replication state machine and its replica role, which accepts changes from the primary with
//! the highest fencing token.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_machine::sorted::SortedMap;
use quorate_machine::{Cx, Effects, Input, Machine, NodeId, Time};

use crate::role::{Peer, Primary, Role, Takeover};
use crate::window::Window;
use crate::{
    Change, ChangeId, Command, Event, History, Message, Position, Record, Registered, ReplicaState,
    Why,
};

/// Maximum number of other replicas of one database. Peers beyond this limit are sent nothing.
pub const MAX_PEERS: usize = 16;
/// Number of records after which a snapshot of the persistent state is written.
const SNAPSHOT_EVERY: u32 = 1_000;
quorate_machine::limit!(SNAPSHOT_EVERY: u32, 2..=32);

/// The replication settings of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The number of replicas, including this one, that must store a commit before it is
    /// acknowledged to the program.
    pub copies: usize,
    /// Whether commits may continue with fewer replicas when the others do not respond.
    pub alone: bool,
    /// How long a commit waits for an unresponsive member before the in-sync set shrinks, in
    /// microseconds. It waits for twice the measured round trip if that is longer.
    pub patience_us: u64,
    /// The hold-down time in microseconds before a replica joins an in-sync set that is already
    /// large enough.
    pub settle_us: u64,
}

impl Default for Config {
    fn default() -> Config {
        Config { copies: 2, alone: false, patience_us: 400_000, settle_us: 3_000_000 }
    }
}

/// The state machine of one replica of a database, including what it knows of its peers. See the
/// [module documentation](crate).
#[derive(Clone, Debug)]
pub struct Replication {
    pub(crate) config: Config,
    pub(crate) state: ReplicaState,
    /// Whether the replica's data is or may be lost. It does not count until it has the entire
    /// state of another replica.
    ///
    /// Invariant: the primary is not lost.
    pub(crate) lost: bool,
    /// Whether the replica, if it is lost, has a file that is known to be damaged.
    pub(crate) has_damaged_file: bool,
    /// The number of records since the last snapshot, including those from before a restart.
    pub(crate) records: u32,
    /// Invariant: it ends with the last change of the history.
    pub(crate) window: Window,
    pub(crate) registered: Registered,
    /// Invariant: a node takes over, and writes, only under the token `state.promised`.
    pub(crate) role: Role,
    /// Invariant: `peers.len() <= MAX_PEERS`.
    pub(crate) peers: SortedMap<NodeId, Peer>,
    /// The page fetch in progress: its request ID and the source peer.
    ///
    /// Invariant: the ID is `last_fetch_id`. The primary has no fetch, whose result would overwrite
    /// its program's commits.
    pub(crate) fetching: Option<(u64, NodeId)>,
    pub(crate) last_fetch_id: u64,
    /// When this replica last received a request from a primary.
    pub(crate) last_primary_contact: Option<Time>,
}

/// The context for handling one input.
pub(crate) struct StepContext<'a> {
    pub(crate) cx: Cx,
    pub(crate) fx: &'a mut dyn Effects<Replication>,
}

impl Replication {
    /// Returns an empty replica.
    #[must_use]
    pub fn new(config: Config) -> Replication {
        Replication {
            config,
            state: ReplicaState::default(),
            lost: false,
            has_damaged_file: false,
            records: 0,
            window: Window::default(),
            registered: Registered::default(),
            role: Role::Copy,
            peers: SortedMap::new(),
            last_primary_contact: None,
            fetching: None,
            last_fetch_id: 0,
        }
    }

    /// Returns the token and position of this replica's last change.
    #[must_use]
    pub fn stand(&self) -> ChangeId {
        self.state.history.stand()
    }

    /// Returns the replica's history, for a peer that compares pages. A lost replica returns
    /// [`History::LOST`], even if it has been written to since.
    #[must_use]
    pub fn history(&self) -> &History {
        if self.lost { History::LOST } else { &self.state.history }
    }

    /// Returns the replica's actual history, even if the replica is lost.
    #[must_use]
    pub fn own_history(&self) -> &History {
        &self.state.history
    }

    /// Returns the fencing token under which the local program writes, if this node is the primary.
    #[must_use]
    pub fn writes_under(&self) -> Option<u64> {
        match &self.role {
            Role::Primary(primary) => Some(primary.token),
            Role::Copy | Role::Leading(_) => None,
        }
    }

    /// Returns whether this node believes that it holds the lock.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.role != Role::Copy
    }

    /// Returns the number of replicas that a commit needs under the last known registry entry.
    #[must_use]
    pub fn required_copies(&self) -> usize {
        self.config.copies.min(self.registered.max_copies.map_or(usize::MAX, |it| it as usize))
    }

    /// On the primary, returns the number of in-sync replicas, excluding those that are fetching a
    /// full state.
    ///
    /// With fewer than the configured number, a program that starts now would block on its first
    /// commit, perhaps for minutes. A member that is merely unresponsive is counted, because it
    /// will be removed from the set quickly.
    #[must_use]
    pub fn ready_copies(&self) -> usize {
        let Role::Primary(primary) = &self.role else { return 0 };
        let is_ready = |id: &&NodeId| self.peers.get(*id).is_none_or(|peer| !peer.compares);
        primary.members.iter().filter(is_ready).count()
    }

    /// Returns the highest fencing token that this replica has seen.
    #[must_use]
    pub fn promised(&self) -> u64 {
        self.state.promised
    }

    /// Returns the request ID of the [`Event::Fetch`] whose result is still wanted, if any.
    #[must_use]
    pub fn awaited_fetch(&self) -> Option<u64> {
        self.fetching.map(|(ticket, _)| ticket)
    }

    /// Returns the last known registry entry.
    #[must_use]
    pub fn registered(&self) -> &Registered {
        &self.registered
    }

    /// Returns whether the replica is lost, so that its data does not count until it has been
    /// compared with another's.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lost
    }

    /// Returns whether the replica is lost, and must not be used even if there is no other.
    pub(crate) fn is_damaged(&self) -> bool {
        self.lost && self.has_damaged_file
    }

    /// Returns whether this is the primary, and the change `txid` may be on no other replica.
    pub(crate) fn has_only_copy_of(&self, txid: u64) -> bool {
        let Role::Primary(primary) = &self.role else { return false };
        primary.members.len() == 1 || primary.durable < txid
    }

    /// Returns whether this is the primary, a commit is waiting, and none of the other members is
    /// connected.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        let Role::Primary(Primary { members, durable, .. }) = &self.role else { return false };
        let is_connected = members.iter().any(|member| self.peers.contains_key(member));
        members.len() > 1 && !is_connected && *durable < self.stand().position.txid
    }

    /// Returns whether this node can become the primary. It must be in the in-sync set, unless none
    /// exists yet. Its database must exist (`has_database`), or, if it is lost, another member must be
    /// connected to supply it.
    #[must_use]
    pub fn may_lead(&self, me: NodeId, has_database: bool) -> bool {
        let Some(entry) = &self.registered.in_sync else { return has_database };
        let mut others = entry.members.iter().filter(|member| **member != me).peekable();
        bug!(restored_replica_never_leads => if self.lost && others.peek().is_none() { return false });
        let has = match self.lost && others.peek().is_some() {
            true => others.any(|member| self.peers.contains_key(member)),
            false => has_database,
        };
        has && entry.members.contains(&me)
    }

    pub(crate) fn persist_record(&mut self, step: &mut StepContext<'_>, record: Record) {
        bug!(every_thousandth_change_is_left_out => if self.records + 1 >= SNAPSHOT_EVERY::get() {
            self.records += 1;
            return self.persist_snapshot(step);
        });
        step.fx.persist(record);
        self.records += 1;

        // A power failure may cut a snapshot off from its `Lost` record. It would then pass for that
        // of an intact replica, unless its history is empty.
        let is_ambiguous = self.lost && self.state.history != History::default();
        if self.records >= SNAPSHOT_EVERY::get() && !is_ambiguous {
            self.persist_snapshot(step);
        }
    }

    /// Persists a snapshot of the entire persistent state.
    pub(crate) fn persist_snapshot(&mut self, step: &mut StepContext<'_>) {
        self.records = 0;
        step.fx.persist(Record::Kept(Box::new(self.state.clone())));
        if self.lost {
            step.fx.persist(Record::Lost);
        }
    }

    /// Discards the replica's history and marks it as lost. It continues to reject old tokens.
    fn on_lost(&mut self, step: &mut StepContext<'_>) {
        self.state.history = History::default();
        self.window.begin(ChangeId::default());
        self.fetching = None;
        self.lost = true;
        self.persist_snapshot(step);
        bug!(damaged_copies_count => self.lost = false);

        match core::mem::replace(&mut self.role, Role::Copy) {
            Role::Copy => {}
            Role::Leading(Takeover { token, .. }) => {
                step.fx.emit(Event::CannotLead { token, why: Why::NotInSync });
            }
            Role::Primary(Primary { token, .. }) => step.fx.emit_now(Event::Deposed(token)),
        }
    }

    /// Rejects tokens below `token` from now on, and steps down if this node leads under one.
    pub(crate) fn promise(&mut self, step: &mut StepContext<'_>, token: u64) {
        if token <= self.state.promised {
            return;
        }

        self.state.promised = token;
        self.fetching = None;
        self.persist_record(step, Record::Promised(token));

        match core::mem::replace(&mut self.role, Role::Copy) {
            Role::Copy => {}
            Role::Leading(Takeover { token, .. }) => {
                step.fx.emit(Event::CannotLead { token, why: Why::Overtaken });
            }
            Role::Primary(Primary { token, .. }) => step.fx.emit_now(Event::Deposed(token)),
        }
    }

    /// Applies a change that was made locally or received from the primary.
    pub(crate) fn apply(&mut self, step: &mut StepContext<'_>, change: Change) {
        self.state.history.push(change.stand);
        self.window.push(&change);
        self.persist_record(step, Record::Change(change));
    }

    /// Sends this replica's position to a peer, once it is durable.
    fn send_position(&self, step: &mut StepContext<'_>, to: NodeId) {
        let change_id = if self.lost { ChangeId::default() } else { self.stand() };
        let message = Message::Stands { token: self.state.promised, stand: change_id };
        bug!(acknowledged_before_it_is_durable => return step.fx.send_now(to, message));
        step.fx.send(to, message);
    }

    pub(crate) fn fetch(&mut self, step: &mut StepContext<'_>, from: NodeId) {
        self.last_fetch_id += 1;
        self.fetching = Some((self.last_fetch_id, from));
        step.fx.emit(Event::Fetch { ticket: self.last_fetch_id, from });
    }

    fn message(&mut self, step: &mut StepContext<'_>, from: NodeId, message: Message) {
        let token = match &message {
            Message::Stands { token, stand } => return self.on_stands(step, from, *token, *stand),
            Message::Seal { token } | Message::Append { token, .. } | Message::Fetch { token } => {
                *token
            }
        };

        if token < self.state.promised {
            return self.send_position(step, from);
        }

        // The token is promised even if the rest of the message is ignored.
        self.promise(step, token);
        self.last_primary_contact = Some(step.cx.now);

        // No other node can have this node's own token, so a leader ignores the message.
        if self.role != Role::Copy || self.fetching.is_some() {
            return;
        }

        match message {
            // A lost replica cannot know whether these changes are all that it is missing.
            Message::Append { .. } if self.lost => self.fetch(step, from),
            Message::Append { after, changes, .. } => {
                // Apply only what continues this replica's history. The reply tells the primary
                // where that ends.
                let mut before = after;
                for change in changes {
                    let next = change.stand;
                    bug!(changes_are_taken_across_a_gap => before = self.stand());
                    if before == self.stand() && next.position.txid > before.position.txid {
                        self.apply(step, change);
                    }
                    before = next;
                }
                self.send_position(step, from);
            }
            Message::Fetch { .. } => self.fetch(step, from),
            Message::Seal { .. } | Message::Stands { .. } => self.send_position(step, from),
        }
    }

    /// Handles a peer's report of its position.
    fn on_stands(
        &mut self,
        step: &mut StepContext<'_>,
        from: NodeId,
        token: u64,
        change_id: ChangeId,
    ) {
        self.promise(step, token);
        match &self.role {
            Role::Leading(leading) if leading.token == token => {
                self.on_member_position(step, from, change_id);
            }
            Role::Primary(primary) if primary.token == token => {
                self.on_replica_position(step, from, change_id);
            }
            _ => {}
        }
    }

    /// Handles a write by the local program.
    fn on_changed(&mut self, step: &mut StepContext<'_>, position: Position, body: Bytes) {
        bug!(initial_state_has_no_token => if position.checksum == self.stand().position.checksum {
            return;
        });
        let token = match &self.role {
            Role::Primary(primary) => primary.token,
            // A write left over from a program, or made without the lock. Other replicas may have
            // parts of it under other numbers.
            Role::Copy | Role::Leading(_) => 0,
        };

        self.apply(step, Change { stand: ChangeId { token, position }, body });
        if matches!(self.role, Role::Primary(_)) {
            self.replicate_change(step);
        }
    }

    /// Handles the result of comparing pages with a peer.
    fn on_fetched(
        &mut self,
        step: &mut StepContext<'_>,
        ticket: u64,
        found: Option<(Change, History)>,
    ) {
        let Some((_, from)) = self.fetching.take_if(|(awaited, _)| *awaited == ticket) else {
            return;
        };

        let found = found.filter(|(change, history)| history.stand() == change.stand);
        if let Role::Leading(_) = &self.role {
            return self.on_member_fetched(step, from, found);
        }

        // The primary may have lost its data since the request, leaving some commits only here. If
        // it has not, it repeats the request.
        if let Some((change, history)) = found.filter(|(_, history)| history != History::LOST) {
            self.replace(step, change, history);
            self.send_position(step, from);
        }
    }

    pub(crate) fn replace(&mut self, step: &mut StepContext<'_>, change: Change, history: History) {
        let (from, to) = (self.stand(), change.stand);
        // The file is quarantined if it has changes that the new history lacks.
        let quarantine = !history.has(from);
        bug!(nothing_is_set_aside => let quarantine = false);

        self.state.history = history.clone();
        self.lost = false;
        self.window.begin(to);
        self.persist_record(step, Record::Replaced { change, history, aside: quarantine });
        step.fx.emit(Event::Replaced { from, to, aside: quarantine });
    }

    fn command(&mut self, step: &mut StepContext<'_>, command: Command) {
        match command {
            Command::Lead(token) => self.lead(step, token),
            Command::Resign => {
                self.role = Role::Copy;
                self.fetching = None;
            }
            Command::Changed { position, body } => self.on_changed(step, position, body),
            Command::Lost => self.on_lost(step),
            Command::Fetched { ticket, found } => self.on_fetched(step, ticket, found),
            Command::Registered(registered) => {
                // Registry updates can arrive out of order.
                if registered.revision < self.registered.revision {
                    return;
                }

                self.registered = registered;
                match &self.role {
                    Role::Copy => {}
                    Role::Leading(_) => self.claim(step),
                    Role::Primary(_) => self.on_registered(step),
                }
            }
        }
    }

    fn link(&mut self, step: &mut StepContext<'_>, peer: NodeId, up: bool) {
        self.peers.remove(&peer);
        if up && self.peers.len() < MAX_PEERS {
            self.peers.insert(peer, Peer::default());
            self.fence_peer(step, peer);
        }
    }
}

impl Machine for Replication {
    type Message = Message;
    type Record = Record;
    type Command = Command;
    type Event = Event;

    fn restore(&mut self, record: Record) {
        let state = &mut self.state;
        self.records = SNAPSHOT_EVERY::get().min(self.records + 1);
        match record {
            Record::Promised(token) => state.promised = token,
            Record::Change(change) => {
                state.history.push(change.stand);
                // Earlier versions applied individual changes to a lost replica.
                self.lost &= change.stand.token == 0;
            }
            Record::Replaced { history, .. } => {
                state.history = history;
                self.lost = false;
            }
            Record::Kept(all) => {
                // An empty history implies that the replica is lost. The `Lost` record that should
                // follow may be missing after a power failure.
                self.lost = all.history == History::default();
                *state = *all;
                self.records = 0;
            }
            Record::Lost => self.lost = true,
        }

        // The window is not rebuilt, so a replica that is behind the restored state compares pages.
        self.window.begin(self.state.history.stand());
    }

    fn handle(&mut self, cx: Cx, input: Input<Self>, fx: &mut dyn Effects<Self>) {
        let step = &mut StepContext { cx, fx };
        match input {
            Input::Start => {}
            Input::Message { from, message } => self.message(step, from, message),
            Input::Command(command) => self.command(step, command),
            Input::Link { peer, up } => self.link(step, peer, up),
            Input::Tick => match &self.role {
                Role::Copy => {}
                Role::Leading(_) => self.takeover_tick(step),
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
        assert!(self.peers.len() <= MAX_PEERS, "the number of peers exceeds the limit");
        if let Role::Leading(Takeover { token, .. }) | Role::Primary(Primary { token, .. }) =
            &self.role
        {
            assert_eq!(*token, self.state.promised, "the node leads under a token that it rejects");
        }
        self.check_takeover();

        quorate_machine::invariant!(
            self.window.last() == self.stand(),
            "the window and the history end differently"
        );
        quorate_machine::invariant!(
            self.awaited_fetch().is_none_or(|ticket| ticket == self.last_fetch_id),
            "an earlier fetch is still awaited"
        );

        for peer in self.peers.values() {
            quorate_machine::invariant!(
                peer.acked <= Some(peer.sent),
                "an acknowledged change counts as unsent"
            );
            quorate_machine::invariant!(
                !peer.is_awaited || peer.trails_since.is_some(),
                "commits wait for a replica that does not keep up"
            );
        }

        match &self.role {
            Role::Copy => {}
            Role::Leading(takeover) => {
                quorate_machine::invariant!(
                    takeover.fetch_target.is_some() == self.fetching.is_some(),
                    "a takeover's fetch and its target disagree"
                );
                quorate_machine::invariant!(
                    takeover.fetch_target.is_none() || takeover.member_positions.is_some(),
                    "a takeover fetches before its token is in the registry"
                );
            }
            Role::Primary(primary) => {
                quorate_machine::invariant!(!self.lost, "a lost replica is the primary");
                quorate_machine::invariant!(
                    self.fetching.is_none(),
                    "the primary fetches another replica's state"
                );

                let is_waiting = primary.durable < self.stand().position.txid;
                quorate_machine::invariant!(
                    is_waiting || primary.commit_deadline.is_none() && !primary.short,
                    "commits count as blocked although none is waiting"
                );
            }
        }
    }
}

/// Accessors for the known peers, for tests and diagrams.
impl Replication {
    /// Returns the peers for which this replica has state.
    pub fn peers(&self) -> impl Iterator<Item = &NodeId> {
        self.peers.keys()
    }

    /// Returns each peer that has reported to this primary, with its last acknowledged change.
    #[must_use]
    pub fn copies(&self) -> Vec<(NodeId, u64)> {
        self.peers.iter().filter_map(|(id, peer)| Some((*id, peer.acked?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use quorate_machine::{Recorded, WallTime};

    use super::*;

    const CX: Cx = Cx { me: NodeId([1; 32]), now: Time::ZERO, wall: WallTime::ZERO, entropy: 0 };

    fn restored(records: &[Record]) -> Replication {
        let mut copy = Replication::new(Config::default());
        records.iter().for_each(|record| copy.restore(record.clone()));
        copy
    }

    fn write_without_token(copy: &mut Replication, records: &mut Recorded<Replication>) {
        let txid = copy.stand().position.txid + 1;
        let (position, body) = (Position { txid, checksum: 100 + txid }, Bytes::new());
        copy.handle(CX, Input::Command(Command::Changed { position, body }), records);
    }

    #[test]
    fn a_replica_retains_its_data_if_the_primary_is_lost_before_pages_are_compared() {
        let change_id = ChangeId { token: 1, position: Position { txid: 1, checksum: 7 } };
        let both =
            [Record::Promised(1), Record::Change(Change { stand: change_id, body: Bytes::new() })];
        // The primary's file is either deleted or replaced by another.
        for has_another in [false, true] {
            let (mut primary, mut copy) = (restored(&both), restored(&both));
            let records = &mut Recorded::<Replication>::default();
            write_without_token(&mut copy, records);
            let (from, message) = (NodeId([2; 32]), Message::Fetch { token: 1 });
            copy.handle(CX, Input::Message { from, message }, records);
            primary.handle(CX, Input::Command(Command::Lost), records);
            if has_another {
                write_without_token(&mut primary, records);
            }
            let history = primary.history().clone();
            let found = Some((Change { stand: history.stand(), body: Bytes::new() }, history));
            copy.handle(CX, Input::Command(Command::Fetched { ticket: 1, found }), records);
            assert!(copy.history().has(change_id), "{:?}", copy.history());
            assert_eq!(copy.waits_for(), None);
        }
    }

    #[test]
    fn the_snapshot_interval_is_counted_across_restarts() {
        let mut log = Recorded::<Replication>::default();
        for _ in 0..5 {
            let mut copy = restored(&log.records);
            (0..SNAPSHOT_EVERY / 2).for_each(|_| write_without_token(&mut copy, &mut log));
        }
        assert_eq!(
            log.records.iter().filter(|record| matches!(record, Record::Kept(_))).count(),
            2
        );
    }

    #[test]
    fn a_lost_replica_that_adopts_a_file_stays_lost_after_any_partial_write() {
        let mut copy = restored(&[Record::Lost]);
        let mut written = Recorded::<Replication>::default();
        (0..SNAPSHOT_EVERY).for_each(|_| write_without_token(&mut copy, &mut written));
        let mut again = restored(&[Record::Lost]);
        for record in written.records {
            again.restore(record);
            assert!(again.is_lost());
        }
    }

    #[test]
    fn a_lost_replica_stays_lost_after_any_partial_write() {
        let position = Position { txid: 1, checksum: 7 };
        let had = Change { stand: ChangeId { token: 1, position }, body: Bytes::new() };
        let before = vec![Record::Promised(1), Record::Change(had)];
        let (mut copy, mut written) = (restored(&before), Recorded::<Replication>::default());
        copy.handle(CX, Input::Command(Command::Lost), &mut written);
        for some in 1..=written.records.len() {
            let copy = restored(&[&before[..], &written.records[..some]].concat());
            assert!(copy.is_lost(), "{:?}", &written.records[..some]);
        }
    }
}
