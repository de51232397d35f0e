//! Keeps the singletons where they were while the nodes return from a power cut.
//!
//! The nodes return seconds apart, and a singleton never moves just to balance load. So the quickest
//! node would take every application, and keep it. Instead, for [`GATHER_MS`] after a node has started
//! and reached its cluster, it leaves each singleton that is not running to the first node of its table.
//! As a standby it passes the lock on, and as the placer it keeps the table.
//!
//! A node that restarts beside running ones must not delay a failover. The registry looks the same at
//! first, because reports outlast their nodes until their leases expire. So the gathering ends as soon
//! as one of those reports shows that its node is alive, by changing or by not expiring.

use quorate_machine::sorted::SortedMap;
use quorate_machine::{NodeId, Time};

use crate::record::{Report, View};
use crate::values::{Mode, Name};

/// How long the placer waits for a missing node, in milliseconds.
pub const GATHER_MS: u64 = 10_000;
/// How much longer a standby waits, in milliseconds, so that the placer can first divide the
/// applications of a node that stays away.
const PLACING_MS: u64 = 2_000;
/// How much longer than its lease a dead node's report may be seen, in milliseconds.
const EXPIRY_MS: u64 = 2_000;

/// A node's wait for the others. The default waits for nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gathering {
    /// The singletons that this node has not seen running, each with the report of its last holder.
    awaited: SortedMap<Name, Option<Report>>,
    began: Time,
    /// When the reports of dead nodes have expired, unless that has passed.
    expired_at: Option<Time>,
}

impl Gathering {
    /// Begins the wait. `view` must be current, and reports last `presence_ttl_ms` without their node.
    pub(crate) fn begin(view: &View, now: Time, presence_ttl_ms: u64) -> Gathering {
        bug!(the_quickest_node_takes_everything => return Gathering::default());
        let singletons = view.apps().filter(|(_, app)| app.definition.mode == Mode::Singleton);
        let placed = singletons.filter(|(name, app)| app.runs() && !view.table(name).is_empty());
        Gathering {
            awaited: placed.map(|(name, _)| (name.clone(), holder(view, name).cloned())).collect(),
            began: now,
            expired_at: Some(now.after_ms(presence_ttl_ms + EXPIRY_MS)),
        }
    }

    /// Ends the wait for the applications that have run. Returns whether there were any.
    pub(crate) fn update(&mut self, view: &View, now: Time) -> bool {
        let count = self.awaited.len();
        let have_expired = self.expired_at.take_if(|at| *at <= now).is_some();
        let has_survived = |(name, earlier): (&Name, &Option<Report>)| {
            let reports = earlier.as_ref().zip(holder(view, name));
            reports.is_some_and(|(old, new)| old.token == new.token && (have_expired || old != new))
        };
        if self.ends_at() <= now || self.awaited.iter().any(has_survived) {
            self.awaited.clear();
        }

        self.awaited.retain(|name, earlier| {
            let is_held = holder(view, name).is_some_and(|it| Some(it) != earlier.as_ref());
            !is_held && view.app(name).is_some_and(|app| app.runs())
        });
        self.awaited.len() < count
    }

    /// Returns whether `me` leaves an application's lock to the first node of its table.
    pub(crate) fn defers(&self, view: &View, name: &Name, me: NodeId) -> bool {
        let first = view.table(name).first().filter(|_| self.awaited.contains_key(name));
        first.is_some_and(|first| first.0 != me && view.obstacles(name, first.0).is_empty())
    }

    /// Returns until when the placer keeps an application's table for a node that is missing.
    pub(crate) fn keeps_table(&self, view: &View, name: &Name, now: Time) -> Option<Time> {
        let is_missing = view.table(name).first().is_some_and(|first| !view.is_up(first.0));
        let until = self.began.after_ms(GATHER_MS);
        (is_missing && now < until && self.awaited.contains_key(name)).then_some(until)
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let next = self.expired_at.unwrap_or(self.ends_at());
        (!self.awaited.is_empty()).then_some(next)
    }

    fn ends_at(&self) -> Time {
        self.began.after_ms(GATHER_MS + PLACING_MS)
    }
}

/// Returns the report with the highest fencing token.
fn holder<'a>(view: &'a View, name: &Name) -> Option<&'a Report> {
    let reports = view.reports(name).map(|(_, report)| report);
    reports.filter(|it| it.token.is_some()).max_by_key(|it| it.token)
}
