//! Lets a program finish its stop although its lease was not renewed in time.
//!
//! A final save waits for the replicas, and its writes can stall the cluster for longer than a short
//! lease allows. Killing the program would lose all that it was saving. So the record of the stop
//! extends the lease:
//!
//! - The stopping node adds [`OVERTIME_MS`] to its deadline, once the registry has the record.
//! - The next holder of the lock reads the records, and waits [`RETURN_WITHIN_MS`] if one is unfinished.
//!
//! The record was written before the lease ended, so that holder finds it. Its wait begins after the lease
//! ended, so it outlasts the overtime. Meanwhile it leaves the lock to the other node, which may
//! still have data to replicate. It waits longer while that node reports that its stop is blocked.

use quorate_apps::data::replicas::Replicas;
use quorate_apps::record::View;
use quorate_apps::record::stop::{OVERTIME_MS, RETURN_WITHIN_MS};
use quorate_apps::values::Name;
use quorate_cluster::cluster::{Guard, Request};
use quorate_cluster::registry::Reply;
use quorate_machine::{NodeId, Time};

use crate::RETRY_MS;
use crate::io::Io;

/// Returns whether every node that could take `app` over would wait for the stop on `me`. Another zone
/// would not.
pub(crate) fn is_honoured(view: &View, app: &Name, me: NodeId) -> bool {
    let Some(record) = view.app(app).filter(|it| it.zone.is_none()) else { return false };
    let waits = |node: NodeId| {
        let details = view.report(app, node).and_then(|it| it.details.as_ref());
        node == me || details.is_some_and(|it| it.awaits_stops)
    };
    // Without databases any node may be next, also one of an earlier version.
    let mut databases = record.definition.database.keys().peekable();
    databases.peek().is_some()
        && databases.all(|database| Replicas::of(view, app, database).in_sync().all(waits))
}

/// Renews a lease that its [`Guard`] has given up. In the registry it has often not expired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Overtime {
    /// Until when the lease is known to be valid.
    valid_until: Time,
    renewal: Renewal,
}

#[derive(Clone, Copy, Debug)]
enum Renewal {
    NotBefore(Time),
    Sent { ticket: u64, at: Time },
}

impl Overtime {
    pub(crate) fn new(valid_until: Time) -> Overtime {
        Overtime { valid_until, renewal: Renewal::NotBefore(valid_until) }
    }

    /// Returns until when the program may run. `guarded_until` is the validity that the guard knows.
    pub(crate) fn poll(
        &mut self,
        io: &mut Io<'_>,
        guarded_until: Time,
        (lease, ttl_ms): (u64, u64),
    ) -> Time {
        self.valid_until = self.valid_until.max(guarded_until);
        match self.renewal {
            Renewal::NotBefore(at) if io.reached(at.max(guarded_until)) => {
                let ticket = io.port.ask(Request::KeepAlive { lease }, ttl_ms / 3);
                self.renewal = Renewal::Sent { ticket, at: io.now() };
            }
            Renewal::NotBefore(_) => {}
            Renewal::Sent { ticket, at } => match io.port.answer(ticket) {
                Some(Ok(Reply::Renewed { stepping_down, .. })) if stepping_down.is_empty() => {
                    self.valid_until =
                        self.valid_until.max(Guard::new(at, ttl_ms, None).lease_until());
                    self.renewal = Renewal::NotBefore(at.after_ms(ttl_ms / 3));
                }
                Some(_) => self.renewal = Renewal::NotBefore(io.after_ms(RETRY_MS)),
                None => {}
            },
        }
        self.valid_until.after_ms(OVERTIME_MS)
    }
}

/// A stop that another node has yet to finish.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AwaitedStop {
    token: u64,
    is_blocked: bool,
}

impl AwaitedStop {
    pub(crate) fn of(view: &View, app: &Name, me: NodeId) -> Option<AwaitedStop> {
        let (node, stop) = view.awaited_stop(app).filter(|(node, _)| *node != me)?;
        Some(AwaitedStop { token: stop.token, is_blocked: view.is_stop_blocked(app, node) })
    }
}

/// A node's wait for the unfinished stop of another.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deferral {
    /// The fencing token of that stop, and when the wait ends.
    awaited: Option<(u64, Time)>,
}

impl Deferral {
    /// Returns whether this node, which has just got the lock, must give it up again. `view` comes from
    /// a linearizable read after the grant.
    pub(crate) fn must_defer(&mut self, io: &mut Io<'_>, view: &View) -> bool {
        bug!(lapsed_stop_is_taken_over => return false);
        let Some(stop) = AwaitedStop::of(view, io.app, io.me()) else { return false };
        self.awaited.take_if(|(token, _)| *token != stop.token);
        let (_, until) =
            *self.awaited.get_or_insert((stop.token, io.now().after_ms(RETURN_WITHIN_MS)));
        !io.reached(until) || stop.is_blocked
    }

    /// Returns whether the node stays out of the queue because of the unfinished stop in its own view.
    pub(crate) fn is_waiting(&self, io: &mut Io<'_>, stop: Option<AwaitedStop>) -> bool {
        let Some((stop, (token, until))) = stop.zip(self.awaited) else { return false };
        stop.token == token && (!io.reached(until) || stop.is_blocked)
    }
}
