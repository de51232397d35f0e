//! What must hold once the faults have ended.

use quorate_core::apps::definition::STANDBYS;
use quorate_core::apps::service::SERVICES;
use quorate_core::apps::service::catalog::{Catalog, Filter};
use quorate_core::apps::zone::Zone;
use quorate_core::cluster::Health;
use quorate_core::registry::{Query, Reply};
use quorate_sim::{View, require, violated};

use super::{Deployment, FINAL_COMMITS, rows};
use crate::node::host::Node;
use crate::node::ledger::{Epoch, Origin};
use crate::node::replica::SimulatedDatabase;
use crate::node::sites::{POOL_SIZE, WITNESS};

/// Number of nodes of a standby zone that have a replica.
const FOLLOWERS: usize = 2;

impl Deployment {
    pub(super) fn check_converged(&self, view: &View<'_, Self>) -> Result<(), String> {
        let running: Vec<_> = self.running(view).collect();
        let [(primary, client)] = running[..] else {
            return Err(format!("exactly one program must run, not {}", running.len()));
        };
        if client.final_commits < FINAL_COMMITS {
            return Err("the program's commits must succeed".to_owned());
        }
        let moved = self.app(0).and_then(|app| app.moved).filter(|_| self.sites.only_moves);
        let target = moved.map_or(primary, |it| self.sites.index(it.to.0));
        require("a planned move ends on the chosen node", &target, &primary)?;
        // The program's lease outlasts an election.
        if view.machines().any(|(_, node)| node.cluster().status().health == Health::Leaderless) {
            return Err("every member must know a leader".to_owned());
        }
        for zone in 0..self.zones.len() {
            self.check_zone(zone, primary, view)?;
            self.check_stores(zone, view)?;
            self.check_discovery(zone, primary, view)?;
        }
        self.check_versions(view)?;
        self.check_deploys(view)?;
        let Some(pool) = &self.sites.pool else { return Ok(()) };
        let instances = view.machines().filter_map(|(at, it)| it.process(pool, view.monotonic(at)));
        if instances.count() != POOL_SIZE as usize {
            return Err("a pool must have its number of instances".to_owned());
        }
        Ok(())
    }

    fn check_discovery(
        &self,
        zone: usize,
        primary: usize,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let node =
            view.machine(self.sites.members(zone).start).filter(|_| self.sites.zones.is_some());
        let list =
            Query::List { prefix: SERVICES.into(), after: None, limit: u32::MAX, keys_only: false };
        let Some(Ok(Reply::Items { items, .. })) =
            node.map(|it| it.cluster().registry().query(&list))
        else {
            return Ok(());
        };
        let catalog = Catalog::load(0, items.iter().map(|it| (it.key.to_vec(), it.value.to_vec())));
        let found: Vec<_> = catalog.find(&Filter::default()).map(|it| it.instance.node.0).collect();
        if found.len() == items.len()
            && found == Vec::from_iter((zone != WITNESS).then(|| self.sites.id(primary)))
        {
            return Ok(());
        }
        let promise = "each zone but the witness lists a shared service where it runs";
        let actual = format!("zone {zone} has {} records, for the nodes {found:?}", items.len());
        Err(violated(promise, format!("one instance, on node {primary}"), actual))
    }

    fn check_zone(&self, zone: usize, primary: usize, view: &View<'_, Self>) -> Result<(), String> {
        let (home, records) = (self.sites.zone_of(primary), &self.zones[zone].records);
        if self.app(zone).is_none_or(|app| app.stopped) {
            return Err("every zone must have the application, and have it started".to_owned());
        }
        if let Some(record) = self.zone(zone) {
            if Some(record.claim) != self.zones[home].claim {
                return Err("all zones must know the primary zone".to_owned());
            }
            if record.wants.is_some() || record.gives.is_some() || record.elected.is_some() {
                return Err("no handover or election must be pending".to_owned());
            }
            let has_witness = self.zones.len() > WITNESS;
            let needs_leases = has_witness || self.sites.zones.is_some();
            if needs_leases
                && (record.witnessed().is_none() || record.is_fail_safe() == has_witness)
            {
                return Err("the partition policy must be in effect".to_owned());
            }
        }
        let replicas = match zone {
            WITNESS => 0,
            _ if zone == home => self.sites.sizes[zone].min(1 + STANDBYS),
            _ => self.sites.sizes[zone].min(FOLLOWERS),
        };
        let files = |node: usize| {
            let databases = view.machine(node).into_iter().flat_map(|it| &it.databases);
            databases.map(SimulatedDatabase::contents)
        };
        // Without a scrub, nothing reads a replica's pages until it is reopened, copied or takes over.
        let is_equal = |node: usize| {
            let is_rotten =
                || !self.sites.scrubs && files(node).flatten().any(|it| it.is_corrupt());
            files(node).eq(files(primary))
                || self.zones[zone].victim == Some(node) && is_rotten()
                || view.machine(node).is_some_and(Node::is_hung_for_good)
        };
        let placed = records.table(&self.sites.singleton).iter().take(replicas);
        if placed.filter(|id| is_equal(self.sites.index(id.0))).count() == replicas {
            return Ok(());
        }
        let kind = if zone == home { "replicas" } else { "standby replicas" };
        Err(format!("all {kind} must equal the primary's databases"))
    }

    pub(super) fn reason_for_outage(&self, view: &View<'_, Self>) -> Option<&'static str> {
        let is_alone = |zone: usize| {
            // A promotion starts from a single replica.
            let owns = self.zone(zone).is_some_and(Zone::owns) && self.sites.sizes[zone] > 1;
            owns && self.zones[zone].victim.is_some_and(|node| !self.has_replicas_beside(node))
        };
        if view.machines().any(|(_, node)| node.is_shut_down()) {
            return Some("a node was shut down and not restarted");
        }
        (0..self.zones.len()).any(is_alone).then_some("the only in-sync replica is damaged")
    }

    /// Checks that without crashes and damage, only a file with rows of its own is quarantined.
    pub(super) fn check_quarantine(
        &self,
        node: usize,
        is_live: impl Fn(u32) -> bool,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let is_lossless = |it: &Epoch| matches!(it.origin, Origin::First | Origin::Handover);
        // After a handover, a replica that was not a follower is compared with an unrelated history.
        let is_calm = (self.zones.len() == 1 || self.sites.sizes.iter().all(|size| *size == 1))
            && self.ledger.epochs.values().all(is_lossless)
            && self.zones.iter().all(|zone| zone.victim.is_none())
            && !self.has_unmounted
            && self.restorable.is_empty()
            && (0..view.nodes()).all(|node| view.deaths(node) == 0);
        let databases = view.machine(node).into_iter().flat_map(|it| &it.databases);
        let mut files = databases.flat_map(SimulatedDatabase::quarantined_rows);
        if is_calm && files.any(|rows| rows.into_iter().all(&is_live)) {
            return Err("a database must not be quarantined without a cause".to_owned());
        }
        Ok(())
    }

    pub(super) fn check_final_rows(&self, view: &View<'_, Self>) -> Result<(), String> {
        let (primary, client) = self.running(view).next().expect("the deployment has converged");
        let live = view.machine(primary).map_or_default(rows);
        self.ledger.check_rows(client.claim, &live)?;
        if !self.ledger.missing(&live).is_empty() {
            view.mark("lost rows are quarantined");
        }
        for node in 0..view.nodes() {
            self.check_quarantine(node, |row| live.contains(&row), view)?;
        }
        // A former primary zone may have had the only copy of such rows.
        if self.zones.iter().any(|zone| zone.has_standby_damage && zone.claim.is_some()) {
            return Ok(());
        }
        let kept = |node: &Node| {
            let quarantined = node.databases.iter().flat_map(SimulatedDatabase::quarantined_rows);
            quarantined.flatten().chain(rows(node)).collect::<Vec<_>>()
        };
        match &self.ledger.missing(&view.machines().flat_map(|(_, it)| kept(it)).collect())[..] {
            [] => Ok(()),
            lost => Err(format!("rows that a promotion loses must be quarantined: {lost:?}")),
        }
    }
}
