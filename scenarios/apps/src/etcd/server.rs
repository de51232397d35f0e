//! How etcd misbehaves: it delays calls, fails them although it executes them, changes its leader,
//! and lets a deposed leader renew leases.

use quorate_core::etcd::api::{Call, Failure, Header, Response};
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::SortedMap;
use quorate_sim::{HostCx, SimTime, System, ms};

use super::process::{Caller, Command, Event, Process};
use super::store::Store;

/// Interval at which leases expire and watches are served, in microseconds.
const TICK_US: u64 = ms(100);

#[derive(Clone, Debug)]
pub(super) struct Server {
    pub(super) store: Store,
    /// Each node's watch, and the next revision to send.
    pub(super) watches: SortedMap<NodeId, (Caller, u64)>,
    /// Until this time, the previous leader still answers renewals.
    deposed_until: SimTime,
    pub(super) lags_until: SimTime,
    /// One write in this many fails, although it is executed.
    fails_every: Option<u64>,
    /// Whether it refuses calls as too large, as a member with a lower limit does.
    denies: bool,
}

impl Server {
    pub(super) fn new(fails_every: Option<u64>, denies: bool) -> Server {
        Server {
            store: Store::new(),
            watches: SortedMap::new(),
            deposed_until: SimTime(0),
            lags_until: SimTime(0),
            fails_every,
            denies,
        }
    }

    pub(super) fn restart<S: System<Machine = Process>>(&mut self, cx: &mut HostCx<'_, S>) {
        self.watches.clear();
        self.store.elect(cx.now());
        cx.command(Command::Echo(Event::Tick));
    }

    pub(super) fn elect(&mut self, now: SimTime, overlap_us: u64) {
        self.store.elect(now);
        self.deposed_until = SimTime(now.0 + overlap_us);
    }

    pub(super) fn on_event<S: System<Machine = Process>>(
        &mut self,
        event: Event,
        cx: &mut HostCx<'_, S>,
    ) {
        self.store.expire(cx.now());
        let is_faulty = self.fails_every.is_some() && cx.view().healed().is_none();
        match event {
            Event::Received(caller, _) if is_faulty && self.denies && cx.rng().one_in(30) => {
                cx.command(Command::Respond(caller, Err(Failure::TooLarge)));
            }
            Event::Received(caller, Call::Watch(from)) => {
                _ = self.watches.insert(caller.node, (caller, from));
            }
            Event::Received(caller, Call::KeepAlive(_)) if cx.now() < self.deposed_until => {
                cx.mark("renewed by a deposed leader");
                let header = Header { term: self.store.term - 1, ..self.store.header() };
                cx.command_after(ms(20), Command::Respond(caller, Ok(Response::Lease(header))));
            }
            Event::Received(caller, call) if is_faulty && cx.rng().one_in(self.odds(&call)) => {
                let failure = Err(Failure::Lost("request timed out".into()));
                for command in
                    [Command::Respond(caller, failure), Command::Echo(Event::Delayed(caller, call))]
                {
                    let delay_us = cx.rng().below(ms(1_500)) >> cx.rng().below(6);
                    cx.command_after(delay_us, command);
                }
            }
            Event::Received(caller, call) => {
                let result = self.store.execute(&call, caller.node, cx.now());
                cx.command(Command::Respond(caller, result));
            }
            Event::Delayed(caller, call) => {
                let before = self.store.revision;
                drop(self.store.execute(&call, caller.node, cx.now()));
                if self.store.revision > before {
                    cx.mark("failed write took effect");
                }
            }
            Event::Tick => _ = cx.command_after(TICK_US, Command::Echo(Event::Tick)),
            Event::Client(_) => {}
        }
        if cx.now() >= self.lags_until && (!is_faulty || cx.rng().below(4) > 0) {
            self.serve_watches(cx);
        }
    }

    /// Returns the number of such calls of which one fails.
    fn odds(&self, call: &Call) -> u64 {
        let is_read = matches!(call, Call::Txn(txn) if txn.compare.is_empty());
        self.fails_every.filter(|_| !is_read).unwrap_or(60)
    }

    fn serve_watches<S: System<Machine = Process>>(&mut self, cx: &mut HostCx<'_, S>) {
        let store = &self.store;
        self.watches.retain(|_, (caller, next)| {
            let events = &store.events[store.events.partition_point(|it| it.revision < *next)..];
            if *next < store.compacted {
                cx.command(Command::Respond(*caller, Err(Failure::Compacted)));
                return false;
            }
            // A response has whole revisions, but not always all.
            let end = events.first().map_or(0, |it| it.revision + cx.rng().below(16));
            let events = &events[..events.partition_point(|it| it.revision <= end)];
            if let Some(last) = events.last() {
                *next = last.revision + 1;
                cx.command(Command::Respond(*caller, Ok(Response::Events(events.to_vec()))));
            }
            true
        });
    }
}
