//! The operator: sets the deployment up, issues commands at any time, damages files, and applies the
//! manual's remedies once the faults have ended.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::{App, Key, Moved, View};
use quorate_core::apps::words::{Id, Name};
use quorate_core::apps::zone::{Claim, Gate, Zone, ZoneId};
use quorate_core::cluster::{Request, Seat};
use quorate_core::registry::{Query, Reply};
use quorate_core::supervisor::registry::write_app;
use quorate_core::supervisor::zones::promotion::Outcome;
use quorate_sim::{HostCx, ms, secs};
use serde::{Deserialize, Serialize};

use super::Deployment;
use crate::node::disk::FileFault;
use crate::node::disk::pages::Pages;
use crate::node::host::NodeCommand;
use crate::node::ledger::Origin;
use crate::node::sites::{TERMS, WITNESS, node_id};

/// The origin of a database that has nothing to do with the application.
const FOREIGN: u32 = 99;
/// Time for which the operator waits for a pending promotion to complete, in microseconds.
const PATIENCE_US: u64 = secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    Promote {
        is_confirmed: bool,
        lossless: bool,
    },
    Stop,
    Start,
    /// Moves the singleton to the node on which the command is given.
    Move,
    /// Applies the definition again as a new build, which restarts the program.
    Apply,
    Shutdown,
    CrashPrograms,
    /// Copies the node's databases, for [`Damage::OlderCopy`].
    Backup,
    Damage(usize, Damage),
    /// Hides the files of a stopped application.
    Unmount,
    Mount,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Damage {
    Delete,
    OlderCopy,
    Foreign,
    Wipe,
    WipeAndForeign,
    Corrupt(usize),
}

/// A promotion that may still take effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingPromotion {
    pub(super) zone: usize,
    is_confirmed: bool,
    lossless: bool,
    /// The zone's last claim when the command was given.
    after: Option<Claim>,
}

impl PendingPromotion {
    pub(super) fn is_forced(&self) -> bool {
        self.is_confirmed && !self.lossless
    }
}

/// Changes an application's record, unless the node's registry is stale.
fn edit(name: &Name, cx: &mut HostCx<'_, Deployment>, change: impl FnOnce(&mut App, u64)) {
    let Some(machine) = cx.view().machine(cx.node()) else { return };
    let get = Query::Get { key: Key::App(name.clone()).text().into() };
    let registry = machine.cluster.registry();
    let Ok(Reply::Value { item: Some(item), .. }) = registry.query(&get) else { return };
    let mut records = View::default();
    records.take(&item.key, Some(&item.value));
    let mut app = records.app(name).expect("the record is valid").clone();
    change(&mut app, registry.revision());
    cx.command(NodeCommand::Ask(Request::Change(write_app(&app, item.mod_revision, None))));
}

fn create(definition: Definition, zone: Option<Zone>, cx: &mut HostCx<'_, Deployment>) {
    let app = App { definition, build: 1, stopped: false, moved: None, zone };
    cx.command(NodeCommand::Ask(Request::Change(write_app(&app, 0, None))));
}

impl Deployment {
    pub(super) fn operate(&mut self, node: usize, op: Op, cx: &mut HostCx<'_, Self>) {
        let (singleton, machine) = (&self.sites.singleton, cx.view().machine(node));
        match op {
            Op::Promote { is_confirmed, lossless } => self.promote(is_confirmed, lossless, cx),
            Op::Stop => edit(singleton, cx, |app, _| app.stopped = true),
            Op::Start => edit(singleton, cx, |app, _| app.stopped = false),
            Op::Move => {
                edit(singleton, cx, |app, at| {
                    app.moved = Some(Moved { to: Id(node_id(node)), at });
                });
            }
            Op::Apply => {
                for name in self.sites.pool.iter().chain([singleton]) {
                    edit(name, cx, |app, revision| app.build = revision);
                }
            }
            Op::Shutdown => drop(cx.command(NodeCommand::Shutdown)),
            Op::CrashPrograms => {
                let (apps, now) =
                    (self.sites.pool.iter().chain([singleton]), cx.view().monotonic(node));
                for pid in apps.filter_map(|app| machine?.process(app, now)).collect::<Vec<_>>() {
                    cx.command(NodeCommand::Crash(pid));
                }
            }
            Op::Backup => {
                let files = machine.iter().flat_map(|it| it.databases.iter().enumerate());
                self.backups.extend(files.filter_map(|(index, it)| Some((index, it.contents()?))));
            }
            Op::Unmount | Op::Mount => {
                let fault = if op == Op::Mount { FileFault::Mount } else { FileFault::Unmount };
                for index in 0..self.sites.databases.len() {
                    cx.command(NodeCommand::Damage(index, fault.clone()));
                }
            }
            // The guarantees do not cover a file that is changed under its running program.
            Op::Damage(..)
                if !self.may_damage(node) || machine.is_some_and(|it| it.holds_lock()) => {}
            Op::Damage(database, damage) => {
                self.zones[self.sites.zone_of(node)].victim = Some(node);
                cx.mark("damaged");
                if !cx.view().running(node) {
                    self.offline_damage.insert(node, (database, damage));
                }
                for (index, fault) in self.faults(database, damage) {
                    cx.command(NodeCommand::Damage(index, fault));
                }
            }
        }
    }

    /// Returns whether every database has an in-sync replica on a node that is never damaged.
    pub(super) fn may_damage(&self, node: usize) -> bool {
        let zone = self.sites.zone_of(node);
        self.zones[zone].victim.is_none_or(|victim| victim == node)
            && self.app(zone).is_some_and(|app| app.zone.as_ref().is_none_or(Zone::owns))
            && self.has_replicas_beside(node)
    }

    pub(super) fn has_replicas_beside(&self, node: usize) -> bool {
        let records = &self.zones[self.sites.zone_of(node)].records;
        self.sites.databases.iter().all(|database| {
            let set = records.synced(&self.sites.singleton, database);
            set.is_some_and(|set| set.members.iter().any(|member| member.0 != node_id(node)))
        })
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
            Damage::OlderCopy => {
                let backup = self.backups.get(&database).cloned();
                FileFault::Overwrite(backup.unwrap_or_else(|| Pages::new(database as u32)))
            }
        };
        vec![(database, fault)]
    }

    fn promote(&mut self, is_confirmed: bool, lossless: bool, cx: &mut HostCx<'_, Self>) {
        self.last_promotion += 1;
        let (id, zone) = (self.last_promotion, self.sites.zone_of(cx.node()));
        if cx.command(NodeCommand::Promote { id, is_confirmed, lossless }) {
            let after = self.zones[zone].claim;
            self.promotions.insert(id, PendingPromotion { zone, is_confirmed, lossless, after });
        }
    }

    pub(super) fn on_outcome(
        &mut self,
        id: u64,
        outcome: &Outcome,
        cx: &mut HostCx<'_, Self>,
    ) -> Result<(), String> {
        let PendingPromotion { zone, is_confirmed, lossless, after } = self.promotions[&id];
        cx.mark(match outcome {
            // Its write may still be applied.
            Outcome::Failed(_) => return Ok(()),
            Outcome::Promoted => "promotion succeeded",
            Outcome::Preview(_) => "promotion previewed",
            Outcome::NotLossless(_) => "lossless promotion refused",
            Outcome::Cancelled(_) => "handover cancelled",
            _ => "promotion refused",
        });
        self.promotions.remove(&id);
        let own = self.zone(zone).map(|zone| zone.own);
        let has_effect = self.ledger.epochs.iter().any(|(claim, epoch)| {
            let is_new = Some(claim.zone) == own && Some(*claim) > after;
            is_new && (!lossless || epoch.origin == Origin::Handover)
        });
        if *outcome == Outcome::Promoted && !(is_confirmed && has_effect) {
            return Err("a promotion that reports success must have had its effect".to_owned());
        }
        // These outcomes suggest `--yes`, and the operator often follows the advice.
        let is_refused = matches!(outcome, Outcome::NotLossless(_) | Outcome::Cancelled(_));
        if is_refused && cx.view().healed().is_none() && cx.rng().below(2) == 0 {
            self.promote(true, false, cx);
        }
        Ok(())
    }

    /// Looks at a node, and arranges for the next visit.
    pub(super) fn visit(&mut self, node: usize, cx: &mut HostCx<'_, Self>) {
        let zone = self.sites.zone_of(node);
        let is_first = node == self.sites.members(zone).start;
        let is_set_up = !is_first || self.set_up(zone, cx);
        if cx.view().healed().is_some() {
            self.apply_remedies(node, is_first, cx);
        }
        cx.command_after(ms(if is_set_up { 1_000 } else { 100 }), NodeCommand::Visit);
    }

    /// Takes the next step of `cluster init`, `cluster add`, `app apply`, and `zone follow` or
    /// `zone witness`. Returns whether none is left.
    fn set_up(&self, zone: usize, cx: &mut HostCx<'_, Self>) -> bool {
        let Some(machine) = cx.view().machine(cx.node()) else { return false };
        let Some(cluster) = machine.cluster.id() else { return !cx.command(NodeCommand::Init) };
        let view = cx.view();
        let is_outside =
            |node: &usize| view.machine(*node).is_some_and(|it| it.cluster.id().is_none());
        if let Some(node) = self.sites.members(zone).find(is_outside) {
            let add = Request::Add { node: node_id(node), seat: Seat::Voter };
            return !cx.command(NodeCommand::Ask(add));
        }
        if self.app(zone).is_some() {
            let records = &self.zones[zone].records;
            let pool = self.sites.pool_definition().filter(|it| records.app(&it.name).is_none());
            return pool.map(|pool| create(pool, None, cx)).is_none();
        }
        let mut record = Zone::new(ZoneId(cluster.0), "secret".to_owned());
        if zone > 0 {
            let Some(first) = self.zone(0) else { return false };
            let gate = |node| Gate { node: Id(node_id(node)), address: format!("n{node}") };
            record.claim = first.claim;
            record.gates.insert(first.own, self.sites.members(0).map(gate).collect());
        }
        let record = if zone == WITNESS { record.witnessing(TERMS) } else { record };
        create(self.sites.singleton_definition(zone), (self.zones.len() > 1).then_some(record), cx);
        false
    }

    fn apply_remedies(&mut self, node: usize, is_first: bool, cx: &mut HostCx<'_, Self>) {
        let (zone, healed_at) = (self.sites.zone_of(node), *self.healed_at.get_or_insert(cx.now()));
        let Some(machine) = cx.view().machine(node) else { return };
        // A file that was replaced while the application was stopped is discarded by deleting it.
        let is_replaced = |index: &usize| {
            let records = &self.zones[zone].records;
            let mut reports = records.copies(&self.sites.singleton, &self.sites.databases[*index]);
            reports.any(|(of, report)| of == node_id(node) && report.edited && report.lost)
        };
        let is_promoting = machine.is_promoting();
        for index in (0..self.sites.databases.len()).filter(is_replaced) {
            cx.mark("remedy: replaced file deleted");
            cx.command(NodeCommand::Damage(index, FileFault::Delete));
        }
        if self.zones.len() == 1 {
            self.operate(node, Op::Mount, cx);
        }
        if is_first && self.app(zone).is_some_and(|app| app.stopped) {
            self.operate(node, Op::Start, cx);
        }
        // Failover is manual if the elected zone has lost the replica with which it campaigned.
        let is_stuck = self.zone(zone).is_some_and(|zone| zone.elected.is_some());
        if is_first && is_stuck && !is_promoting && cx.now() > healed_at.after_us(PATIENCE_US) {
            cx.mark("remedy: promoted with --yes");
            self.promote(true, false, cx);
        }
    }
}
