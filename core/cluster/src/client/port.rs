//! The connection between polled clients and their cluster.

use alloc::vec::Vec;

use quorate_machine::{NodeId, Time, earliest};

use crate::cluster::{ClientRequest, Error, Request, WatchUpdate};
use crate::registry::{Command, Query, Reply, Target};

/// Default timeout of a request, in milliseconds.
pub const TIMEOUT_MS: u64 = 5_000;
/// Maximum number of times that clients are polled in one step.
const MAX_POLLS: usize = 256;

/// A call from a client to its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// A request, which must be answered by its timeout.
    Ask(ClientRequest),
    /// Starts a watch. The host acknowledges its updates to the cluster.
    Watch {
        /// The watch id.
        watch: u64,
        /// The keys or locks to watch.
        target: Target,
        /// The first revision to report, or `None` for future changes only.
        from: Option<u64>,
    },
    /// Cancels a watch, which may have ended already.
    Unwatch(u64),
}

/// The cluster's response to a [`Call`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Response {
    /// The answer to the request with this ticket.
    Answer(u64, Result<Reply, Error>),
    /// An update for the watch with this id.
    Watched(u64, WatchUpdate),
}

impl Response {
    /// Returns the ticket or watch id.
    #[must_use]
    pub fn id(&self) -> u64 {
        let (Response::Answer(id, _) | Response::Watched(id, _)) = self;
        *id
    }
}

/// Carries calls, responses and timers between clients and their owner.
///
/// A response is available only during its step. A client abandons a request by forgetting its
/// ticket, and must otherwise look for the answer each time that it is polled.
#[derive(Clone, Debug)]
pub struct Port {
    me: NodeId,
    now: Time,
    last_id: u64,
    calls: Vec<Call>,
    response: Option<Response>,
    deadline: Option<Time>,
    has_progressed: bool,
}

impl Port {
    /// Creates a port for clients on node `me`. Its tickets and watch ids are above `ids_above`.
    #[must_use]
    pub fn new(me: NodeId, ids_above: u64) -> Port {
        Port {
            me,
            now: Time::ZERO,
            last_id: ids_above,
            calls: Vec::new(),
            response: None,
            deadline: None,
            has_progressed: false,
        }
    }

    /// Calls `poll` until the clients make no more progress. `poll` must poll all of them.
    ///
    /// # Panics
    ///
    /// If they never come to rest.
    pub fn step(&mut self, now: Time, response: Option<Response>, mut poll: impl FnMut(&mut Port)) {
        (self.now, self.response) = (now, response);
        for _ in 0..MAX_POLLS {
            (self.deadline, self.has_progressed) = (None, false);
            poll(self);
            if !self.has_progressed {
                self.response = None;
                return;
            }
        }
        panic!("a client keeps making progress without any input");
    }

    /// Returns the calls to perform, in order.
    pub fn take_calls(&mut self) -> Vec<Call> {
        core::mem::take(&mut self.calls)
    }

    /// Returns when the clients must be polled again, even without a response.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        self.deadline
    }

    /// Returns the node that the clients run on.
    #[must_use]
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// Returns the time of the current step.
    #[must_use]
    pub fn now(&self) -> Time {
        self.now
    }

    /// Returns whether it is `at` or later. If not, arranges for a poll at that time.
    pub fn reached(&mut self, at: Time) -> bool {
        if self.now < at {
            self.deadline = earliest(self.deadline, Some(at));
        }
        self.now >= at
    }

    /// Records a change of state, so that all clients are polled again in this step. Making a call
    /// and taking a response do this implicitly.
    pub fn progress(&mut self) {
        self.has_progressed = true;
    }

    /// Returns an id that this port has not used before.
    pub fn next_id(&mut self) -> u64 {
        self.progress();
        self.last_id += 1;
        self.last_id
    }

    /// Sends a request, and returns its ticket.
    pub fn ask(&mut self, request: Request, timeout_ms: u64) -> u64 {
        let ticket = self.next_id();
        self.calls.push(Call::Ask(ClientRequest { ticket, timeout_ms, request }));
        ticket
    }

    /// Sends a write with the default timeout, and returns its ticket.
    pub fn change(&mut self, command: Command) -> u64 {
        self.ask(Request::Change(command), TIMEOUT_MS)
    }

    /// Sends a linearizable read with the default timeout, and returns its ticket.
    pub fn query(&mut self, query: Query) -> u64 {
        self.ask(Request::Query { query, read: crate::cluster::Read::Linearizable }, TIMEOUT_MS)
    }

    /// Takes the answer to `ticket`, if it has arrived.
    pub fn answer(&mut self, ticket: u64) -> Option<Result<Reply, Error>> {
        let Response::Answer(_, result) = self.take(ticket)? else { return None };
        Some(result)
    }

    /// Starts a watch, and returns its id.
    pub fn watch(&mut self, target: Target, from: Option<u64>) -> u64 {
        let watch = self.next_id();
        self.calls.push(Call::Watch { watch, target, from });
        watch
    }

    /// Takes the next update of `watch`, if one has arrived.
    pub fn update(&mut self, watch: u64) -> Option<WatchUpdate> {
        let Response::Watched(_, update) = self.take(watch)? else { return None };
        Some(update)
    }

    /// Cancels a watch.
    pub fn unwatch(&mut self, watch: u64) {
        self.calls.push(Call::Unwatch(watch));
    }

    fn take(&mut self, id: u64) -> Option<Response> {
        let response = self.response.take_if(|response| response.id() == id)?;
        self.progress();
        Some(response)
    }
}
