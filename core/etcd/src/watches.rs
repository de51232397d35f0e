//! Clients' watches. Each is a cursor into the mirror's history, with a flow-control window.

use alloc::vec::Vec;

use quorate_cluster::client::Response;
use quorate_cluster::cluster::{MAX_WATCHES, WINDOW, WatchEnd, WatchUpdate};
use quorate_cluster::registry::{Change, Target};
use quorate_machine::sorted::SortedMap;

use crate::connection::Outbox;
use crate::message::Event;
use crate::mirror::Mirror;

#[derive(Clone, Debug, Default)]
pub(crate) struct Watches {
    watches: SortedMap<u64, Watch>,
    /// The mirror's revision when every watch was last served, unless one has changed since.
    served: Option<u64>,
}

#[derive(Clone, Debug)]
struct Watch {
    target: Target,
    /// The next revision to examine. `None` is the one after the mirror's.
    from: Option<u64>,
    has_begun: bool,
    unacknowledged: usize,
}

fn report(out: &mut Outbox, watch: u64, update: WatchUpdate) {
    out.events.push(Event::Client(Response::Watched(watch, update)));
}

impl Watches {
    pub(crate) fn len(&self) -> usize {
        self.watches.len()
    }

    pub(crate) fn add(&mut self, id: u64, target: Target, from: Option<u64>, out: &mut Outbox) {
        if self.watches.len() >= MAX_WATCHES::get() {
            return report(out, id, WatchUpdate::Ended(WatchEnd::TooMany));
        }
        self.watches.insert(id, Watch { target, from, has_begun: false, unacknowledged: 0 });
        self.served = None;
    }

    pub(crate) fn remove(&mut self, id: u64) {
        self.watches.remove(&id);
    }

    pub(crate) fn taken(&mut self, id: u64, count: usize) {
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.unacknowledged = watch.unacknowledged.saturating_sub(count);
            self.served = None;
        }
    }

    /// Delivers new changes, as far as each window allows.
    pub(crate) fn poll(&mut self, mirror: &Mirror, out: &mut Outbox) {
        if mirror.is_loaded() && self.served.replace(mirror.revision()) != self.served {
            self.watches.retain(|id, watch| watch.serve(*id, mirror, out));
        }
    }
}

impl Watch {
    /// Returns whether the watch continues.
    fn serve(&mut self, id: u64, mirror: &Mirror, out: &mut Outbox) -> bool {
        let next = mirror.revision() + 1;
        let from = self.from.get_or_insert(next);
        let Some(history) = mirror.changes(*from) else {
            report(out, id, WatchUpdate::Compacted { oldest: mirror.oldest });
            return false;
        };
        if !core::mem::replace(&mut self.has_begun, true) {
            report(out, id, WatchUpdate::Began { from: *from });
        }
        for (revision, changes) in history {
            if self.unacknowledged >= WINDOW::get() {
                return true;
            }
            *from = revision + 1;
            let changes: Vec<Change> =
                changes.iter().filter(|it| self.target.matches(it)).cloned().collect();
            if !changes.is_empty() {
                self.unacknowledged += 1;
                report(out, id, WatchUpdate::Changed { revision, changes });
            }
        }
        *from = next.max(*from);
        true
    }
}
