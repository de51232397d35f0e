//! Executes a state machine's effects: the host's implementation of [`Effects`], the queues of
//! effects that wait for durability, and the table of links.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_machine::sorted::SortedMap;
use quorate_machine::{Effects, Input, Machine, NodeId};
use quorate_mesh::dial::{Dials, Target};
use quorate_mesh::queues::Outgoing;
use tracing::{debug, info, warn};

use crate::clock::Clock;
use crate::host::delegate::{Action, Actions, Delegate};
use crate::host::handle::DeferredReply;
use crate::host::log::Log;
use crate::host::random::random_u64;
use crate::net::class::Class;
use crate::net::closing::{CloseCounters, CloseReason};
use crate::net::frame::{Codec, Lane, LanePositions, seal};
use crate::net::link::{Connected, FULL_LINKS, Link, LinkTask, accepted_wins, peer_to_evict};
use crate::net::metrics::{ConnectionMetrics, LinkMetrics, MAX_PAST_PEERS, Metrics, Traffic};
use crate::net::shared_listener::greeting;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio_util::sync::CancellationToken;

/// Number of effects waiting for the disk at which the host stops taking input.
const MAX_PENDING_EFFECTS: usize = 65_536;

/// Number of queued internal inputs (from the machine, its delegate or its links) at which the host
/// stops taking external input.
const MAX_LOCAL: usize = 65_536;

/// An effect that is released once all earlier records are durable.
enum PendingEffect<M: Machine> {
    Send(NodeId, M::Message),
    Emit(M::Event),
    Answer(DeferredReply),
}

/// All of a host's state except its state machine.
pub(crate) struct Outbox<E: Delegate, C> {
    pub(crate) me: NodeId,
    pub(crate) delegate: E,
    pub(crate) codec: C,
    pub(crate) log: Log<E::Machine>,
    pub(crate) clock: Clock,
    pub(crate) dials: Dials,
    pub(crate) closings: Arc<CloseCounters>,
    /// Internal inputs, which are processed before any external ones.
    pub(crate) local: VecDeque<Input<E::Machine>>,
    /// The delegate's background jobs, oldest first. Each returns a command. The queue is unbounded,
    /// but state machines request only one job at a time.
    pub(crate) jobs: VecDeque<JoinHandle<<E::Machine as Machine>::Command>>,
    pub(crate) link_queue_bytes: usize,
    pub(crate) max_connections: usize,
    /// Effects that wait for both lanes. `held_by_journal` has those that wait only for the
    /// journal. See [`crate::host::log`].
    held: VecDeque<(LanePositions, PendingEffect<E::Machine>)>,
    held_by_journal: VecDeque<(LanePositions, PendingEffect<E::Machine>)>,
    /// The immediate messages that the observer holds back until the end of the current step.
    deferred: Vec<(NodeId, <E::Machine as Machine>::Message)>,
    actions: Vec<Action<E::Machine>>,
    pub(crate) links: SortedMap<NodeId, Link>,
    next_link: u64,
    past: BTreeMap<NodeId, Traffic>,
    other_peers: Traffic,
    opened: u64,
    unroutable: u64,
    oversized: u64,
}

/// The components needed to create an outbox.
pub(crate) struct OutboxParts<E: Delegate, C> {
    pub(crate) me: NodeId,
    pub(crate) delegate: E,
    pub(crate) codec: C,
    pub(crate) log: Log<E::Machine>,
    pub(crate) link_queue_bytes: usize,
    pub(crate) max_connections: usize,
}

impl<E, C> Outbox<E, C>
where
    E: Delegate<Machine: Machine<Command: Send> + 'static>,
    C: Codec<E::Machine>,
{
    pub(crate) fn new(parts: OutboxParts<E, C>) -> Self {
        let OutboxParts { me, delegate, codec, log, link_queue_bytes, max_connections } = parts;
        Self {
            me,
            delegate,
            codec,
            log,
            clock: Clock::start(),
            dials: Dials::default(),
            closings: Arc::new(CloseCounters::new()),
            local: VecDeque::new(),
            jobs: VecDeque::new(),
            link_queue_bytes,
            max_connections,
            held: VecDeque::new(),
            held_by_journal: VecDeque::new(),
            deferred: Vec::new(),
            actions: Vec::new(),
            links: SortedMap::new(),
            next_link: 0,
            past: BTreeMap::new(),
            other_peers: Traffic::default(),
            opened: 0,
            unroutable: 0,
            oversized: 0,
        }
    }

    /// Returns whether the queues are so full that the host must stop taking input.
    pub(crate) fn is_full(&self) -> bool {
        self.log.is_full() || self.held() >= MAX_PENDING_EFFECTS || self.local.len() >= MAX_LOCAL
    }

    fn held(&self) -> usize {
        self.held.len() + self.held_by_journal.len()
    }

    /// Shows the observer the state after a step, and sends the messages that it has deferred.
    pub(crate) fn after_step(&mut self, machine: &E::Machine) {
        let Some(observer) = self.delegate.observer() else { return };
        observer.after_step(machine);
        for (to, message) in std::mem::take(&mut self.deferred) {
            self.transmit(to, message);
        }
    }

    /// Executes, in order, the pending effects whose records are now durable.
    pub(crate) fn release(&mut self) {
        while let Some((logged, effect)) = self.released() {
            match effect {
                PendingEffect::Send(to, message) => self.transmit(to, message),
                PendingEffect::Emit(event) => {
                    self.call_delegate(logged, |delegate, actions| delegate.event(event, actions));
                }
                PendingEffect::Answer(answer) => answer(),
            }
        }
    }

    /// Takes the next effect whose records are durable.
    fn released(&mut self) -> Option<(LanePositions, PendingEffect<E::Machine>)> {
        let durable = self.log.durable();
        let leaves =
            |lane| move |(stamp, _): &mut (LanePositions, _)| durable.releases(*stamp, lane);
        let swift = self.held_by_journal.pop_front_if(leaves(Lane::Journal));
        if swift.is_some() || self.log.is_replacing() {
            return swift;
        }
        self.held.pop_front_if(leaves(Lane::Store))
    }

    /// Defers a reply until everything persisted so far is durable.
    pub(crate) fn hold(&mut self, answer: DeferredReply) {
        self.hold_in(Lane::Store, PendingEffect::Answer(answer));
    }

    fn hold_in(&mut self, lane: Lane, effect: PendingEffect<E::Machine>) {
        let queue = match lane {
            Lane::Store => &mut self.held,
            Lane::Journal => &mut self.held_by_journal,
        };
        queue.push_back((self.log.next(), effect));
    }

    /// Calls `act` on the delegate, then executes the actions that it requested.
    pub(crate) fn call_delegate(
        &mut self,
        logged: LanePositions,
        act: impl FnOnce(&mut E, &mut Actions<'_, E::Machine>),
    ) {
        act(&mut self.delegate, &mut Actions { queue: &mut self.actions, logged });
        for action in std::mem::take(&mut self.actions) {
            match action {
                Action::Command(command) => self.local.push_back(Input::Command(command)),
                Action::Read { positions, then } => self.log.read(positions, then),
                Action::Work(work) => self.jobs.push_back(spawn_blocking(work)),
                // A founder that rejoins with its saved key finds its own address in the ticket.
                Action::Dial(target) | Action::Hear { target, .. }
                    if target.expected == Some(self.me) => {}
                Action::Dial(target) => {
                    if let Err(error) = self.dials.add(target.clone(), self.clock.now()) {
                        warn!(addr = target.addr, ?error, "address not dialled");
                    }
                }
                Action::Hear { target, told_by } => {
                    let result =
                        self.dials.add_unverified(target.clone(), told_by, self.clock.now());
                    if let Err(error) = result {
                        let told_by = told_by.short();
                        debug!(addr = target.addr, %told_by, ?error, "address learned from a peer not dialled");
                    }
                }
                Action::Undial(peer) => self.dials.remove(peer),
                Action::Redial(peer) => self.dials.reset_backoff(peer, self.clock.now()),
                Action::Release(peer) => {
                    debug!(peer = %peer.short(), "neither end needs the link");
                    self.unlink(peer, CloseReason::Disconnected);
                    self.dials.release(peer, self.clock.now());
                }
                Action::Disconnect { peer, reason } => {
                    info!(peer = %peer.short(), reason, "disconnecting");
                    self.unlink(peer, CloseReason::Disconnected);
                    for addr in self.dials.record_link_error(peer, &reason) {
                        warn!(addr, peer = %peer.short(), reason, "cannot connect to a configured address");
                    }
                }
                Action::Forget { position } => self.log.forget(position),
                Action::Replace { position, record } => {
                    let mut bytes = Vec::new();
                    self.codec.encode_record(&record, &mut bytes);
                    self.log.replace(position, bytes);
                }
                Action::Trim { before } => self.log.trim(before),
            }
        }
    }

    fn transmit(&mut self, to: NodeId, message: <E::Machine as Machine>::Message) {
        if to == self.me {
            self.local.push_back(Input::Message { from: to, message });
            return;
        }
        let Some(link) = self.links.get(&to) else {
            self.unroutable += 1;
            return;
        };
        let sealed = seal(|out| {
            self.codec.encode_message(&message, out);
            if let Some(observer) = self.delegate.observer() {
                observer.annotate(to, &message, out);
            }
        });
        match sealed {
            Ok(frame) => {
                let class = self.codec.message_class(&message);
                let is_urgent = self.codec.is_urgent(&message);
                let sent = link.send(Outgoing { class, is_urgent, frame }, self.link_queue_bytes);
                // The total can exceed its limit only if some link exceeds its equal share, so
                // check only then.
                let whole = self.link_queue_bytes.saturating_mul(FULL_LINKS);
                let much = link.queued_bytes() > whole / self.max_connections.max(1);
                if sent.is_err() {
                    self.unlink(to, CloseReason::SlowReceiver);
                } else if much && let Some(slowest) = peer_to_evict(&self.links, whole) {
                    warn!(peer = %slowest.short(), "the send queues of all peers together are full: disconnecting the slowest peer");
                    self.unlink(slowest, CloseReason::SlowReceiver);
                }
            }
            Err(error) => {
                self.oversized += 1;
                tracing::error!(peer = %to.short(), %error, "message not sent");
            }
        }
    }

    /// Turns an authenticated connection into a link, or rejects it.
    pub(crate) fn connected<S>(
        &mut self,
        connected: Connected<S>,
        stop: CancellationToken,
    ) -> Option<LinkTask<S>> {
        let Connected { peer, ref dialled, .. } = connected;
        let unnamed =
            dialled.as_ref().is_some_and(|target| self.dials.is_configured_for_any_node(target));
        let near = connected.at.clone();
        let greeting = dialled.as_ref().map(|target| greeting(&target.addr));
        let dialled = dialled.is_some();
        if let Err(reason) = self.admit(&connected) {
            debug!(peer = %peer.short(), addr = connected.addr, %reason, "connection not admitted");
            self.closings.unlinked(&connected.addr, reason);
            return None;
        }
        if self.links.contains_key(&peer) {
            self.unlink(peer, CloseReason::Replaced);
        }
        let dialler = if dialled { self.me } else { peer };
        self.next_link += 1;
        let id = self.next_link;
        info!(peer = %peer.short(), addr = connected.addr, dialled, link = id, "link up");
        let now = self.clock.now();
        let (link, task) = Link::new(id, (dialler, now), connected, stop);
        if let Some(greeting) = greeting {
            // The greeting confirms the connection to the accepting end and names the endpoint.
            let sent = link.send(Outgoing::new(Class::InOrder, greeting), usize::MAX);
            quorate_machine::invariant!(sent.is_ok(), "a send without a limit cannot overflow");
        }
        self.opened += 1;
        self.links.insert(peer, link);
        let answered = unnamed.then(|| self.delegate.answered(peer)).flatten();
        self.local.extend(answered.map(Input::Command));
        self.local.extend(self.delegate.linked(peer, &near).map(Input::Command));
        self.local.push_back(Input::Link { peer, up: true });
        Some(task)
    }

    fn admit<S>(&mut self, connected: &Connected<S>) -> Result<(), CloseReason> {
        let Connected { peer, ref dialled, .. } = *connected;
        let full = self.links.len() >= self.max_connections;
        let refused = if peer == self.me {
            Some(CloseReason::SelfConnection)
        } else {
            (!self.delegate.admits(peer)).then_some(CloseReason::NotAdmitted)
        };
        if let Some(reason) = refused {
            // Keep retrying, since a different node may answer at this address later.
            if let Some(target) = dialled {
                self.on_dial_failed(target, "the node at this address is not admitted");
            }
            return Err(reason);
        }
        if let Some(target) = dialled {
            let linked = self.links.contains_key(&peer);
            if full && !linked {
                self.on_dial_failed(target, "this node has reached its limit on links");
                return Err(CloseReason::TooManyConnections);
            }
            if !self.dials.reached(target, peer) {
                return Err(CloseReason::Undialled);
            }
            return if linked { Err(CloseReason::Duplicate) } else { Ok(()) };
        }
        match self.links.get(&peer) {
            Some(old) if !accepted_wins(old.dialler, self.me, peer) => Err(CloseReason::Duplicate),
            None if full => Err(CloseReason::TooManyConnections),
            _ => Ok(()),
        }
    }

    /// Records a failed dial and schedules a retry. For a configured address, warns only once until
    /// a link to it has been stable.
    pub(crate) fn on_dial_failed(&mut self, target: &Target, error: &str) {
        if self.dials.failed(target, error, self.clock.now(), random_u64()) {
            warn!(
                addr = target.addr,
                error, "cannot reach a configured address; will keep retrying"
            );
        }
    }

    /// Returns whether `link` is the current link to `peer`.
    pub(crate) fn is_current(&self, peer: NodeId, link: u64) -> bool {
        self.links.get(&peer).is_some_and(|current| current.id == link)
    }

    /// Removes a link from the table, and closes it if it is still open.
    pub(crate) fn unlink(&mut self, peer: NodeId, reason: CloseReason) {
        let Some(link) = self.links.remove(&peer) else { return };
        link.close(reason);
        self.past.entry(peer).or_default().add(link.traffic());
        if self.past.len() > MAX_PAST_PEERS {
            let departed = self.past.keys().find(|peer| !self.links.contains_key(peer)).copied();
            if let Some(traffic) = departed.and_then(|departed| self.past.remove(&departed)) {
                self.other_peers.add((traffic.bytes_in, traffic.bytes_out));
            }
        }
        self.dials.lost(peer, link.since, self.clock.now(), random_u64());
        self.local.push_back(Input::Link { peer, up: false });
    }

    pub(crate) fn metrics(&self, steps: u64) -> Metrics {
        let mut peers = self.past.clone();
        let mut links = BTreeMap::new();
        for (&peer, link) in &self.links {
            peers.entry(peer).or_default().add(link.traffic());
            let (addr, relay, queued_bytes) = (link.addr.clone(), link.relay, link.queued_bytes());
            let dialled = link.dialler == self.me;
            links.insert(peer, LinkMetrics { addr, relay, dialled, queued_bytes });
        }
        Metrics {
            links,
            peers,
            other_peers: self.other_peers,
            connections: BTreeMap::new(),
            other_connections: ConnectionMetrics::default(),
            unreached: self.dials.unreached(),
            opened: self.opened,
            closed: self.closings.read(),
            steps,
            commits: self.log.commits,
            records: self.log.records,
            groups: self.log.groups,
            journaled: self.log.journaled,
            commit_durations: self.log.commit_durations,
            sync_durations: self.log.sync_durations,
            held: self.held(),
            unroutable: self.unroutable,
            oversized: self.oversized,
        }
    }
}

impl<E, C> Effects<E::Machine> for Outbox<E, C>
where
    E: Delegate<Machine: Machine<Command: Send> + 'static>,
    C: Codec<E::Machine>,
{
    fn persist(&mut self, record: <E::Machine as Machine>::Record) {
        let lane = self.codec.record_lane(&record);
        let position = self.log.next().of(lane);
        self.delegate.record(lane, position, &record);
        if let Some(observer) = self.delegate.observer() {
            observer.persisted(lane, position, &record);
        }
        let mut bytes = Vec::new();
        self.codec.encode_record(&record, &mut bytes);
        self.log.push(lane, bytes);
    }

    fn send(&mut self, to: NodeId, message: <E::Machine as Machine>::Message) {
        self.hold_in(self.codec.message_lane(&message), PendingEffect::Send(to, message));
    }

    fn send_now(&mut self, to: NodeId, message: <E::Machine as Machine>::Message) {
        if self.delegate.observer().is_some_and(|observer| observer.defers(&message)) {
            self.deferred.push((to, message));
        } else {
            self.transmit(to, message);
        }
    }

    fn emit(&mut self, event: <E::Machine as Machine>::Event) {
        self.hold_in(self.codec.event_lane(&event), PendingEffect::Emit(event));
    }

    fn emit_now(&mut self, event: <E::Machine as Machine>::Event) {
        // Such an event may refer only to log positions that are already durable.
        let logged = self.log.durable();
        self.call_delegate(logged, |delegate, actions| delegate.event(event, actions));
    }
}
