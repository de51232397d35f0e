//! The deployment under test, with its clients and the checks of what they observe.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::apps::record::{App, Key, RESTORING, View as Records};
use quorate_core::apps::zone::standby::SILENT_MS;
use quorate_core::apps::zone::{ANSWER_WITHIN_MS, Claim, Followed, Zone, ZoneId};
use quorate_core::client::TIMEOUT_MS;
use quorate_core::entry::Link;
use quorate_core::machine::NodeId;
use quorate_core::machine::sorted::{SortedMap, SortedSet};
use quorate_core::registry::Change;
use quorate_core::supervisor::protocol::VOID_TICKET;
use quorate_sim::{Fault, HostCx, Rng, SimTime, System, View, ms, secs};

use super::disk::FileFault;
use super::disk::pages::Pages;
use super::host::{APPLICATIONS, Node, NodeCommand, NodeEvent};
use super::ledger::{Ledger, NO_CLAIM, Origin};
use super::replica::SimulatedDatabase;
use super::sites::Sites;

mod convergence;
mod damage;
mod deploys;
mod drills;
mod notices;
mod operator;
mod stops;
mod stores;
mod updates;

pub(super) use damage::Damage;
use damage::Migration;
use deploys::Deploys;
pub(super) use deploys::{DeployOp, Flaw, Target};
pub(super) use drills::Expectation;
pub(super) use operator::Op;
use operator::PendingPromotion;
use stops::Stops;
pub(super) use updates::Release;

/// Maximum pause between a program's commits, in microseconds.
const COMMIT_PAUSE_US: u64 = 600_000;
/// A pause after which a node must assume that it has missed a promotion, even with a slow clock.
const SUSPENDED_US: u64 = secs(6);
/// Number of commits that a program makes once the faults have ended.
const FINAL_COMMITS: u32 = 4;

/// What the faults of a run leave intact. Some promises hold only under these conditions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Assumptions {
    /// No wall clock jumps.
    pub(super) steady_clocks: bool,
    /// Running nodes always reach each other in time.
    pub(super) reliable_links: bool,
    /// At most one link between two sites is down at a time, and nothing else fails.
    pub(super) single_cuts: bool,
    /// There are no random faults, and each release or drill ends before the next.
    pub(super) is_calm: bool,
}

impl Assumptions {
    fn allow_crashes(self) -> bool {
        !self.is_calm && !self.single_cuts
    }
}

/// No fault is injected and no command is given before this time.
pub(super) const SET_UP: SimTime = SimTime::secs(3);

/// A zone as its most advanced node knows it.
#[derive(Clone, Debug, Default)]
struct Site {
    revision: u64,
    records: Records,
    /// The last claim that this zone has made.
    claim: Option<Claim>,
    /// The only node whose files are damaged during the run.
    victim: Option<usize>,
    /// Whether it was damaged while this zone was a standby.
    has_standby_damage: bool,
    /// The highest fencing token of the in-sync sets at the last damage.
    damage_token: Option<u64>,
    /// The revision at which a restore of several databases began, until it ends.
    restoring_since: Option<u64>,
    /// The acknowledged writes to the main and the secondary store.
    writes: [Vec<Link>; 2],
}

/// The singleton's last process on a node.
#[derive(Clone, Copy, Debug)]
struct Client {
    pid: u64,
    claim: Claim,
    final_commits: u32,
}

#[derive(Clone, Debug)]
pub(crate) struct Deployment {
    sites: Arc<Sites>,
    assumptions: Assumptions,
    zones: Vec<Site>,
    ledger: Ledger,
    stops: Stops,
    clients: BTreeMap<usize, Client>,
    booted: SortedMap<usize, SimTime>,
    /// For each node, its last step, and the end of its last long pause.
    awake: Vec<(SimTime, SimTime)>,
    /// The nodes that have reported a complete standby replica, with their zone's last claim then.
    standbys: SortedMap<usize, Option<Claim>>,
    /// The zone and the epoch of each takeover that was logged.
    announced: SortedSet<(usize, u64)>,
    /// The zones whose election the witness has logged.
    elected: SortedSet<ZoneId>,
    /// Whether the verdict of a trial has been logged.
    has_verdict: bool,
    last_row: u32,
    promotions: SortedMap<u64, PendingPromotion>,
    last_promotion: u64,
    backups: SortedMap<usize, Pages>,
    /// For each node and database with a requested restore, the last row that it may discard.
    restorable: SortedMap<(usize, usize), u32>,
    /// Damage to the files of nodes that are down.
    offline_damage: SortedMap<usize, (usize, Damage)>,
    /// The nodes on which someone else has written to a database.
    tampered: SortedSet<usize>,
    /// The nodes that have had I/O errors.
    flaky: SortedSet<usize>,
    has_unmounted: bool,
    /// Whether a database was deleted on every node.
    has_lost_all: bool,
    migration: Option<Migration>,
    /// The last release of the pool, and the processes that served it until then.
    last_release: Option<(Release, Vec<u64>)>,
    deploys: Deploys,
    /// Set once the damage has exceeded what the guarantees cover. Nothing is checked afterwards.
    void: Option<&'static str>,
    /// When the operator first saw that the faults had ended.
    healed_at: Option<SimTime>,
    /// When the operator last applied a definition.
    applied_at: SimTime,
}

fn rows(node: &Node) -> SortedSet<u32> {
    node.databases.iter().flat_map(SimulatedDatabase::rows).collect()
}

fn check_consistent(node: &Node) -> Result<(), String> {
    match node.databases.iter().all(|it| it.contents().is_some_and(|it| it.is_consistent())) {
        true => Ok(()),
        false => Err("a database in use must not be corrupt or partly written".to_owned()),
    }
}

impl Deployment {
    pub(super) fn new(sites: Sites, assumptions: Assumptions) -> Deployment {
        Deployment {
            zones: vec![Site::default(); sites.sizes.len()],
            awake: vec![(SimTime(0), SimTime(0)); sites.nodes()],
            sites: Arc::new(sites),
            assumptions,
            ledger: Ledger::default(),
            stops: Stops::default(),
            clients: BTreeMap::new(),
            booted: SortedMap::new(),
            standbys: SortedMap::new(),
            announced: SortedSet::new(),
            elected: SortedSet::new(),
            has_verdict: false,
            last_row: 0,
            promotions: SortedMap::new(),
            last_promotion: 0,
            backups: SortedMap::new(),
            restorable: SortedMap::new(),
            offline_damage: SortedMap::new(),
            tampered: SortedSet::new(),
            flaky: SortedSet::new(),
            has_unmounted: false,
            has_lost_all: false,
            migration: None,
            last_release: None,
            deploys: Deploys::new(),
            void: None,
            healed_at: None,
            applied_at: SimTime::ZERO,
        }
    }

    pub(super) fn databases(&self) -> usize {
        self.sites.databases.len()
    }

    fn app(&self, zone: usize) -> Option<&App> {
        self.zones[zone].records.app(&self.sites.singleton)
    }

    fn zone(&self, zone: usize) -> Option<&Zone> {
        self.app(zone)?.zone.as_ref()
    }

    /// Iterates over the nodes on which the singleton's program is running.
    fn running(&self, view: &View<'_, Self>) -> impl Iterator<Item = (usize, Client)> {
        let clients = self.clients.iter().map(|(node, client)| (*node, *client));
        clients.filter(move |(node, client)| {
            let (machine, now) = (view.machine(*node), view.monotonic(*node));
            machine.and_then(|it| it.process(&self.sites.singleton, now)) == Some(client.pid)
        })
    }

    /// Follows the registry of `node`'s zone, if that node has applied something new.
    fn observe(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let (zone, Some(machine)) = (self.sites.zone_of(node), view.machine(node)) else {
            return Ok(());
        };
        let (stepped, resumed) = &mut self.awake[node];
        if std::mem::replace(stepped, view.now()).after_us(SUSPENDED_US) < view.now() {
            *resumed = view.now();
        }
        let (registry, known) = (machine.cluster().registry(), self.zones[zone].revision);
        if registry.revision() <= known {
            return Ok(());
        }
        self.zones[zone].revision = registry.revision();
        let from = if known == 0 { registry.oldest() } else { known + 1 };
        let Ok(revisions) = registry.changes(from) else {
            self.void = Some("void: one step applied more than a small history holds");
            return Ok(());
        };
        for change in revisions.flat_map(|(_, changes)| changes) {
            let (key, value) = match change {
                Change::Put(item) => (&item.key, Some(&item.value[..])),
                Change::Deleted { key } => (key, None),
                Change::Name { .. } => continue,
            };
            if key.starts_with(RESTORING.as_bytes()) {
                let since = &mut self.zones[zone].restoring_since;
                *since = value.map(|_| since.unwrap_or(registry.revision()));
            }
            let parsed = Key::read(key);
            let is_app = matches!(parsed, Some(Key::App(_)));
            let before = self.zone(zone).filter(|_| is_app).cloned();
            self.zones[zone].records.take(key, value);
            self.stops.on_registry_changed(&self.zones[zone].records, &self.sites.singleton);
            if is_app {
                self.on_app_changed(zone, before, view)?;
            } else if let Some(Key::Database(_, database)) = parsed {
                self.on_set_changed(zone, &database);
            } else if let Some(Key::Update(name)) = parsed {
                self.on_update_changed(&name, view)?;
            } else if parsed.is_none() {
                self.on_deploy_changed(key, view)?;
            }
        }
        Ok(())
    }

    fn on_app_changed(
        &mut self,
        zone: usize,
        before: Option<Zone>,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let after = self.zone(zone).cloned();
        let is_damaged = self.zones[zone].has_standby_damage;
        if is_damaged && after.as_ref().is_some_and(|it| it.elected.is_some()) {
            self.void = Some("void: a damaged standby zone was elected");
        }
        let claim = after.as_ref().map_or(NO_CLAIM, |after| after.claim);
        if after.as_ref().is_some_and(|it| !it.owns()) || self.zones[zone].claim == Some(claim) {
            return Ok(());
        }
        self.zones[zone].claim = Some(claim);
        let (Some(before), Some(after)) = (before, after) else {
            self.ledger.begin(claim, NO_CLAIM, Origin::First, view.now());
            return Ok(());
        };
        let is_forced = self.promotions.values().any(|it| it.zone == zone && it.is_forced());
        match self.ledger.promoted((&before, &after), is_forced, view.now())? {
            Origin::Election if self.assumptions.single_cuts => {
                return Err("the loss of one link must not cause an election".to_owned());
            }
            Origin::Election => view.mark("elected"),
            Origin::FailSafe => view.mark("fail-safe promotion"),
            Origin::Handover => view.mark("handed over"),
            Origin::Forced if is_damaged => {
                self.void = Some("void: a damaged standby zone was promoted by force");
            }
            Origin::Forced => view.mark("forced promotion"),
            Origin::Kept | Origin::First => {
                view.mark("kept by force");
                // A running program continues under the new claim.
                let clients = self.clients.range_mut(self.sites.members(zone));
                clients.for_each(|(_, client)| client.claim = claim);
            }
        }
        Ok(())
    }

    fn on_started(
        &mut self,
        node: usize,
        pid: u64,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<(), String> {
        let (zone, view) = (self.sites.zone_of(node), cx.view());
        let claim = self.zones[zone].claim.filter(|it| self.ledger.epochs.contains_key(it));
        let claim = claim.ok_or("only a primary zone must run the program")?;
        for (other, client) in self.running(&view) {
            if self.sites.zone_of(other) == zone || self.ledger.excludes(client.claim, claim) {
                return Err(format!(
                    "one program must run at a time: it still runs on node {other}"
                ));
            }
            view.mark("split brain");
        }
        self.check_return(node, claim, &view)?;
        self.check_not_restoring(node)?;
        let machine = view.machine(node).expect("the node has emitted an event");
        let rows = rows(machine);
        // A large database is verified while its program runs.
        let mut files = machine.databases.iter().filter_map(SimulatedDatabase::contents);
        if !(self.sites.medium.is_large && files.any(|it| it.is_corrupt())) {
            self.ledger.started(claim, &rows)?;
            self.check_saved(&rows, &view)?;
            self.check_migration(&rows, &view)?;
            check_consistent(machine)?;
        }
        if self.clients.keys().any(|other| *other != node && self.sites.zone_of(*other) == zone) {
            view.mark("started on another node");
        }
        let is_replaced = |other: usize| other != node && self.sites.zone_of(other) == zone;
        for (_, last) in self.restorable.iter_mut().filter(|((at, _), _)| is_replaced(*at)) {
            *last = self.last_row.min(*last);
        }
        self.clients.insert(node, Client { pid, claim, final_commits: 0 });
        self.write(pid, cx);
        Ok(())
    }

    /// Checks that a node whose zone was replaced while it was down or paused does not start the
    /// program, unless its query to the other zone has timed out.
    fn check_return(&self, node: usize, claim: Claim, view: &View<'_, Self>) -> Result<(), String> {
        // The ledger of a void run may lack epochs.
        if self.void.is_some() {
            return Ok(());
        }
        let booted = self.booted[&node].max(self.awake[node].1);
        // This zone was promoted after the node had returned, by an operator who accepted the risk.
        let own = &self.ledger.epochs[&claim];
        if own.since >= booted && matches!(own.origin, Origin::Forced | Origin::Kept) {
            return Ok(());
        }
        let is_earlier = |at: SimTime| at.after_us(secs(2)) < booted;
        let is_up = |node: usize| {
            view.machine(node).is_some_and(|it| !it.is_shut_down())
                && is_earlier(self.booted[&node])
        };
        // The node's clock may be 5 % fast.
        let has_waited = view.now() > booted.after_us(ms(ANSWER_WITHIN_MS) * 95 / 100);
        let endpoints = self.zone(self.sites.zone_of(node)).map(|zone| &zone.gates);
        let was_ignored = |zone: usize| {
            let Some(later) = self.zones[zone].claim.filter(|it| *it > claim) else { return false };
            let is_reachable =
                self.assumptions.reliable_links && self.sites.members(zone).all(is_up);
            is_earlier(self.ledger.epochs[&later].since)
                && endpoints.is_some_and(|known| known.contains_key(&later.zone))
                && (is_reachable || !has_waited)
        };
        match (0..self.zones.len()).any(was_ignored) {
            true => Err("a returning zone must ask the others before it starts the program".into()),
            false => Ok(()),
        }
    }

    fn write(&mut self, pid: u64, cx: &mut HostCx<'_, Self>) {
        self.last_row += 1;
        let (row, rng) = (self.last_row, cx.rng());
        let pause_us = rng.below(COMMIT_PAUSE_US) >> rng.below(3);
        let database = row as usize % self.sites.databases.len();
        cx.command_after(pause_us, NodeCommand::Write { pid, database, row });
    }

    fn on_committed(
        &mut self,
        node: usize,
        row: u32,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<(), String> {
        let (view, client) = (cx.view(), self.clients.get_mut(&node).expect("it has started"));
        view.mark("committed");
        let clocks =
            (0..view.nodes()).map(|node| (view.wall(node), view.monotonic(node))).collect();
        self.ledger.acknowledge(client.claim, row, (view.now(), clocks))?;
        client.final_commits += u32::from(view.healed().is_some());
        if client.final_commits < FINAL_COMMITS {
            let pid = client.pid;
            self.write(pid, cx);
        }
        Ok(())
    }

    fn on_report(
        &mut self,
        node: usize,
        report: &Followed,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let zone = self.sites.zone_of(node);
        let (site, machine) = (&self.zones[zone], view.machine(node).expect("it has reported"));
        if report.why == VOID_TICKET {
            return Err("a standby must not report that a valid ticket was revoked".to_owned());
        }
        // A reopened standby counts the silence from its last copy, even after it has lost that.
        let silent_since = report.silent_ms.filter(|since| ![0, *since].contains(&report.at_ms));
        if let Some(since) = silent_since.filter(|_| self.assumptions.steady_clocks) {
            let ms = view.wall(node).0.saturating_sub(since);
            let promise = "a standby reports the primary zone as silent only after a timeout";
            let (timeout, after) = (format_args!("{SILENT_MS} ms"), format_args!("{ms} ms"));
            quorate_sim::ensure(ms >= SILENT_MS, promise, timeout, after)?;
        }
        if site.victim == Some(node) {
            return Ok(());
        }
        let is_complete = report.stands.len() == self.sites.databases.len();
        if !is_complete && self.standbys.get(&node) == Some(&site.claim) {
            return Err("a standby must keep its replica until its zone is promoted".to_owned());
        }
        let Some(claim) = report.claim else { return Ok(()) };
        if claim.epoch > 0 && self.zone(zone).is_some_and(|zone| !zone.owns()) {
            self.standbys.insert(node, site.claim);
        }
        check_consistent(machine)?;
        if !self.assumptions.steady_clocks {
            return Ok(());
        }
        view.mark("standby report checked");
        self.ledger.check_report((node, claim, report.at_ms), &rows(machine))
    }

    fn on_event(
        &mut self,
        node: usize,
        event: NodeEvent,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<(), String> {
        self.observe(node, &cx.view())?;
        match event {
            NodeEvent::Visited => {
                self.visit(node, cx);
                self.check_noticed(node, &cx.view())?;
                let is_acknowledged = |row| self.ledger.is_acknowledged(row);
                self.check_quarantine(node, is_acknowledged, &cx.view())?;
            }
            NodeEvent::Started(pid) => self.on_started(node, pid, cx)?,
            NodeEvent::Committed { row, ok: true, .. } => self.on_committed(node, row, cx)?,
            NodeEvent::Committed { pid, .. } => {
                cx.mark("commit failed");
                let delay_us = cx.rng().below(secs(2));
                cx.command_after(delay_us, NodeCommand::Crash(pid));
            }
            NodeEvent::Followed(report) => self.on_report(node, &report, &cx.view())?,
            NodeEvent::Campaigned(claim, copied) => {
                // A zone that was promoted meanwhile has reused its files, and needs no election.
                let site = &self.zones[self.sites.zone_of(node)];
                let is_intact = site.victim != Some(node) && site.claim < Some(claim);
                if let Some(machine) = cx.view().machine(node).filter(|_| is_intact) {
                    self.ledger.check_lag(
                        (node, self.booted[&node]),
                        (claim, copied),
                        &rows(machine),
                    )?;
                }
            }
            NodeEvent::Promotion(id, outcome) => self.on_outcome(id, &outcome, cx)?,
            NodeEvent::Exited(_, why) => {
                self.on_exited(why)?;
                cx.mark(why);
            }
            NodeEvent::Saving(rows) => self.stops.on_saving(rows),
            NodeEvent::ShutDown => cx.mark("shut down"),
            NodeEvent::LostPower => cx.mark("power failed during a write"),
            NodeEvent::Installed(index, pages) => {
                cx.mark("remedy: backup restored");
                if self.has_lost_all {
                    self.on_restored(index, &pages, u32::MAX);
                }
            }
            NodeEvent::Restoring(index, pages) => {
                cx.mark("restored at a restart");
                // After a crash during the swap, the node does not know the new file.
                self.tampered.insert(node);
                self.on_restored(index, &pages, self.restorable[&(node, index)]);
            }
            NodeEvent::ReplicaDamaged => self.check_damage_report(node)?,
            NodeEvent::ReplicaRefused => {
                self.check_damage_report(node)?;
                self.void = Some("void: the only copy of a restore or a migration was damaged");
            }
            NodeEvent::ReplicaFailed(..) => cx.mark("replica failed"),
            NodeEvent::Notice(notice) => self.on_notice(node, &notice, &cx.view())?,
            NodeEvent::Stores(event) => self.on_store_event(*event, cx)?,
            NodeEvent::Changed(_) => {}
        }
        Ok(())
    }
}

impl System for Deployment {
    type Machine = Node;
    type Op = Op;

    /// With few rounds, one lost link stalls all renewals. With few terms, a replica that is only
    /// behind counts as diverged.
    const FIXED_LIMITS: &[&str] = &["MAX_ROUNDS", "MAX_TURNS"];

    fn nodes(&self) -> usize {
        self.sites.nodes()
    }

    fn id(&self, node: usize) -> NodeId {
        self.sites.id(node)
    }

    fn boot(&self, node: usize) -> Node {
        let faults = if node == 0 && !self.booted.contains_key(&node) {
            let create = |index| (index, FileFault::Replace(Pages::new(index as u32)));
            (0..self.sites.databases.len()).map(create).collect()
        } else {
            let damage = self
                .offline_damage
                .get(&node)
                .filter(|_| self.has_lost_all || self.may_damage(node));
            damage.map_or_default(|(database, damage)| self.faults(*database, *damage))
        };
        Node::new(Arc::clone(&self.sites), node, faults)
    }

    fn restarted(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        self.booted.insert(node, cx.now());
        if self.offline_damage.remove(&node).is_some() {
            self.note_damage_token(self.sites.zone_of(node));
        }
        cx.command_after(ms(1), NodeCommand::Visit);
    }

    fn op(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        self.operate(node, op, cx);
    }

    fn event(&mut self, node: usize, event: NodeEvent, cx: &mut HostCx<'_, Self>) {
        if let Err(violation) = self.on_event(node, event, cx)
            && self.void.is_none()
        {
            cx.fail(violation);
        }
    }

    fn invariant(&mut self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        self.check_capacity(view)?;
        self.check_service(view)?;
        self.observe(node, view).or_else(|violation| self.void.map(drop).ok_or(violation))
    }

    fn converged(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        self.void.map_or_else(|| self.check_converged(view), |_| Ok(()))?;
        self.check_kills_reported()?;
        let is_open = view.machines().any(|(_, node)| node.is_promoting());
        quorate_sim::ensure(!is_open, "every promotion must end", "an outcome", "none")
    }

    fn durable_report(&self, node: usize, view: &View<'_, Self>) -> Vec<(&'static str, String)> {
        let may_crash = self.void.is_none() && self.assumptions.allow_crashes();
        let Some(machine) = view.machine(node).filter(|_| may_crash) else { return Vec::new() };
        let mut report = machine.durable_report();
        // The run may converge while a link is being replaced, which degrades the health for a moment.
        let members = machine.cluster().status().members;
        let mut unreachable = members.iter().filter(|member| !member.reachable);
        if unreachable.any(|member| view.running(self.sites.index(member.node))) {
            report.retain(|(label, _)| *label != crate::server::HEALTH);
        }
        // The operator's last change, or the rollback of one, may still be on its way.
        let latest = self.zones[self.sites.zone_of(node)].revision;
        let is_behind = machine.cluster().registry().revision() < latest;
        if is_behind || view.now() < self.applied_at.after_us(ms(TIMEOUT_MS)) {
            report.retain(|(label, _)| *label != APPLICATIONS);
        }
        report
    }

    fn faults_for(&self, node: usize, view: &View<'_, Self>, rng: &mut Rng) -> Vec<Fault> {
        let others: Vec<usize> = (0..self.nodes()).filter(|other| *other != node).collect();
        let (crash, cut) = (Fault::crash(node), Fault::split(&[node], &others));
        let faults = [crash, cut, Fault::Pause { node, lasts_us: 0 }].into_iter();
        let allowed = match self.assumptions.allow_crashes() && view.now() >= SET_UP {
            true if self.assumptions.reliable_links => 1,
            true => faults.len(),
            false => 0,
        };
        faults
            .take(allowed)
            .map(|it| it.lasting(1 + (rng.below(secs(10)) >> rng.below(8))))
            .collect()
    }

    fn excuse(&self, view: &View<'_, Self>) -> Option<String> {
        self.reason_for_outage(view).map(str::to_owned)
    }

    fn finished(&mut self, view: &View<'_, Self>) -> Result<(), String> {
        self.check_logged()?;
        let Some(why) = self.void else { return self.check_final_rows(view) };
        view.mark(why);
        Ok(())
    }
}
