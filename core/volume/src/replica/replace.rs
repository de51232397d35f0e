//! Decides when the image is replaced, when the result counts, and when it is rolled back.

use bytes::Bytes;
use quorate_machine::{Input, Machine, NodeId, Time};
use quorate_replication::local::ReplicaCommand;
use quorate_replication::{Change, ChangeId, Command, History, Message, Position, Record};

use super::{Held, Io, Output, Replica};
use crate::disk::Error;
use crate::job::{Origin, Source, Work};
use crate::message::Response;
use crate::tree::Totals;

/// Time without a response after which a transfer is first started again, in milliseconds. It doubles
/// each time, because the link or the source's disk may be slow.
const PATIENCE_MS: u64 = 4_000;
const MAX_DOUBLINGS: u32 = 7;

/// How contents from this node become the volume's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Install {
    /// As the next change of the primary with this fencing token.
    AsPrimary(u64),
    /// As a new history, while the program runs nowhere. The token is that of the application's lock,
    /// or zero for a volume that has never had a primary.
    AsOnlyCopy(u64),
}

#[derive(Clone, Copy, Debug)]
enum Goal {
    /// The state machine's request with this ticket.
    Fetch(u64, NodeId),
    Load(Source, Install),
    /// The contents of a replica in another zone.
    Copy(NodeId),
}

impl Goal {
    /// Returns the source of a transfer.
    fn peer(self) -> Option<NodeId> {
        match self {
            Goal::Fetch(_, peer) | Goal::Copy(peer) => Some(peer),
            Goal::Load(..) => None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Replacement {
    goal: Goal,
    /// Its ID, once the store has been given it. Invariant: the image is then partial, and is not being
    /// rolled back.
    id: Option<u64>,
    /// Invariant: it is set exactly while the store runs a transfer.
    deadline: Option<Time>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Replacing {
    current: Option<Replacement>,
    /// Whether the image may differ from the replica's state. It stays so after a failed transfer, for
    /// the next to continue, until something needs that state.
    pub(super) is_partial: bool,
    /// Invariant: it implies `is_partial`.
    is_rolling_back: bool,
    /// Whether a change was refused because the image is partial. Invariant: it implies `is_partial`.
    has_refused: bool,
    /// The index of a finished replacement, while the state machine decides about it.
    /// Invariant: it is `None` between calls.
    offered: Option<Totals>,
    /// The index and the source's position of a finished copy from another zone, until it is adopted.
    /// Invariant: the image is then partial, and neither a replacement nor a rollback changes it.
    copied: Option<(Totals, Position)>,
    timeouts: u32,
    /// The size of the blocks that transfers have received, in bytes.
    received_bytes: u64,
}

impl Replacing {
    pub(super) fn is_queued(&self) -> bool {
        self.current.is_some_and(|current| current.id.is_none())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.current.is_none() && !self.is_partial
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.current?.deadline
    }

    pub(super) fn check_invariants(&self) {
        invariant!(self.offered.is_none(), "an offer is decided within its call");
        invariant!(self.is_partial || !self.is_rolling_back, "only a partial image is rolled back");
        invariant!(self.is_partial || !self.has_refused, "only a partial image refuses a change");

        let may_be_adopted = self.is_partial && !self.is_rolling_back;
        if let Some(Replacement { goal, id, deadline }) = self.current {
            invariant!(id.is_none() || may_be_adopted, "an image that is replaced is partial");
            let is_transferring = id.is_some() && goal.peer().is_some();
            invariant!(
                deadline.is_some() == is_transferring,
                "only transfers time out, and all do"
            );
        }
        invariant!(
            self.copied.is_none() || may_be_adopted && self.current.is_none(),
            "the image still has the copy that waits to be adopted"
        );
    }

    fn patience_ms(&self) -> u64 {
        PATIENCE_MS << self.timeouts.min(MAX_DOUBLINGS)
    }
}

impl Replica {
    /// Replaces the contents from this node, and ends the device's session. An [`Output::Loaded`] follows.
    pub fn load(&mut self, io: &mut Io<'_>, source: Source, install: Install) -> Result<(), Error> {
        self.detach();
        if let Install::AsOnlyCopy(_) = install {
            self.step(io, Input::Command(ReplicaCommand::Copy(Command::Resign)))?;
        }
        self.begin(io, Goal::Load(source, install));
        self.settle(io)
    }

    /// Receives the contents of `source`, a replica in another zone. An [`Output::Loaded`] follows. They
    /// count only after [`adopt_copy`](Self::adopt_copy): until then, views and a crash leave the earlier ones.
    pub fn copy_from(&mut self, io: &mut Io<'_>, source: NodeId) -> Result<(), Error> {
        self.begin(io, Goal::Copy(source));
        self.settle(io)
    }

    /// Returns the position that the source of a finished copy had.
    #[must_use]
    pub fn copied(&self) -> Option<Position> {
        self.replacing.copied.as_ref().map(|(_, position)| *position)
    }

    /// Makes a finished copy this replica's contents, as a new history. An [`Output::Loaded`] follows.
    pub fn adopt_copy(&mut self, io: &mut Io<'_>) -> Result<(), Error> {
        let install = Install::AsOnlyCopy(self.machine.replication().promised());
        match self.replacing.copied.take() {
            Some((totals, position)) => self.install(io, totals, position.txid, install)?,
            None => io.outputs.push(Output::Loaded(Err(Error::Superseded))),
        }
        self.replacing.offered = None;
        self.settle(io)
    }

    /// Returns whether the replica is catching up with another.
    #[must_use]
    pub fn is_catching_up(&self) -> bool {
        matches!(self.replacing.current, Some(Replacement { goal: Goal::Fetch(..), .. }))
    }

    /// Returns how many bytes the replica has received while catching up, since it was opened.
    #[must_use]
    pub fn received_bytes(&self) -> u64 {
        self.replacing.received_bytes
    }

    pub(super) fn fetch(&mut self, io: &mut Io<'_>, ticket: u64, from: NodeId) {
        self.begin(io, Goal::Fetch(ticket, from));
    }

    fn begin(&mut self, io: &mut Io<'_>, goal: Goal) {
        self.replacing.copied = None;
        match self.replacing.current.replace(Replacement { goal, id: None, deadline: None }) {
            Some(Replacement { goal: Goal::Load(..), .. }) => {
                io.outputs.push(Output::Loaded(Err(Error::Superseded)));
            }
            Some(_) => io.start(Work::Abandon),
            None => {}
        }
    }

    /// Turns a change that cannot be applied now into a message that only fences. The primary sends the
    /// change again.
    pub(super) fn unless_partial(&mut self, now: Time, message: Message) -> Message {
        let is_loading =
            matches!(self.replacing.current, Some(Replacement { goal: Goal::Load(..), .. }));
        let is_paused = self.rooms.paused_source(now).is_some();
        let stand = self.machine.replication().stand();

        match message {
            Message::Append { token, .. } | Message::Fetch { token } if is_loading || is_paused => {
                Message::Seal { token }
            }
            Message::Append { token, after, .. } if self.replacing.is_partial && self.exists() => {
                self.replacing.has_refused |= after.position.txid <= stand.position.txid;
                Message::Seal { token }
            }
            message => message,
        }
    }

    /// Gives the store the next job. The image has every change.
    pub(super) fn start_replacing(&mut self, io: &mut Io<'_>) {
        let copy = self.machine.replication();
        let is_primary = copy.writes_under().is_some();
        let is_outside =
            copy.registered().in_sync.as_ref().is_some_and(|set| !set.members.contains(&io.cx.me));
        let patience_ms = self.replacing.patience_ms();
        let replacing = &mut self.replacing;

        match &mut replacing.current {
            _ if replacing.is_rolling_back => {}
            Some(Replacement { goal, id: id @ None, deadline }) => {
                let origin = match *goal {
                    Goal::Fetch(_, from) | Goal::Copy(from) => {
                        *deadline = Some(io.cx.now.after_ms(patience_ms));
                        Origin::Peer(from, is_outside && matches!(*goal, Goal::Fetch(..)))
                    }
                    Goal::Load(source, Install::AsPrimary(_)) => {
                        Origin::Local(source, self.rooms.needed_spare)
                    }
                    Goal::Load(source, Install::AsOnlyCopy(_)) => Origin::Local(source, None),
                };
                io.start(Work::Replace(*id.insert(io.cx.entropy), origin, io.cx.wall.0));
                replacing.is_partial = true;
                replacing.has_refused = false;
            }
            None if replacing.is_partial && (is_primary || replacing.has_refused) => {
                replacing.is_rolling_back = true;
                replacing.copied = None;
                io.start(Work::RollBack);
            }
            _ => {}
        }
    }

    pub(super) fn cancel_unwanted_transfer(&mut self, io: &mut Io<'_>) {
        let wanted = self.machine.replication().awaited_fetch();
        let is_unwanted = |current: &mut Replacement| matches!(current.goal, Goal::Fetch(ticket, _) if Some(ticket) != wanted);
        if self.replacing.current.take_if(is_unwanted).is_some() {
            io.start(Work::Abandon);
        }
    }

    pub(super) fn on_response(
        &mut self,
        io: &mut Io<'_>,
        from: NodeId,
        id: u64,
        response: Response,
    ) {
        let deadline = io.cx.now.after_ms(self.replacing.patience_ms());
        let is_awaited = |it: &&mut Replacement| it.id == Some(id) && it.goal.peer() == Some(from);
        let Some(current) = self.replacing.current.as_mut().filter(is_awaited) else { return };

        current.deadline = Some(deadline);
        if let Response::Blocks(_, patch) = &response {
            self.replacing.received_bytes += patch.len() as u64;
        }
        io.start(Work::Response(from, id, response));
    }

    pub(super) fn expire_transfer(&mut self, io: &mut Io<'_>) -> Result<(), Error> {
        let is_due = |it: &Replacement| it.deadline.is_some_and(|at| at <= io.cx.now);
        let Some(peer) = self.replacing.current.filter(is_due).and_then(|it| it.goal.peer()) else {
            return Ok(());
        };
        self.replacing.timeouts += 1;
        self.fail_transfer_from(io, peer)
    }

    pub(super) fn fail_transfer_from(
        &mut self,
        io: &mut Io<'_>,
        peer: NodeId,
    ) -> Result<(), Error> {
        let Some(failed) = self.replacing.current.take_if(|it| it.goal.peer() == Some(peer)) else {
            return Ok(());
        };
        io.start(Work::Abandon);

        let Goal::Fetch(ticket, _) = failed.goal else {
            io.outputs.push(Output::Loaded(Err(Error::Interrupted)));
            return Ok(());
        };
        self.submit(io, Command::Fetched { ticket, found: None })
    }

    pub(super) fn submit(&mut self, io: &mut Io<'_>, command: Command) -> Result<(), Error> {
        self.step(io, Input::Command(ReplicaCommand::Copy(command)))
    }

    pub(super) fn on_replaced(
        &mut self,
        io: &mut Io<'_>,
        id: u64,
        result: Result<(Totals, Option<History>), Error>,
    ) -> Result<(), Error> {
        let Some(current) = self.replacing.current.take_if(|current| current.id == Some(id)) else {
            return Ok(());
        };

        match (current.goal, result) {
            (Goal::Fetch(ticket, _), Ok((totals, Some(history)))) => {
                self.replacing.timeouts = 0;
                self.replacing.offered = Some(totals);
                let change = Change { stand: history.stand(), body: Bytes::new() };
                self.submit(io, Command::Fetched { ticket, found: Some((change, history)) })?;
            }
            (Goal::Fetch(ticket, source), result) => {
                if let Err(Error::NoRoom { .. }) = result {
                    self.rooms.on_refused(source, io.cx.now);
                }
                self.submit(io, Command::Fetched { ticket, found: None })?;
            }
            (Goal::Copy(_), Ok((totals, Some(history)))) => {
                self.replacing.timeouts = 0;
                self.replacing.copied = Some((totals, history.stand().position));
                io.outputs.push(Output::Loaded(Ok(())));
            }
            (Goal::Copy(_), Err(error @ Error::NoRoom { .. })) => {
                io.outputs.push(Output::Loaded(Err(error)));
            }
            (Goal::Copy(_), _) => io.outputs.push(Output::Loaded(Err(Error::Interrupted))),
            (Goal::Load(_, install), Ok((totals, _))) => {
                self.install(io, totals, self.position().txid + 1, install)?;
            }
            (Goal::Load(..), Err(error)) => io.outputs.push(Output::Loaded(Err(error))),
        }

        // An image that the state machine has not adopted by now stays partial.
        self.replacing.offered = None;
        Ok(())
    }

    fn install(
        &mut self,
        io: &mut Io<'_>,
        totals: Totals,
        txid: u64,
        install: Install,
    ) -> Result<(), Error> {
        let copy = self.machine.replication();
        let position = Position { txid, checksum: totals.root() };
        self.replacing.offered = Some(totals);

        match install {
            Install::AsPrimary(token) if copy.writes_under() == Some(token) => {
                // The other replicas fetch a change without a body, which they do atomically too.
                self.submit(io, Command::Changed { position, body: Bytes::new() })?;
            }
            Install::AsOnlyCopy(token) if !copy.is_leading() && may_install(token, copy) => {
                let stand = ChangeId { token, position };
                let mut history = History::default();
                history.push(stand);
                let change = Change { stand, body: Bytes::new() };

                let promised = Record::Promised(token.max(copy.promised()));
                for record in [promised, Record::Replaced { change, history, aside: false }] {
                    self.machine.restore(record.clone());
                    self.persist(io, record)?;
                }

                // This makes the state machine report its new status.
                self.submit(io, Command::Resign)?;
            }
            _ => {
                io.outputs.push(Output::Loaded(Err(Error::Superseded)));
                return Ok(());
            }
        }

        self.held.push_back((self.log.appended, Held::Loaded));
        Ok(())
    }

    /// Makes the offered image the replica's own if `record` says so, and returns whether it does.
    pub(super) fn adopt(&mut self, record: &Record) -> bool {
        let (Record::Replaced { change, .. } | Record::Change(change)) = record else {
            return false;
        };

        // A takeover that rejects the image may go on to record a change without a body.
        let is_its_root = |totals: &mut Totals| totals.root() == change.stand.position.checksum;
        let Some(totals) = self.replacing.offered.take_if(is_its_root) else {
            assert!(
                matches!(record, Record::Change(_)),
                "only an offered image can replace a replica"
            );
            return false;
        };

        self.make_whole(totals);
        true
    }

    pub(super) fn on_rolled_back(&mut self, totals: Totals) {
        self.replacing.is_rolling_back = false;
        self.make_whole(totals);
    }

    fn make_whole(&mut self, totals: Totals) {
        assert!(self.overlay.active.leaves.is_empty(), "a partial image has no changes on top");
        self.overlay.totals = totals;
        self.replacing.is_partial = false;
        self.replacing.has_refused = false;
        self.rooms.on_whole();
        self.repairs.doubt_all();
    }
}

/// Returns whether no primary has come between the request for a new history and its installation.
fn may_install(token: u64, copy: &quorate_replication::Replication) -> bool {
    match token {
        0 => copy.registered().in_sync.is_none(),
        _ => token >= copy.promised(),
    }
}
