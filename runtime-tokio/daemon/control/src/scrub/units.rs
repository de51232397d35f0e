//! Everything that a pass reads, as one ordered list of units.

use std::collections::BTreeSet;
use std::io;
use std::ops::Bound;

use quorate_app_host::registry::Registry;
use quorate_app_host::{Apps, Damage};
use quorate_core::apps::data::replicas::Replicas;
use quorate_core::apps::record::View;
use quorate_runtime_tokio::disk::damage::{Finding, Repair};
use quorate_runtime_tokio::scrub::{Cursor, NodeFiles, Step};

use super::journal;
use crate::address;
use crate::audit::files::Files;
use crate::handles::{NodeHandles, blocking};
use crate::scrub_state::Place;
use crate::volumes::{find_fault, folders};

const ADDRESS: &str = "address";
const APPS: &str = "apps";
const AUDIT: &str = "audit";
const JOURNAL: &str = "journal";
const VOLUMES: &str = "volumes";
/// No part of a pass: its step lists the damage that other parts of the node are repairing.
const REPAIRS: &str = "repairs";

pub(super) struct Units {
    handles: NodeHandles,
    files: NodeFiles,
    journal: journal::Watcher,
    /// The id of the last damage that was taken over from the applications.
    app_damage_id: u64,
    /// The number of their files that were last seen under repair.
    app_repairs: usize,
    /// The units as of the start of the pass, or of this process.
    names: BTreeSet<String>,
}

impl Units {
    pub(super) fn of(handles: &NodeHandles) -> Units {
        let (stores, mirror) = (handles.stores.clone(), handles.mirror.clone());
        let mut files = NodeFiles::new(&handles.data, handles.node.clone(), stores, mirror);
        handles.rollout.iter().for_each(|rollout| files.include(rollout));
        Units {
            handles: handles.clone(),
            files,
            journal: journal::Watcher::default(),
            app_damage_id: 0,
            app_repairs: 0,
            names: BTreeSet::new(),
        }
    }

    /// Returns the start of the unit after `unit`, or of the first one.
    pub(super) async fn after(&mut self, unit: Option<&str>) -> Option<Place> {
        if unit.is_none() || self.names.is_empty() {
            let own = [ADDRESS, APPS, AUDIT, JOURNAL, VOLUMES].map(String::from);
            self.names = self.files.units().await.into_iter().chain(own).collect();
        }
        let from = unit.map_or(Bound::Unbounded, Bound::Excluded);
        let unit = self.names.range::<str, _>((from, Bound::Unbounded)).next()?.clone();
        Some(Place { unit, cursor: Cursor::default() })
    }

    /// Returns the places at which reads have met damage since the last call.
    pub(super) fn suspects(&self) -> Vec<Place> {
        self.files.suspects().into_iter().map(|(unit, cursor)| Place { unit, cursor }).collect()
    }

    /// Returns the damage that other parts of the node have found by themselves, and where to follow
    /// its repair.
    pub(super) async fn news(&mut self) -> (Vec<Finding>, Place) {
        let mut findings = Vec::from_iter(self.journal.look(&self.handles).await);
        for damage in self.app_damage() {
            if damage.id > self.app_damage_id {
                self.app_damage_id = damage.id;
                findings.push(app_finding(&damage, &View::default()));
            }
        }
        (findings, Place { unit: REPAIRS.to_owned(), cursor: Cursor::default() })
    }

    /// Returns whether an application's repair has ended since the last call.
    pub(super) fn has_repaired(&mut self) -> bool {
        let open = self.app_damage().iter().filter(|it| !it.is_repaired).count();
        std::mem::replace(&mut self.app_repairs, open) > open
    }

    /// Verifies about `budget` bytes from `place` on, and repairs what it can.
    pub(super) async fn step(&mut self, place: &Place, budget: u64) -> io::Result<Step> {
        let Place { unit, cursor } = place;
        let data = self.handles.data.clone();
        match unit.as_str() {
            ADDRESS => {
                let now = self.handles.node.address().map(str::to_owned);
                blocking(move || {
                    let mut step = Step::default();
                    if address::read(&data) != now {
                        let (file, problem) = (data.join(ADDRESS), "it is not this node's address");
                        address::write(&data, now.as_deref())?;
                        step.findings.push(Finding::new(
                            &file,
                            problem,
                            Repair::Done,
                            "written again",
                        ));
                    }
                    Ok(step)
                })
                .await
            }
            APPS => {
                let Some(apps) = &self.handles.apps else { return Ok(Step::default()) };
                // What it finds arrives as news.
                let scrubbed = apps.scrub((cursor.item.clone(), cursor.offset)).await;
                let next = scrubbed.next.map(|(item, offset)| Cursor { item, offset });
                Ok(Step {
                    bytes: scrubbed.bytes,
                    next,
                    is_skipped: scrubbed.is_skipped,
                    ..Step::default()
                })
            }
            AUDIT => {
                let day = cursor.offset;
                let scrubber = self.handles.scrubber.clone();
                let files = Files::of(&data);
                blocking(move || {
                    scrubber.iter().try_for_each(|it| files.report_losses(it))?;
                    files.scrub(day)
                })
                .await
            }
            JOURNAL => journal::step(&self.handles, cursor, budget).await,
            VOLUMES => check_volumes(&self.handles).await,
            REPAIRS => {
                let mut findings = Vec::from_iter(journal::unrepaired(&self.handles).await);
                let damage = self.app_damage();
                let open = damage.iter().filter(|it| !it.is_repaired && !it.is_abandoned);
                // A node without a cluster has no applications.
                let view =
                    Registry::new(self.handles.node.cluster()).heard().await.unwrap_or_default();
                findings.extend(open.map(|it| app_finding(it, &view)));
                Ok(Step { findings, ..Step::default() })
            }
            _ => self.files.step(unit, cursor, budget).await,
        }
    }

    /// Returns whether `file` was last found damaged in an application that no longer needs it.
    pub(super) fn is_abandoned(&self, file: &str) -> bool {
        let path = self.handles.data.join(file);
        self.app_damage().iter().rfind(|it| it.file == path).is_some_and(|it| it.is_abandoned)
    }

    fn app_damage(&self) -> Vec<Damage> {
        self.handles.apps.as_ref().map_or_default(Apps::damage)
    }
}

/// A hung or failed volume may have served the pass from its cache.
async fn check_volumes(handles: &NodeHandles) -> io::Result<Step> {
    let look = async || find_fault(&handles.data, folders(handles).await, false).await;
    // `doctor` reports a failure until the next pass, so check twice to ignore one slow write.
    match look().await.and(look().await) {
        Some(fault) => Err(io::Error::other(fault)),
        None => Ok(Step::default()),
    }
}

fn app_finding(damage: &Damage, view: &View) -> Finding {
    let app = &damage.app;
    let mut databases = view.app(app).into_iter().flat_map(|it| it.definition.database.keys());
    if databases.any(|name| Replicas::of(view, app, name).are_all_lost()) {
        let remedy = format!("no replica is intact: `quorate app status {app}` names the backups");
        return Finding::new(&damage.file, &damage.what, Repair::Impossible, &remedy);
    }
    if let Some(remedy) = damage.manual_remedy().filter(|_| !damage.is_repaired) {
        let remedy = format!("no other replica has it yet: {remedy}");
        return Finding::new(&damage.file, &damage.what, Repair::Impossible, &remedy);
    }
    let repair = if damage.is_repaired { Repair::Done } else { Repair::Pending };
    let is_history = damage.file.extension().is_some_and(|it| it == "ltx")
        || damage.file.parent().is_some_and(|it| it.ends_with("past"));
    let remedy = match is_history {
        _ if !damage.is_repaired && view.app(app).is_some_and(|it| it.stopped) => {
            &format!("its repair begins at `quorate app start {app}`")
        }
        true => "removed, so its times can no longer be restored on this node",
        false if damage.is_repaired => "rebuilt from an intact copy",
        false => "an intact copy supplies the data",
    };
    Finding::new(&damage.file, &damage.what, repair, remedy)
}
