//! What happens to files behind a node's back, and which promises still hold afterwards.

use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::values::Name;
use quorate_core::machine::sorted::SortedSet;
use quorate_core::supervisor::registry::in_sync;
use quorate_sim::{HostCx, View};
use serde::{Deserialize, Serialize};

use super::Deployment;
use crate::node::disk::FileFault;
use crate::node::disk::pages::Pages;
use crate::node::host::NodeCommand;
use crate::node::replica::SimulatedDatabase;
use crate::node::sites::WITNESS;

/// The origin of a database that has nothing to do with the application.
const FOREIGN: u32 = 99;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Damage {
    Delete,
    OlderCopy,
    /// A copy that lacks only the last commit.
    PreviousCopy,
    Foreign,
    Wipe,
    WipeAndForeign,
    Corrupt(usize),
    /// The replica's log becomes unreadable.
    Log,
    OlderLog,
    /// The node's directory is restored from a snapshot of its machine.
    OlderDirectory,
    /// The replica's record fails its checksum or is deleted.
    StateFile(usize),
    /// The disk completes nothing for this many milliseconds, or until the node restarts.
    Hang(u64),
}

/// The operator's changes to the database of the stopped application. All are made on one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Migration {
    node: usize,
    /// The row that was added, until a program starts.
    row: Option<u32>,
    /// Whether the program must find the row, unless a node goes down first.
    pub(super) is_promised: bool,
    /// Whether its command has failed, so that the program must never find the row.
    is_undone: bool,
}

impl Deployment {
    pub(super) fn damage(&mut self, database: usize, damage: Damage, cx: &mut HostCx<'_, Self>) {
        let (node, zone) = (cx.node(), self.sites.zone_of(cx.node()));
        if !self.may_damage(node) {
            return;
        }
        let is_standby = self.zone(zone).is_some_and(|zone| !zone.owns());
        cx.mark(if is_standby { "standby damaged" } else { "damaged" });
        self.zones[zone].victim = Some(node);
        self.zones[zone].has_standby_damage |= is_standby;
        self.note_damage_token(zone);
        self.migration.iter_mut().for_each(|migration| migration.is_promised = false);
        if let Damage::Hang(ms) = damage {
            if cx.command(NodeCommand::HangDisk(ms)) {
                cx.mark("disk hung");
            }
            return;
        }
        if !matches!(damage, Damage::Delete | Damage::Wipe) {
            self.tampered.insert(node);
        }
        if !cx.view().running(node) {
            self.offline_damage.insert(node, (database, damage));
        }
        for (index, fault) in self.faults(database, damage) {
            cx.command(NodeCommand::Damage(index, fault));
        }
    }

    pub(super) fn fail_io(&mut self, skipped: u8, count: u8, cx: &mut HostCx<'_, Self>) {
        self.flaky.insert(cx.node());
        let index = usize::from(skipped) % self.sites.databases.len();
        cx.command(NodeCommand::Damage(index, FileFault::Errors { skipped, count }));
    }

    pub(super) fn note_damage_token(&mut self, zone: usize) {
        let site = &mut self.zones[zone];
        let sets = self
            .sites
            .databases
            .iter()
            .filter_map(|it| site.records.synced(&self.sites.singleton, it));
        site.damage_token = sets.map(|set| set.token).max();
    }

    /// Deletes a database on every node, if all are down.
    pub(super) fn lose_all(&mut self, database: usize, view: &View<'_, Self>) {
        let (app, name) = (&self.sites.singleton, &self.sites.databases[database]);
        if view.machines().next().is_none() && self.zones[0].records.synced(app, name).is_some() {
            self.has_lost_all = true;
            self.offline_damage =
                (0..view.nodes()).map(|it| (it, (database, Damage::Delete))).collect();
        }
    }

    /// Returns whether another node has what `node` would lose, and is never damaged.
    pub(super) fn may_damage(&self, node: usize) -> bool {
        let zone = self.sites.zone_of(node);
        let is_redundant = match self.zone(zone).filter(|zone| !zone.owns()) {
            Some(standby) => {
                zone != WITNESS && standby.wants.is_none() && standby.elected.is_none()
            }
            None => self.has_replicas_beside(node),
        };
        is_redundant && !self.has_lost_all && self.zones[zone].victim.is_none_or(|it| it == node)
    }

    pub(super) fn has_replicas_beside(&self, node: usize) -> bool {
        let records = &self.zones[self.sites.zone_of(node)].records;
        self.sites.databases.iter().all(|database| {
            let set = records.synced(&self.sites.singleton, database);
            set.is_some_and(|set| set.members.iter().any(|member| member.0 != self.sites.id(node)))
        })
    }

    /// With `copies = 1`, a write from before the damage may still make that node the only member.
    pub(super) fn on_set_changed(&mut self, zone: usize, database: &Name) {
        let site = &self.zones[zone];
        if let Some(set) = site.records.synced(&self.sites.singleton, database)
            && let Some(victim) = site.victim
            && self.sites.copies == 1
            && set.members.iter().all(|member| member.0 == self.sites.id(victim))
            && set.token > 0
            && Some(set.token) <= site.damage_token
        {
            self.void = Some("void: the damaged node became the only in-sync replica");
        }
    }

    pub(super) fn faults(&self, database: usize, damage: Damage) -> Vec<(usize, FileFault)> {
        let all =
            |fault: FileFault| (0..self.sites.databases.len()).map(move |it| (it, fault.clone()));
        let foreign = FileFault::Replace(Pages::new(FOREIGN));
        let fault = match damage {
            Damage::Wipe => return all(FileFault::Wipe).collect(),
            Damage::WipeAndForeign => return all(FileFault::Wipe).chain(all(foreign)).collect(),
            Damage::Delete => FileFault::Delete,
            Damage::Foreign => foreign,
            Damage::Corrupt(page) => FileFault::Corrupt(page),
            Damage::OlderCopy => FileFault::Overwrite(self.backup(database)),
            Damage::PreviousCopy => FileFault::UndoCommit,
            Damage::Log => FileFault::DamageLog,
            Damage::OlderLog => FileFault::RevertLog,
            Damage::OlderDirectory => return self.reversions(),
            Damage::StateFile(pick) => FileFault::DamageState(pick),
            Damage::Hang(_) => return Vec::new(),
        };
        vec![(database, fault)]
    }

    /// Only the first zone is reverted.
    fn reversions(&self) -> Vec<(usize, FileFault)> {
        let revert = |(index, name)| {
            let set = self.zones[0].records.synced(&self.sites.singleton, name)?;
            Some((index, FileFault::RevertDirectory(in_sync(set.clone()))))
        };
        self.sites.databases.iter().enumerate().filter_map(revert).collect()
    }

    /// Crashes and power failures must cost a replica nothing. A repair from the others would hide a missing
    /// fsync, until the day on which they crash too.
    pub(super) fn check_damage_report(&self, node: usize) -> Result<(), String> {
        let is_victim = self.zones[self.sites.zone_of(node)].victim == Some(node);
        // An error can keep a rebuilt replica from replacing its outdated file.
        let is_affected = is_victim || self.tampered.contains(&node) || self.flaky.contains(&node);
        match is_affected || self.has_unmounted || self.has_lost_all {
            true => Ok(()),
            false => {
                Err("a replica that nobody has touched must not be lost or damaged".to_owned())
            }
        }
    }

    pub(super) fn backup(&self, database: usize) -> Pages {
        self.backups.get(&database).cloned().unwrap_or_else(|| Pages::new(database as u32))
    }

    pub(super) fn prepare_restore(&mut self, database: usize, cx: &mut HostCx<'_, Self>) {
        let (node, app) = (cx.node(), &self.sites.singleton);
        let report = self.zones[self.sites.zone_of(node)].records.report(app, self.sites.id(node));
        if let Some(token) = report.and_then(|it| it.token)
            && self.running(&cx.view()).any(|(at, _)| at == node)
        {
            self.restorable.insert((node, database), u32::MAX);
            self.migration.iter_mut().for_each(|migration| migration.is_promised = false);
            cx.command(NodeCommand::PrepareRestore(database, self.backup(database), token));
        }
    }

    /// Checks a start against the mark of a restore. A start that began before the mark has an
    /// earlier build, and the restore restarts it.
    pub(super) fn check_not_restoring(&self, node: usize) -> Result<(), String> {
        let site = &self.zones[self.sites.zone_of(node)];
        let report = site.records.report(&self.sites.singleton, self.sites.id(node));
        match site.restoring_since.zip(report).is_some_and(|(since, it)| it.build >= since) {
            true => Err("a program must not start from partly restored databases".to_owned()),
            false => Ok(()),
        }
    }

    /// Withdraws the promise for the rows up to `last` that a restored database lacks.
    pub(super) fn on_restored(&mut self, database: usize, pages: &Pages, last: u32) {
        let (count, kept) = (self.sites.databases.len(), pages.rows());
        let is_lost = |row| row <= last && row as usize % count == database && !kept.contains(&row);
        self.ledger.forget(is_lost);
    }

    /// Checks that the node can still notice any file that was overwritten under it.
    pub(super) fn check_noticed(&self, node: usize, view: &View<'_, Self>) -> Result<(), String> {
        let mut databases = view.machine(node).into_iter().flat_map(|it| &it.databases);
        match self.tampered.contains(&node) && databases.any(SimulatedDatabase::has_hidden_change) {
            true => Err("a replica whose file was overwritten must not go on unnoticed".to_owned()),
            false => Ok(()),
        }
    }

    /// Adds a row by hand, as the manual describes: on an in-sync node, once the application has
    /// stopped.
    pub(super) fn migrate(&mut self, cx: &mut HostCx<'_, Self>) {
        let (node, view, row) = (cx.node(), cx.view(), self.last_row + 1);
        let index = row as usize % self.sites.databases.len();
        let (site, app, name) =
            (&self.zones[0], &self.sites.singleton, &self.sites.databases[index]);
        let is_in_sync =
            |of: &Name| Replicas::of(&site.records, app, of).is_in_sync(self.sites.id(node));
        let is_ready = self.app(0).is_some_and(|app| app.stopped)
            && site.records.copies(app, name).next().is_none()
            && self.sites.databases.iter().all(is_in_sync)
            && view.machine(node).is_some_and(|it| it.databases[index].is_closed_cleanly())
            && site.victim != Some(node)
            // A primary's replica that failed before the stop counts as changed by hand too, and
            // the operator would have to choose.
            && self.flaky.iter().filter_map(|it| view.machine(*it)).all(|it| it.databases.iter().all(|it| it.is_closed_cleanly() && !it.is_edited()))
            && self.migration.is_none_or(|earlier| earlier.node == node && earlier.row.is_none());
        if is_ready {
            // An unacknowledged commit that only the last primary has wins over the migration.
            let contents = |node| view.machine(node)?.databases[index].contents();
            let primary = Replicas::of(&site.records, app, name).primary();
            let is_level = (0..view.nodes())
                .filter(|other| Some(self.sites.id(*other)) == primary)
                .all(|primary| contents(primary) == contents(node));
            let is_promised = self.assumptions.reliable_links
                && site.victim.is_none()
                && !self.has_unmounted
                && is_level;
            let fault = match cx.rng().below(4) {
                0 | 1 => FileFault::Migrate(row),
                kind => FileFault::DeclareMigration { row, fails: kind == 2 },
            };
            let is_undone = matches!(fault, FileFault::DeclareMigration { fails: true, .. });
            let is_promised = is_promised && !self.flaky.contains(&node);
            self.migration = Some(Migration { node, row: Some(row), is_promised, is_undone });
            self.last_row = row;
            self.tampered.insert(node);
            cx.command(NodeCommand::Damage(index, fault));
        }
    }

    /// Adds a row that bypasses the commit gate, and so is never acknowledged.
    pub(super) fn write_by_hand(&mut self, cx: &mut HostCx<'_, Self>) {
        if self.running(&cx.view()).any(|(node, _)| node == cx.node()) {
            self.last_row += 1;
            let index = self.last_row as usize % self.sites.databases.len();
            cx.mark("manual write");
            cx.command(NodeCommand::Damage(index, FileFault::WriteByHand(self.last_row)));
        }
    }

    /// Checks that the first program after a migration has found it among its `rows`.
    pub(super) fn check_migration(
        &mut self,
        rows: &SortedSet<u32>,
        view: &View<'_, Self>,
    ) -> Result<(), String> {
        let Some(migration) = &mut self.migration else { return Ok(()) };
        let is_up = |node| {
            view.deaths(node) == 0 && view.machine(node).is_some_and(|it| !it.is_shut_down())
        };
        match migration.row.take() {
            Some(row) if migration.is_undone && rows.contains(&row) && migration.is_promised => {
                return Err(format!("a failed migration must be undone: row {row} is there"));
            }
            Some(_) if migration.is_undone => view.mark("started after a failed migration"),
            Some(row) if rows.contains(&row) => view.mark("started after a migration"),
            Some(row) if migration.is_promised && (0..view.nodes()).all(is_up) => {
                return Err(format!(
                    "a program must start with the offline migration: row {row} is missing"
                ));
            }
            _ => {}
        }
        Ok(())
    }
}
