//! A zone's cluster: the real registry without its consensus log. A node reaches it or does not.

use std::collections::BTreeMap;

use quorate_core::apps::record::View;
use quorate_core::client::{Call, Response};
use quorate_core::cluster::{ClientRequest, Error, Read, Request, WatchEnd, WatchUpdate};
use quorate_core::machine::Time;
use quorate_core::registry::{
    Act, Change, Command, Origin, Proposal, Query, Refusal, Registry, Reply, Target,
};
use quorate_core::supervisor;
use quorate_sim::Rng;

use super::{Action, Cost, World};

/// Interval at which a waiting request is tried again, in milliseconds.
const RETRY_MS: u64 = 25;

#[derive(Debug, Default)]
pub(in crate::supervisors) struct Site {
    pub(in crate::supervisors) registry: Registry,
    /// The registry's current records.
    pub(in crate::supervisors) view: View,
    /// Since when the cluster has had no quorum. Its leases do not age meanwhile.
    leaderless_since: Option<Time>,
    leaderless_us: u64,
    /// The machines execute no request before this time, because they have other work.
    pub(in crate::supervisors) busy_until: Time,
    /// How much of that work each start of a program is, in milliseconds.
    pub(in crate::supervisors) start_cost_ms: u64,
}

impl Site {
    pub(super) fn next_expiry(&self) -> Option<Time> {
        let ms = self.registry.next_deadline_ms().filter(|_| self.leaderless_since.is_none())?;
        Some(Time(self.leaderless_us).after_ms(ms))
    }
}

/// What happens to the requests that a drill has singled out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::supervisors) enum Fate {
    /// It waits until the drill lets it go, or times out.
    Held,
    Refused,
    /// It takes effect, but its outcome is reported as unknown.
    Unanswered,
}

#[derive(Clone, Copy, Debug)]
struct Trap {
    matches: fn(&ClientRequest) -> bool,
    fate: Fate,
    remaining: u64,
}

/// A node's connection to its cluster.
#[derive(Debug, Default)]
pub(in crate::supervisors) struct Membership {
    latency_ms: u64,
    /// The number of items in one page of a list.
    page: u32,
    /// Whether the node reaches no other node of its zone.
    pub(in crate::supervisors) is_cut: bool,
    pub(in crate::supervisors) is_removed: bool,
    /// The node's own copy of the registry, while that lags.
    stale: Option<Registry>,
    /// The target of each watch, and the next revision to report.
    pub(in crate::supervisors) watches: BTreeMap<u64, (Target, u64)>,
    /// The requests that wait for a quorum or are held, oldest first, each with its timeout.
    waiting: Vec<(ClientRequest, Time)>,
    trap: Option<Trap>,
    /// Whether a request has met the last trap.
    pub(in crate::supervisors) is_trapped: bool,
}

impl Membership {
    pub(super) fn new(rng: &mut Rng) -> Membership {
        let latency_ms = 1 + rng.below(8);
        Membership { latency_ms, page: rng.any(&[8, u32::MAX, u32::MAX]), ..Membership::default() }
    }

    /// Gives the next `count` requests that match this fate.
    pub(in crate::supervisors) fn trap(
        &mut self,
        fate: Fate,
        count: u64,
        matches: fn(&ClientRequest) -> bool,
    ) {
        self.trap = Some(Trap { matches, fate, remaining: count });
        self.is_trapped = false;
    }

    pub(in crate::supervisors) fn remove_trap(&mut self) {
        self.trap = None;
    }

    pub(super) fn disconnect(&mut self) {
        self.watches.clear();
        self.waiting.clear();
    }

    fn fate(&mut self, request: &ClientRequest) -> Option<Fate> {
        let trap = self.trap.as_mut().filter(|it| it.remaining > 0 && (it.matches)(request))?;
        trap.remaining -= u64::from(trap.fate != Fate::Held);
        self.is_trapped = true;
        Some(trap.fate)
    }
}

impl World {
    /// Applies an operator's command.
    pub(in crate::supervisors) fn change(
        &mut self,
        zone: usize,
        command: Command,
    ) -> Result<Reply, Refusal> {
        self.apply(zone, Act::Command(command))
    }

    /// Cuts a node off from the rest of its zone, or connects it again.
    pub(in crate::supervisors) fn set_cut(&mut self, node: usize, is_cut: bool) {
        self.note(node, if is_cut { "cut off from its cluster" } else { "connected" });
        self.nodes[node].membership.is_cut = is_cut;
        self.set_lagging(node, is_cut);
    }

    /// Stops or resumes the updates of a node's own copy of the registry.
    pub(in crate::supervisors) fn set_lagging(&mut self, node: usize, lags: bool) {
        let registry = &self.sites[self.nodes[node].zone].registry;
        self.nodes[node].membership.stale = lags.then(|| registry.clone());
        self.notify(node);
    }

    /// Empties a node's own copy of the registry until it stops lagging, as after a start without a snapshot.
    pub(in crate::supervisors) fn forget_registry(&mut self, node: usize) {
        self.nodes[node].membership.stale = Some(Registry::default());
    }

    pub(in crate::supervisors) fn set_quorum(&mut self, zone: usize, has_quorum: bool) {
        let site = &mut self.sites[zone];
        site.leaderless_us += site.leaderless_since.map_or(0, |since| self.now.since_us(since));
        site.leaderless_since = (!has_quorum).then_some(self.now);
    }

    /// Ends a node's watch of the records with `update`, and with `of_locks` its other watches too.
    pub(in crate::supervisors) fn end_watches(
        &mut self,
        node: usize,
        update: &WatchUpdate,
        of_locks: bool,
    ) {
        let watches = &mut self.nodes[node].membership.watches;
        let ended = watches
            .extract_if(.., |_, (target, _)| of_locks || matches!(target, Target::Prefix(_)));
        for (watch, _) in ended.collect::<Vec<_>>() {
            self.deliver(node, watch, update.clone());
        }
    }

    pub(super) fn expire_leases(&mut self, zone: usize) {
        let _ = self.apply(zone, Act::Beat { renewals: Vec::new() });
    }

    fn apply(&mut self, zone: usize, act: Act) -> Result<Reply, Refusal> {
        let Site { registry, view, leaderless_since, leaderless_us, .. } = &mut self.sites[zone];
        let at_ms = (leaderless_since.unwrap_or(self.now).0 - *leaderless_us) / 1_000;
        let from = registry.revision() + 1;
        let proposal = Proposal { at_ms, origin: Origin::default(), act };
        let result = registry.apply(registry.index() + 1, &proposal);
        let mut has_changed = false;
        for change in registry.changes(from).into_iter().flatten().flat_map(|(_, it)| it) {
            has_changed = true;
            match change {
                Change::Put(item) => view.take(&item.key, Some(&item.value)),
                Change::Deleted { key } => view.take(key, None),
                Change::Name { .. } => {}
            }
        }
        if has_changed {
            self.members(zone).into_iter().for_each(|node| self.notify(node));
        }
        result
    }

    fn notify(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let Membership { stale, watches, is_removed: false, .. } = &mut host.membership else {
            return;
        };
        let registry = stale.as_ref().unwrap_or(&self.sites[host.zone].registry);
        let mut updates = Vec::new();
        watches.retain(|watch, (target, from)| {
            let Ok(history) = registry.changes(*from) else {
                updates.push((*watch, WatchUpdate::Compacted { oldest: registry.oldest() }));
                return false;
            };
            for (revision, changes) in history {
                let changes: Vec<_> =
                    changes.iter().filter(|it| target.matches(it)).cloned().collect();
                if !changes.is_empty() {
                    updates.push((*watch, WatchUpdate::Changed { revision, changes }));
                }
            }
            *from = (*from).max(registry.revision() + 1);
            true
        });
        updates.into_iter().for_each(|(watch, update)| self.deliver(node, watch, update));
    }

    fn deliver(&mut self, node: usize, watch: u64, update: WatchUpdate) {
        let response = supervisor::Command::Response(Response::Watched(watch, update));
        self.schedule(self.nodes[node].membership.latency_ms, node, Action::Tell(0, response));
    }

    pub(super) fn call(&mut self, node: usize, base: u64, call: Call) {
        let host = &mut self.nodes[node];
        match call {
            Call::Ask(request) => {
                host.charge(match request.request {
                    Request::Change(_) => Cost::Write,
                    Request::KeepAlive { .. } => Cost::Renewal,
                    _ => Cost::Read,
                });
                let latency_ms = host.membership.latency_ms;
                if let Request::Change(Command::Release { name, .. }) = &request.request {
                    self.on_release(node, name);
                }
                let until = self.now.after_ms(request.timeout_ms);
                let request = ClientRequest { ticket: base | request.ticket, ..request };
                let free_at = self.sites[self.nodes[node].zone].busy_until.max(self.now);
                let execute = Action::Execute(Some((request, until)));
                self.schedule_at(free_at.after_ms(latency_ms), node, execute);
            }
            Call::Watch { watch, .. } if host.membership.is_removed => {
                self.deliver(node, watch, WatchUpdate::Ended(WatchEnd::NoData));
            }
            Call::Watch { watch, target, from } => {
                host.charge(Cost::Watch);
                let from = from.unwrap_or(self.sites[host.zone].registry.revision() + 1);
                host.membership.watches.insert(watch, (target, from));
                self.notify(node);
            }
            Call::Unwatch(watch) => drop(host.membership.watches.remove(&watch)),
        }
    }

    /// Executes the waiting requests and then `new`, so that none overtakes another.
    pub(super) fn execute(&mut self, node: usize, new: Option<(ClientRequest, Time)>) {
        let waiting = std::mem::take(&mut self.nodes[node].membership.waiting);
        let is_polled = new.is_some() && !waiting.is_empty();
        waiting
            .into_iter()
            .chain(new)
            .for_each(|(request, until)| self.try_request(node, request, until));
        if !is_polled && !self.nodes[node].membership.waiting.is_empty() {
            self.schedule(RETRY_MS, node, Action::Execute(None));
        }
    }

    fn try_request(&mut self, node: usize, request: ClientRequest, until: Time) {
        let host = &mut self.nodes[node];
        let fate = host.membership.fate(&request);
        let is_local = matches!(request.request, Request::Query { read: Read::Local, .. });
        let is_cut = host.membership.is_cut || self.sites[host.zone].leaderless_since.is_some();
        let waits = is_cut && !is_local || fate == Some(Fate::Held);
        let result = match fate {
            _ if host.membership.is_removed => Err(Error::NoCluster),
            _ if waits && self.now < until => {
                return host.membership.waiting.push((request, until));
            }
            _ if waits => Err(Error::Unavailable(<_>::default())),
            Some(Fate::Refused) => Err(Error::Unavailable(<_>::default())),
            Some(_) => self.serve(node, request.request).and(Err(Error::Unknown(<_>::default()))),
            None => self.serve(node, request.request),
        };
        let respond = |own| supervisor::Command::Response(Response::Answer(own, result));
        self.answer(self.nodes[node].membership.latency_ms, node, request.ticket, respond);
    }

    fn serve(&mut self, node: usize, request: Request) -> Result<Reply, Error> {
        let zone = self.nodes[node].zone;
        let served = match request {
            Request::Change(command) => {
                self.check_write(node, &command);
                self.change(zone, command)
            }
            Request::KeepAlive { lease } => {
                let _ = self.apply(zone, Act::Beat { renewals: vec![lease] });
                self.sites[zone].registry.renewed(lease)
            }
            Request::Query { mut query, read } => {
                let membership = &self.nodes[node].membership;
                if let Query::List { limit, .. } = &mut query {
                    *limit = membership.page.min(*limit);
                }
                let stale = membership.stale.as_ref().filter(|_| read == Read::Local);
                stale.unwrap_or(&self.sites[zone].registry).query(&query)
            }
            other => unreachable!("a supervisor does not request {other:?}"),
        };
        served.map_err(Error::Refused)
    }
}
