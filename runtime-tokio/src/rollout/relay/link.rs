//! The task for one Nostr relay. It connects, passes messages between the socket and the
//! [`Conversation`], and reconnects with backoff.
//!
//! While it waits for anything, it keeps handling requests and timers. A publish request therefore
//! always completes within its timeout, even if the relay is slow or unreachable or the state
//! machine is slow.

use std::collections::VecDeque;
use std::future::Future;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_machine::Time;
use quorate_machine::sorted::{SortedMap, SortedSet};
use quorate_mesh::dial::backoff_ms;
use quorate_quorum::nostr::{Event, PublicKey};
use rustls::ClientConfig;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::conversation::{Conversation, Effect, Now, Ticket};
use super::refused::Reason;
use super::socket::{self, Address, Received, Socket, SocketError};
use super::status::Board;
use super::{Disagreement, Incoming, Outcome};
use crate::host::random::random_u64;
use crate::host::wall;

/// Bounds on the reconnect delay, in milliseconds. It doubles after each failed or short-lived
/// connection.
const RECONNECT_BACKOFF_MS: RangeInclusive<u64> = 500..=60_000;

/// An event to publish, and the channel for its result.
pub(super) type Publication = (Event, oneshot::Sender<Outcome>);

/// The subscriptions requested from every relay.
#[derive(Clone, Debug)]
pub(super) struct Subscriptions {
    pub(super) follow: Arc<[PublicKey]>,
    /// Incremented to request all reports again.
    pub(super) readings: u64,
}

/// The task of one relay.
pub(super) struct RelayTask {
    pub(super) address: Address,
    pub(super) tls: Option<Arc<ClientConfig>>,
    pub(super) conversation: Conversation,
    pub(super) events: mpsc::Sender<Incoming>,
    pub(super) publications: mpsc::Receiver<Publication>,
    pub(super) wanted: watch::Receiver<Subscriptions>,
    pub(super) board: Arc<Board>,
    /// The indexes of the relays that may still have a backlog of votes.
    pub(super) pending_backlogs: watch::Sender<SortedSet<usize>>,
    /// This relay's index in the settings and on the status board.
    pub(super) index: usize,
    pub(super) stop: CancellationToken,
    /// The pool's start time, from which the conversation's clock counts.
    pub(super) start: Instant,
    pub(super) work: RelayWork,
}

/// The pending work of a relay's task.
#[derive(Debug, Default)]
pub(super) struct RelayWork {
    effects: VecDeque<Effect>,
    /// The event waiting to be delivered. There is at most one, because the socket is not read
    /// until it has been taken.
    incoming: VecDeque<Incoming>,
    tickets: SortedMap<Ticket, oneshot::Sender<Outcome>>,
    next_ticket: Ticket,
    readings: u64,
    named: Vec<Disagreement>,
}

/// Why a connection ended.
enum End {
    Stopped,
    Lost(SocketError),
}

impl RelayTask {
    pub(super) async fn run(mut self) {
        let mut failures = 0;
        loop {
            let began = Instant::now();
            let connecting = socket::connect(self.address.clone(), self.tls.clone());
            let end = match self.meanwhile(connecting).await {
                None => End::Stopped,
                Some(Ok(socket)) => self.run_connection(socket).await,
                Some(Err(why)) => End::Lost(why),
            };
            self.conversation.closed();
            self.set_caught_up(true);
            let End::Lost(why) = end else { return self.board.disconnected(self.index) };
            let why = why.to_string();
            let long = began.elapsed() > Duration::from_millis(*RECONNECT_BACKOFF_MS.end());
            failures = if long { 0 } else { failures };
            if failures == 0 {
                warn!(relay = %self.address.url, why, "no connection to the relay");
            } else {
                debug!(relay = %self.address.url, why, failures, "no connection to the relay");
            }
            self.conversation.stats.error = Some(why.into());
            self.board.disconnected(self.index);
            self.publish_stats();
            let pause = sleep(Duration::from_millis(backoff_ms(
                RECONNECT_BACKOFF_MS,
                failures,
                random_u64(),
            )));
            failures = failures.saturating_add(1);
            if self.meanwhile(pause).await.is_none() {
                return;
            }
        }
    }

    /// Awaits `doing` while disconnected, and handles requests and timers meanwhile. Returns `None`
    /// on shutdown.
    async fn meanwhile<T>(&mut self, doing: impl Future<Output = T>) -> Option<T> {
        let mut doing = pin!(doing);
        loop {
            self.answer_publications();
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return None,
                done = &mut doing => return Some(done),
                publication = self.publications.recv() => self.publish(publication?),
                changed = self.wanted.changed() => {
                    changed.ok()?;
                    self.on_subscriptions_changed();
                }
                () = until(self.start, self.conversation.deadline()) => self.tick(),
            }
        }
    }

    /// Runs the conversation on a connection until it ends.
    async fn run_connection(&mut self, mut socket: Socket) -> End {
        info!(relay = %self.address.url, "connected to the relay");
        self.board.connected(self.index, wall().0 / 1_000);
        self.step(Conversation::opened);
        let (events, stop) = (self.events.clone(), self.stop.clone());
        loop {
            // A relay that does not read must not block shutdown.
            match stop.run_until_cancelled(self.carry_out(&mut socket)).await {
                Some(Ok(())) => {}
                Some(Err(why)) => return End::Lost(why),
                None => return End::Stopped,
            }
            self.publish_stats();
            let is_idle = self.work.incoming.is_empty();
            tokio::select! {
                biased;
                () = stop.cancelled() => {
                    socket.close().await;
                    return End::Stopped;
                }
                publication = self.publications.recv() => match publication {
                    Some(publication) => self.publish(publication),
                    None => return End::Stopped,
                },
                changed = self.wanted.changed() => match changed {
                    Ok(()) => self.on_subscriptions_changed(),
                    Err(_) => return End::Stopped,
                },
                () = until(self.start, self.conversation.deadline()) => self.tick(),
                place = events.reserve(), if !is_idle => match place {
                    Ok(place) => place.send(self.work.incoming.pop_front().expect("the queue is not empty")),
                    Err(_) => return End::Stopped,
                },
                heard = socket.next(), if is_idle => match heard {
                    Ok(heard) => self.on_message(&heard),
                    Err(why) => return End::Lost(why),
                },
            }
        }
    }

    fn on_message(&mut self, message: &Received) {
        let at = self.at();
        self.conversation.on_activity(at);
        match message {
            Received::Text(text) => self.step(|it, at, fx| it.text(text, at, fx)),
            Received::Binary => self.conversation.stats.refused.count(Reason::NotTheProtocol),
            Received::Alive => {}
        }
    }

    fn publish(&mut self, (event, answer): Publication) {
        let ticket = self.work.next_ticket;
        self.work.next_ticket += 1;
        self.work.tickets.insert(ticket, answer);
        self.step(|it, at, fx| it.publish(ticket, event, at, fx));
    }

    /// Handles a change of the requested subscriptions.
    fn on_subscriptions_changed(&mut self) {
        let Subscriptions { follow, readings } = self.wanted.borrow_and_update().clone();
        let again = std::mem::replace(&mut self.work.readings, readings) != readings;
        self.step(|it, at, fx| {
            if !it.follows(&follow) {
                it.follow(follow, at, fx);
            } else if again {
                it.reports_again(at, fx);
            }
        });
    }

    fn tick(&mut self) {
        self.step(Conversation::tick);
    }

    fn step(&mut self, step: impl FnOnce(&mut Conversation, Now, &mut Vec<Effect>)) {
        let (at, mut effects) = (self.at(), Vec::new());
        step(&mut self.conversation, at, &mut effects);
        self.work.effects.extend(effects);
    }

    async fn carry_out(&mut self, socket: &mut Socket) -> Result<(), SocketError> {
        while let Some(effect) = self.work.effects.pop_front() {
            match effect {
                Effect::Send(text) => socket.send(text).await?,
                Effect::Ping => socket.ping().await?,
                Effect::HangUp(why) => return Err(SocketError::HungUp(why)),
                Effect::Bring(event) => {
                    let relay = Arc::clone(&self.address.url);
                    self.work.incoming.push_back(Incoming { relay, event });
                }
                Effect::Saw(seen) => self.board.saw(seen, self.at().now),
                Effect::Forged(author) => {
                    self.board.forged(self.index, author);
                    self.log_disagreements();
                }
                Effect::Answered(answer) => {
                    self.board.answered(self.index, answer);
                    self.log_disagreements();
                }
                Effect::Published(ticket, outcome) => self.answer(ticket, outcome),
                Effect::HeardOut(all) => self.set_caught_up(all),
            }
        }
        Ok(())
    }

    fn set_caught_up(&self, all: bool) {
        let index = self.index;
        self.pending_backlogs.send_if_modified(|unheard| {
            if all { unheard.remove(&index) } else { unheard.insert(index) }
        });
    }

    /// Delivers the results of publish requests, and discards the other effects, which need a
    /// connection.
    fn answer_publications(&mut self) {
        while let Some(effect) = self.work.effects.pop_front() {
            if let Effect::Published(ticket, outcome) = effect {
                self.answer(ticket, outcome);
            }
        }
    }

    fn answer(&mut self, ticket: Ticket, outcome: Outcome) {
        if let Some(answer) = self.work.tickets.remove(&ticket) {
            // Ignore the error: the caller may have stopped waiting.
            let _ = answer.send(outcome);
        }
    }

    /// Logs this relay's new disagreements.
    fn log_disagreements(&mut self) {
        let now = self.board.disagreements(self.index, self.at().wall_s);
        for Disagreement { author, fault } in now.iter().filter(|it| !self.work.named.contains(it))
        {
            warn!(relay = %self.address.url, %author, "a relay disagrees: {fault}");
        }
        self.work.named = now;
    }

    fn publish_stats(&self) {
        self.board.set_stats(self.index, &self.conversation.stats);
    }

    fn at(&self) -> Now {
        Now { now: Time(self.start.elapsed().as_micros() as u64), wall_s: wall().0 / 1_000 }
    }
}

/// Sleeps until `at` on the pool's clock, or forever if it is `None`.
async fn until(start: Instant, at: Option<Time>) {
    match at {
        Some(at) => sleep_until(start + Duration::from_micros(at.0)).await,
        None => std::future::pending().await,
    }
}
