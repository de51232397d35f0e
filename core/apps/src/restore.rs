//! Decides how an application is restored from a backup into a new cluster.
//!
//! The application starts automatically only if that is known to be safe: it has its databases, its
//! snapshots have no newer ones, and no other zone may be running it.

pub mod consent;
pub mod undo;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};

use crate::deploy::{Change, Deploy, Phase};
use crate::record::{App, Moved, View};
use crate::values::{Id, Label};

/// The node on which a backup is restored.
#[derive(Clone, Debug)]
pub struct Target {
    /// The node's ID.
    pub node: Id,
    /// The labels that the node will have.
    pub labels: BTreeSet<Label>,
    /// Whether the node runs applications.
    pub runs_apps: bool,
    /// Maps nodes of the old cluster to their replacements, where those already exist.
    pub replacements: BTreeMap<Id, Id>,
    /// The first revision of the new cluster.
    pub revision: u64,
}

/// Why a restored application is left stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Hold {
    /// One of the application's databases is missing from the backup.
    DatabaseMissing,
    /// The target node is not eligible to run the application, so its databases must be restored on
    /// another node.
    NotPlaceable,
    /// The application had standby zones, one of which may have been promoted since.
    HadZones,
}

/// How one application is restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The application's record in the new registry.
    pub app: App,
    /// Whether the application's databases are written to the target, which then becomes their
    /// first primary.
    pub seeds_databases: bool,
    /// Why the application is restored as stopped, even if it was running.
    pub hold: Option<Hold>,
}

/// Returns whether snapshots that reach `shipped_ms` may be newer than a backup. The application must not start
/// then: restoring them later would discard its writes. `None` means that they cannot be read.
#[must_use]
pub fn may_be_outdated(backup_ms: u64, shipped_ms: Option<u64>) -> bool {
    shipped_ms.is_none_or(|shipped_ms| shipped_ms > backup_ms)
}

impl Change {
    /// Returns whether it makes an application run that does not run in `view`, at once or by a deploy.
    #[must_use]
    pub fn starts(&self, view: &View) -> bool {
        let is_queued = |it: &Deploy| it.phase == Phase::Fetching;
        let runs = self.app.as_ref().is_some_and(|(app, _)| !app.stopped);
        view.app(&self.name).is_none_or(|app| app.stopped)
            && (runs || self.deploys.values().flatten().any(is_queued))
    }
}

/// Plans the restore of `app`, or returns `None` if another zone is its primary. `has_databases` is
/// whether the backup contains all its databases.
#[must_use]
pub fn plan(mut app: App, has_databases: bool, target: &Target) -> Option<Plan> {
    // The new cluster is not one of the old cluster's zones.
    let zone = app.zone.take();
    if zone.as_ref().is_some_and(|zone| !zone.owns()) {
        return None;
    }
    replace_nodes(&mut app, &target.replacements);
    let placement = &app.definition.place;
    let is_placeable = target.runs_apps
        && (placement.nodes.is_empty() || placement.nodes.contains(&target.node.to_string()))
        && placement.need.iter().all(|label| target.labels.contains(label));
    let needs_databases = !app.definition.database.is_empty();
    let hold = match () {
        () if needs_databases && !has_databases => Some(Hold::DatabaseMissing),
        () if needs_databases && !is_placeable => Some(Hold::NotPlaceable),
        () => zone.map(|_| Hold::HadZones),
    };
    let seeds_databases = needs_databases && has_databases && is_placeable;
    app.moved = seeds_databases.then_some(Moved { to: target.node, at: target.revision });
    app.stopped |= hold.is_some();
    Some(Plan { app, seeds_databases, hold })
}

/// Maps old nodes to current members with the same alias. If that leaves `me` unmatched, `me`
/// replaces `origin`, the node that made the backup.
#[must_use]
pub fn replacements(
    old_names: &BTreeMap<Id, String>,
    new_names: &BTreeMap<Id, String>,
    (origin, me): (Id, Id),
) -> BTreeMap<Id, Id> {
    let same_name = |(old, name): (&Id, &String)| {
        new_names.iter().find(|(_, of)| *of == name).map(|(new, _)| (*old, *new))
    };
    let mut matched: BTreeMap<Id, Id> = old_names.iter().filter_map(same_name).collect();
    if !matched.values().any(|new| *new == me) {
        matched.entry(origin).or_insert(me);
    }
    matched
}

/// Pins an application to the replacements of the nodes that it was pinned to. Returns whether anything changed.
pub fn replace_nodes(app: &mut App, replacements: &BTreeMap<Id, Id>) -> bool {
    let mut changed = false;
    for node in &mut app.definition.place.nodes {
        if let Some(new) = node.parse().ok().and_then(|old| replacements.get(&old)) {
            *node = new.to_string();
            changed = true;
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use quorate_machine::NodeId;

    use super::*;

    const OLD: Id = Id(NodeId([1; 32]));
    const NEW: Id = Id(NodeId([2; 32]));

    fn app(placement: &str, zone_owner: Option<u8>) -> App {
        let zone = zone_owner.map(|owner| {
            let (own, owner) = ("01".repeat(16), format!("{owner:02}").repeat(16));
            format!(r#","zone":{{"own":"{own}","secret":"s","claim":{{"epoch":1,"zone":"{owner}"}},"gates":{{}}}}"#)
        });
        let definition = format!(
            r#"{{"name":"shop","run":["/bin/shop"],"place":{placement},"database":{{"main":{{"path":"a.db"}}}}}}"#
        );
        let json =
            format!(r#"{{"definition":{definition},"build":7{}}}"#, zone.unwrap_or_default());
        serde_json::from_str(&json).unwrap()
    }

    fn target() -> Target {
        let (labels, replacements) = (["disk=ssd".parse().unwrap()].into(), [(OLD, NEW)].into());
        Target { node: NEW, labels, runs_apps: true, replacements, revision: 100 }
    }

    #[test]
    fn an_application_starts_where_its_database_was_restored() {
        let pinned = app(&format!(r#"{{"nodes":["{OLD}"],"need":["disk=ssd"]}}"#), None);
        let plan = plan(pinned, true, &target()).unwrap();
        assert!(plan.seeds_databases && !plan.app.stopped);
        assert_eq!(plan.app.moved.map(|moved| moved.to), Some(NEW));
        assert_eq!(plan.app.definition.place.nodes, [NEW.to_string()]);
    }

    #[test]
    fn an_application_stays_stopped_without_its_data_or_if_it_had_zones() {
        let hold_reason = |app, has_databases| {
            let plan = plan(app, has_databases, &target())?;
            assert!(plan.app.stopped && plan.app.zone.is_none());
            plan.hold
        };
        assert_eq!(hold_reason(app("{}", None), false), Some(Hold::DatabaseMissing));
        assert_eq!(
            hold_reason(app(r#"{"need":["gpu=yes"]}"#, None), true),
            Some(Hold::NotPlaceable)
        );
        assert_eq!(hold_reason(app("{}", Some(1)), true), Some(Hold::HadZones));
        assert_eq!(plan(app("{}", Some(2)), true, &target()), None);
    }
}
