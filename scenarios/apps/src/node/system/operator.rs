//! The operator: sets the deployment up, issues commands at any time, damages files, and applies the
//! manual's remedies once the faults have ended.

use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::definition::Definition;
use quorate_core::apps::record::deployment::restoring_key;
use quorate_core::apps::record::{App, Key, Moved, View};
use quorate_core::apps::values::{Id, Name};
use quorate_core::apps::zone::{Claim, Gate, Zone, ZoneId};
use quorate_core::cluster::{MemberRole, Request};
use quorate_core::registry::{Command, Query, Reply};
use quorate_core::supervisor::registry::write_app;
use quorate_core::supervisor::zones::promotion::Outcome;
use quorate_sim::{HostCx, ms, secs};
use serde::{Deserialize, Serialize};

use super::Deployment;
use super::damage::Damage;
use super::deploys::DeployOp;
use super::drills::Expectation;
use super::updates::Release;
use crate::node::disk::FileFault;
use crate::node::host::{Node, NodeCommand};
use crate::node::ledger::Origin;
use crate::node::sites::WITNESS;
use crate::server::{MAIN, SECONDARY};

/// Time for which the operator waits for a pending promotion to complete, in microseconds.
const PATIENCE_US: u64 = secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Op {
    Promote {
        is_confirmed: bool,
        lossless: bool,
    },
    /// Interrupts the promotion that is running on the node.
    Interrupt,
    /// Cuts the node off from other zones for this many milliseconds, once it completes a handover.
    CutAtHandover(u64),
    Stop,
    Start,
    /// Moves the singleton to the node on which the command is given.
    Move,
    /// Applies the definition again as a new build, which restarts the program.
    Apply,
    Shutdown,
    CrashPrograms,
    /// Copies the node's databases, for a restore and for [`Damage::OlderCopy`].
    Backup,
    Damage(usize, Damage),
    /// Deletes a database on every node, if all are down.
    LoseAll(usize),
    /// Changes a database by hand, if the application is stopped.
    Migrate,
    /// Changes a database by hand, beside the running program.
    WriteByHand,
    /// Halts the node in the middle of a write. A crash must follow.
    FailPower,
    /// Hides the files of a stopped application.
    Unmount,
    Mount,
    /// Writes to the main store.
    PutMain,
    PutSecondary,
    Release(Release),
    /// Deletes this database, or else hangs the disk, although the zone has no other replica.
    FailDisk(Option<usize>),
    /// Checks the node's zone.
    Expect(Expectation),
    /// Removes the singleton from the node's zone.
    Remove,
    /// See [`FileFault::Errors`]. `skipped` also selects the database.
    FailIo {
        skipped: u8,
        count: u8,
    },
    /// Prepares a restore of this database from its backup, if the node runs the program.
    PrepareRestore(usize),
    /// Marks the singleton as a restore of several databases does, or removes the mark.
    MarkRestore(bool),
    SlowDisk,
    Deploy(DeployOp),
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
    let registry = machine.cluster().registry();
    let Ok(Reply::Value { item: Some(item), .. }) = registry.query(&get) else { return };
    let mut records = View::default();
    records.take(&item.key, Some(&item.value));
    let mut app = records.app(name).expect("the record is valid").clone();
    change(&mut app, registry.revision());
    cx.command(NodeCommand::Ask(Request::Change(write_app(&app, item.mod_revision, None))));
}

fn mark_restore(name: &Name, is_marked: bool, cx: &mut HostCx<'_, Deployment>) {
    let key = restoring_key(name).into();
    let change = match is_marked {
        true => Command::Put { key, value: "".into(), lease: None, previous: None, fence: None },
        false => Command::Delete { key, previous: None, fence: None },
    };
    cx.command(NodeCommand::Ask(Request::Change(change)));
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
                    app.moved = Some(Moved { to: Id(self.sites.id(node)), at });
                });
            }
            Op::Apply => {
                self.applied_at = cx.now();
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
                let files = files.filter_map(|(index, it)| Some((index, it.contents()?)));
                self.backups.extend(files.filter(|(_, pages)| pages.is_consistent()));
            }
            Op::Unmount | Op::Mount => {
                if op == Op::Unmount {
                    self.has_unmounted = true;
                    self.migration.iter_mut().for_each(|migration| migration.is_promised = false);
                }
                let fault = if op == Op::Mount { FileFault::Mount } else { FileFault::Unmount };
                for index in 0..self.sites.databases.len() {
                    cx.command(NodeCommand::Damage(index, fault.clone()));
                }
            }
            Op::Damage(database, damage) => self.damage(database, damage, cx),
            Op::LoseAll(database) => self.lose_all(database, &cx.view()),
            Op::PutMain => self.put(MAIN, cx),
            Op::PutSecondary => self.put(SECONDARY, cx),
            Op::Release(release) => drop(self.release(release, cx)),
            Op::Deploy(op) => drop(self.deploy(op, cx)),
            Op::Remove => self.remove(cx),
            Op::FailDisk(deleted) => self.fail_disk(deleted, cx),
            Op::Expect(expected) => {
                let checked = self.check_expectation(node, expected, &cx.view());
                checked.unwrap_or_else(|why| cx.fail(why));
            }
            Op::FailIo { skipped, count } => self.fail_io(skipped, count, cx),
            Op::PrepareRestore(database) => self.prepare_restore(database, cx),
            Op::MarkRestore(is_marked) => mark_restore(singleton, is_marked, cx),
            Op::SlowDisk => drop(cx.command(NodeCommand::SlowDisk)),
            Op::Migrate => self.migrate(cx),
            Op::WriteByHand => self.write_by_hand(cx),
            Op::Interrupt => drop(cx.command(NodeCommand::Interrupt)),
            Op::CutAtHandover(ms) => drop(cx.command(NodeCommand::CutAtHandover(ms))),
            Op::FailPower => drop(cx.command(NodeCommand::FailPower)),
        }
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
            Outcome::Failed(_) | Outcome::Pending => return Ok(()),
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
        let is_set_up = !is_first || self.set_up_stores(zone, cx) && self.set_up(zone, cx);
        if cx.view().healed().is_some() {
            self.apply_remedies(node, is_first, cx);
        }
        cx.command_after(ms(if is_set_up { 1_000 } else { 100 }), NodeCommand::Visit);
    }

    /// Takes the next step of `cluster init`, `cluster add`, `app apply`, and `zone follow` or
    /// `zone witness`. Returns whether none is left.
    fn set_up(&self, zone: usize, cx: &mut HostCx<'_, Self>) -> bool {
        let Some(machine) = cx.view().machine(cx.node()) else { return false };
        let Some(cluster) = machine.cluster().id() else { return !cx.command(NodeCommand::Init) };
        let view = cx.view();
        let is_outside =
            |node: &usize| view.machine(*node).is_some_and(|it| it.cluster().id().is_none());
        if let Some(node) = self.sites.members(zone).find(is_outside) {
            let add = Request::Add { node: self.sites.id(node), seat: MemberRole::Voter };
            return !cx.command(NodeCommand::Ask(add));
        }
        if self.app(zone).is_some() {
            if zone == 0 && self.is_placed_without_its_files() {
                let to = Id(self.sites.id(0));
                edit(&self.sites.singleton, cx, |app, at| app.moved = Some(Moved { to, at }));
            }
            let records = &self.zones[zone].records;
            let pool = self.sites.pool_definition().filter(|it| records.app(&it.name).is_none());
            return pool.map(|pool| create(pool, None, cx)).is_none();
        }
        if self.void.is_some() {
            return true;
        }
        let mut record = Zone::new(ZoneId(cluster.0), "secret".to_owned());
        if zone > 0 {
            let Some(first) = self.zone(0) else { return false };
            let gate = |node| Gate { node: Id(self.sites.id(node)), address: format!("n{node}") };
            record.claim = first.claim;
            record.gates.insert(first.own, self.sites.members(0).map(gate).collect());
        }
        let record = if zone == WITNESS { record.witnessing(self.sites.terms) } else { record };
        create(self.sites.singleton_definition(zone), (self.zones.len() > 1).then_some(record), cx);
        false
    }

    /// Returns whether the first start was placed on every node but the one with the databases,
    /// which needs an `app move`.
    fn is_placed_without_its_files(&self) -> bool {
        let records = &self.zones[0].records;
        let table = records.table(&self.sites.singleton);
        let is_new = |database| records.synced(&self.sites.singleton, database).is_none();
        table.len() >= 3
            && !table.contains(&Id(self.sites.id(0)))
            && self.sites.databases.iter().all(is_new)
    }

    /// Returns a database that no longer exists on any node, if it is to be restored on `node`. That
    /// node must be in sync for the other databases, and have their migration if there is one.
    fn database_to_restore(&self, node: usize) -> Option<usize> {
        let (records, app) = (&self.zones[0].records, &self.sites.singleton);
        let all = || self.sites.databases.iter().map(|it| Replicas::of(records, app, it));
        let index = all().position(|it| self.has_lost_all && it.are_all_lost())?;
        let is_eligible = |node: &usize| {
            let id = self.sites.id(*node);
            let may_start = |it: Replicas<'_>| match it.primary() {
                Some(_) => it.is_in_sync(id) && !it.must_wait(id),
                // The first start was interrupted before this database got an in-sync set.
                None => all().any(|it| it.primary() == Some(id)),
            };
            all().enumerate().all(|(other, it)| other == index || may_start(it))
        };
        let nodes = self.sites.nodes();
        let mut rotated = (0..nodes).map(|it| (it + self.last_row as usize) % nodes);
        (rotated.find(is_eligible) == Some(node)).then_some(index)
    }

    fn apply_remedies(&mut self, node: usize, is_first: bool, cx: &mut HostCx<'_, Self>) {
        let (zone, healed_at) = (self.sites.zone_of(node), *self.healed_at.get_or_insert(cx.now()));
        let Some(machine) = cx.view().machine(node) else { return };
        // A file that was replaced, or migrated and then damaged, while the application was stopped
        // is discarded by deleting it.
        let is_replaced = |index: &usize| {
            let site = &self.zones[zone];
            let replicas =
                Replicas::of(&site.records, &self.sites.singleton, &self.sites.databases[*index]);
            let report = replicas.report(self.sites.id(node));
            report
                .is_some_and(|it| it.edited && (it.lost || it.failed && site.victim == Some(node)))
        };
        let is_promoting = machine.is_promoting();
        for index in (0..self.sites.databases.len()).filter(is_replaced) {
            cx.mark("remedy: replaced file deleted");
            cx.command(NodeCommand::Damage(index, FileFault::Delete));
        }
        if self.has_unmounted {
            self.operate(node, Op::Mount, cx);
        }
        // Concurrent restores on different nodes would split the databases between them.
        let is_restoring = |node| cx.view().machine(node).is_some_and(Node::is_restoring);
        let may_restore = !(0..self.sites.nodes()).any(is_restoring);
        if let Some(index) = self.database_to_restore(node).filter(|_| may_restore) {
            cx.command(NodeCommand::Restore(index, self.backup(index)));
        }
        if is_first && self.zones[zone].restoring_since.is_some() {
            self.operate(node, Op::MarkRestore(false), cx);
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
