//! The state to which a deployment returns after each incident, and what that state may cost.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::record::{App, CopyReport};
use quorate_core::apps::zone::Zone;
use quorate_core::supervisor::protocol::REQUEST_TIMEOUT_MS;
use quorate_core::supervisor::{Notice, ReplicaContext, Task};
use quorate_sim::{ensure, require};

use super::world::{Checked, Cost, World, id, index, ownership, zone_id};

/// The time for which an idle deployment is watched, in seconds.
const IDLE_SECONDS: u64 = 6;

impl World {
    /// Ends a drill: the nodes that are down return, and the deployment recovers and comes to rest.
    pub(super) fn settle(&mut self) -> Checked {
        self.revive();
        self.recover(20_000)?;
        self.ledger.is_idle = true;
        // Lost requests time out, and the leases of a dead process expire.
        let rests = self.last_loss.map_or(self.now, |at| at.after_ms(REQUEST_TIMEOUT_MS + 500));
        self.wait((rests.since_us(self.now) / 1_000).max(1_500))?;
        self.recover(10_000)?;
        self.nodes.iter_mut().for_each(|node| node.costs.clear());
        self.wait(IDLE_SECONDS * 1_000)?;
        self.recover(0)?;
        (0..self.nodes.len()).try_for_each(|node| self.check_costs(node))?;
        self.check_log()
    }

    /// Checks that the drill has accounted for every notice, other than the routine ones.
    pub(super) fn check_log(&mut self) -> Checked {
        self.notices.retain(|it| !matches!(it, Notice::InSyncSet { .. } | Notice::Released));
        require("nothing is logged that has not happened", &Vec::new(), &self.notices)
    }

    /// Waits until the nodes that are up have all that they should.
    pub(super) fn recover(&mut self, within_ms: u64) -> Checked {
        let end = self.now.after_ms(within_ms);
        loop {
            let checked = (0..self.sites.len()).try_for_each(|zone| self.check_zone(zone));
            if checked.is_ok() || self.now >= end {
                return checked;
            }
            self.wait(250)?;
        }
    }

    fn live(&self, zone: usize) -> Vec<usize> {
        self.members(zone).into_iter().filter(|node| self.nodes[*node].is_up()).collect()
    }

    /// Returns the nodes of a standby zone that should replicate the primary zone.
    pub(super) fn followers(&self, zone: usize) -> Vec<usize> {
        let record = self.view(zone).app(&self.app).and_then(|app| app.zone.as_ref());
        let is_standby = record.is_some_and(|it| !it.owns() && !it.is_witness());
        let placed =
            self.placed(zone).into_iter().filter(|it| is_standby && self.nodes[*it].is_up());
        placed.take(2).collect()
    }

    fn check_zone(&self, zone: usize) -> Checked {
        let live = self.live(zone);
        let Some(app) = self.view(zone).app(&self.app).filter(|_| !live.is_empty()) else {
            return Ok(());
        };
        let placed = self.placed(zone);
        let count = if app.rests() { placed.len() } else { live.len().min(3) };
        let is_placed =
            placed.len() == count && (app.rests() || placed.iter().all(|it| live.contains(it)));
        ensure(is_placed, "a singleton is placed on live nodes", count, format!("{placed:?}"))?;
        let is_ready =
            self.runner(zone).is_some_and(|node| self.is_ready(node) && placed[0] == node);
        require(
            "the program runs where it is placed, in the primary zone",
            &app.runs(),
            &is_ready,
        )?;
        for node in live {
            self.check_replicas(node, app, app.runs() && placed.contains(&node))?;
            self.check_follower(node)?;
            let told = self.nodes[node].programs.reports.get(&self.app).and_then(Option::as_ref);
            require(
                "the host knows its program's status",
                &self.view(zone).report(&self.app, id(node)),
                &told,
            )?;
            let is_left = |task: &Task| matches!(task, Task::Database(..) | Task::Stage(..));
            self.check(!self.nodes[node].tasks.is_running(is_left), "no task is left over")?;
            let needs_lease = app.zone.as_ref().is_some_and(|it| it.witnessed().is_some());
            let has_lease = self.nodes[node].zone_lease.is_some_and(|end| self.now < end);
            let promise = "a program has a lease from the other zones if its policy needs one";
            self.check(!self.runs_on(node) || has_lease == needs_lease, promise)?;
        }
        let is_over = self.view(zone).stops(&self.app).all(|(_, stop)| stop.is_over);
        self.check(is_over, "no stop is left unfinished")?;
        app.zone.iter().try_for_each(|record| self.check_endpoints(zone, record))
    }

    fn check_endpoints(&self, zone: usize, record: &Zone) -> Checked {
        let primary = usize::from(record.claim.zone.0[0]) - 1;
        let theirs = self.view(primary).app(&self.app).and_then(|app| app.zone.as_ref());
        let Some(theirs) = theirs.filter(|_| zone != primary) else { return Ok(()) };
        require("the zones agree on the primary zone", &record.claim, &theirs.claim)?;
        let pairs = [(record, primary), (theirs, zone)];
        pairs.into_iter().take(if record.is_witness() { 1 } else { 2 }).try_for_each(
            |(record, other)| {
                let gates = record.gates.get(&zone_id(other)).into_iter().flatten();
                let known: Vec<usize> = gates.map(|gate| index(gate.node.0)).collect();
                require("a zone's endpoints are its live nodes", &self.live(other), &known)
            },
        )
    }

    fn check_replicas(&self, node: usize, app: &App, is_wanted: bool) -> Checked {
        let host = &self.nodes[node];
        let wanted: Vec<_> = app.definition.database.keys().filter(|_| is_wanted).collect();
        require(
            "replicas are open where they are needed",
            &wanted,
            &host.replicas.keys().collect(),
        )?;
        self.check(
            !is_wanted || self.runs_on(node) || self.is_queued(node),
            "a standby is queued",
        )?;
        for database in app.definition.database.keys() {
            let replicas = Replicas::of(self.view(host.zone), &self.app, database);
            let owners = if self.runs_on(node) { ownership() } else { Vec::new() };
            let report =
                is_wanted.then(|| CopyReport { ownership: owners, ..CopyReport::default() });
            require(
                "open replicas report, and no others",
                &report.as_ref(),
                &replicas.report(id(node)),
            )?;
            let Some(replica) = host.replicas.get(database) else { continue };
            let mut peers: BTreeSet<_> = self.placed(host.zone).into_iter().map(id).collect();
            require("the placed nodes are in sync", &peers, &replicas.in_sync().collect())?;
            peers.remove(&id(node));
            let owners = if self.runs_on(node) { Vec::new() } else { ownership() };
            let context = Some(ReplicaContext { peers, ownership: owners });
            require(
                "a replica knows its peers, and the primary's owner",
                &context,
                &replica.context,
            )?;
            let is_complete = self.ledger.is_complete(database, host.disk.head(database), u64::MAX);
            self.check(is_complete, "an in-sync replica has every acknowledged commit")?;
        }
        Ok(())
    }

    fn check_follower(&self, node: usize) -> Checked {
        let host = &self.nodes[node];
        let follows = self.followers(host.zone).contains(&node);
        let found = [host.disk.standby.is_some(), self.followed(node).is_some()];
        require(
            "the first two nodes of a standby zone replicate, and no others",
            &[follows; 2],
            &found,
        )?;
        let record = self.record(host.zone);
        let may_be_marked = record.zone.as_ref().is_some_and(|it| !it.owns());
        self.check(
            may_be_marked || !host.disk.is_marked,
            "a primary zone has no standby replicas",
        )?;
        let Some(report) = self.followed(node) else { return Ok(()) };
        let is_current = report.is_current(self.wall_ms()) && report.why.is_empty();
        let is_right = report.claim == Some(self.zone(host.zone).claim);
        ensure(
            is_current && is_right,
            "a standby is current",
            "no problem",
            format!("{report:?}"),
        )?;
        let primary = self.view(usize::from(self.zone(host.zone).claim.zone.0[0]) - 1);
        let sets = record.definition.database.keys().filter_map(|it| primary.synced(&self.app, it));
        let token = sets.map(|it| it.token).max().unwrap_or(0);
        require("a standby knows which primary it has copied", &Some(token), &report.token)?;
        let owners =
            record.definition.database.keys().map(|it| (it.clone(), ownership())).collect();
        require("a standby's files have the original's owner", &owners, &host.disk.owners)?;
        self.check(host.disk.saved.is_some(), "a standby saves its report")
    }

    fn check_costs(&self, node: usize) -> Checked {
        let host = &self.nodes[node];
        let watches = host.membership.watches.len();
        ensure(
            watches <= 3,
            "a node watches the registry and its locks once",
            "3 watches",
            watches,
        )?;
        self.budget(node).into_iter().try_for_each(|(cost, range)| {
            let actual = format!("{} on node {node}", host.cost(cost));
            let expected = format!("{range:?} of {cost:?} in {IDLE_SECONDS} s");
            ensure(
                range.contains(&host.cost(cost)),
                "an idle node does only its routine work",
                expected,
                actual,
            )
        })
    }

    /// Returns how much of each kind of work an idle node does.
    fn budget(&self, node: usize) -> Vec<(Cost, RangeInclusive<u64>)> {
        let host = &self.nodes[node];
        let app = self.view(host.zone).app(&self.app);
        let zone = app.and_then(|app| app.zone.as_ref());
        // "About once a second", for this many partners.
        let each_second = |count: u64| count * (IDLE_SECONDS - 2)..=count * (IDLE_SECONDS + 1);
        let follows = u64::from(self.followers(host.zone).contains(&node));
        let owns = zone.is_some_and(Zone::owns);
        let others = zone.map_or(0, |it| it.gates.len() as u64);
        let announces = owns && self.placed(host.zone).first() == Some(&node);
        let shares = app
            .and_then(|it| it.definition.zones.as_ref())
            .is_some_and(|it| !it.services.is_empty());
        let imports = shares && self.live(host.zone).first() == Some(&node);
        let peers = zone.filter(|_| imports).map_or(0, |it| it.peers().count() as u64);
        let witness = zone.and_then(|it| it.witness);
        let has_leases = witness.is_some();
        let rounds = witness.map_or(0, |it| IDLE_SECONDS * 1_000 / it.terms.renewal_ms() + 1);
        let endpoints =
            zone.filter(|_| has_leases).map_or(0, |it| it.gates.values().flatten().count() as u64);
        let pollers = (0..self.sites.len()).map(|it| self.followers(it).len() as u64).sum::<u64>();
        let polled = if owns { pollers * (IDLE_SECONDS + 1) } else { 0 };
        let databases = host.replicas.len() as u64;
        // A read for each request that is served and each round of the witness's protocol, in a few pages.
        let reads = if zone.is_some() {
            (4 * (IDLE_SECONDS + 1) + rounds) * self.nodes.len() as u64
        } else {
            0
        };
        vec![
            (Cost::Write, 0..=2 * follows + if has_leases && !owns { rounds } else { 0 }),
            (Cost::Read, 0..=reads),
            (Cost::Renewal, 0..=3 * 4 + 1),
            (Cost::Watch, 0..=0),
            (Cost::Wakeup, 0..=8 * IDLE_SECONDS + 25 * polled),
            (Cost::Probe, databases..=2 * databases),
            (Cost::Sample, 0..=follows * (IDLE_SECONDS + 1) + 25 * polled),
            (Cost::Poll, each_second(follows)),
            (Cost::Greeting, each_second(if announces { others } else { 0 })),
            (Cost::Vote, 0..=endpoints * (rounds + rounds / 3)),
            (Cost::Import, each_second(peers)),
            (Cost::Heartbeat, 0..=0),
            (Cost::Fetch, 0..=0),
            (Cost::Save, follows..=2 * follows),
            (Cost::Other, 0..=0),
        ]
    }
}
