//! The status of an application's databases: the state of each replica, why the program cannot
//! start, and how to recover.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::apps::data::replicas::{Replicas, Split};
use quorate_core::apps::definition::Database;
use quorate_core::apps::record::{App, CopyReport, View};
use quorate_core::apps::values::{Id, Name};
use quorate_core::machine::NodeId;
use quorate_stack::volume_names;

use crate::protocol::app::{CopyDoc, CopyState, DatabaseDoc};

/// Returns the status of each replica of a database.
pub(super) fn database(
    view: &View,
    app: &Name,
    (name, database): (&Name, &Database),
) -> DatabaseDoc {
    let replicas = Replicas::of(view, app, name);
    let reports: BTreeMap<NodeId, &CopyReport> = view.copies(app, name).collect();
    let lag = replicas.primary().and_then(|node| reports.get(&node)).map(|report| &report.behind);
    let mut nodes: BTreeSet<NodeId> = replicas.in_sync().chain(reports.keys().copied()).collect();
    nodes.extend(view.table(app).iter().map(|id| id.0));
    let space = |node: NodeId| reports.get(&node)?.volume.as_ref();
    let mounted = replicas.primary().and_then(space);
    let image_of = view.app(app).map(|it| &it.definition).filter(|it| it.is_image(name));
    let volumes = image_of.into_iter().flat_map(|it| &it.volume);
    let copy = |node: NodeId| CopyDoc {
        node: node.to_string(),
        state: match () {
            () if reports.get(&node).is_some_and(|it| it.lost || it.failed) => CopyState::Behind,
            () if replicas.primary() == Some(node) => CopyState::Writes,
            () if replicas.is_in_sync(node) => CopyState::InSync,
            () => CopyState::Behind,
        },
        lacks: lag.and_then(|lag| lag.get(&Id(node)).copied()),
        why: match reports.get(&node) {
            Some(report) => report.why.clone(),
            None if view.is_up(node) => String::new(),
            None => "the node is unreachable or does not run applications".to_owned(),
        },
        progress: reports.get(&node).map_or_else(String::new, |report| report.progress.clone()),
        aside: reports.get(&node).map_or_else(String::new, |report| report.aside.clone()),
        image_bytes: space(node).map(|it| it.image_bytes),
        history_bytes: space(node).map(|it| it.history_bytes),
        history_since_ms: space(node).and_then(|it| it.history_since_ms),
        history_short: space(node).is_some_and(|it| it.is_history_short),
    };
    DatabaseDoc {
        name: name.to_string(),
        path: database.path.clone(),
        wanted: u64::from(view.required_copies(app, name)),
        files: view
            .app(app)
            .iter()
            .filter(|it| it.definition.is_archive(name))
            .flat_map(|it| it.definition.files.clone())
            .collect(),
        volumes: volumes.map(|(name, it)| (name.clone(), it.path.clone())).collect(),
        stack_volumes: image_of.and_then(|it| it.stack.as_ref()).map_or_default(volume_names),
        used_bytes: mounted.and_then(|it| it.used_bytes),
        limit_bytes: mounted.and_then(|it| it.limit_bytes),
        snapshot_ms: reports.values().filter_map(|report| report.snapshot_ms).max(),
        copies: nodes.into_iter().map(copy).collect(),
    }
}

/// Returns whether the application is new, and nothing keeps its nodes from creating its databases.
pub(super) fn are_being_created(view: &View, app: &App) -> bool {
    let name = &app.definition.name;
    // A node that will not create the file appends its reason.
    let is_unhindered = |it: &CopyReport| it.absent && it.why.ends_with(" does not exist");
    let is_new = |database| {
        view.synced(name, database).is_none()
            && view.copies(name, database).all(|(_, report)| is_unhindered(report))
    };
    app.zone.is_none()
        && view.table(name).iter().all(|node| view.is_up(node.0))
        && app.definition.database.keys().all(is_new)
}

/// Returns the cause and a suggested fix if a database prevents the program from starting. `node_name`
/// returns a node's display name.
pub(super) fn obstacle(
    view: &View,
    app: &App,
    node_name: &dyn Fn(NodeId) -> String,
) -> Option<(String, String)> {
    let name = &app.definition.name;
    if view.table(name).is_empty() || view.reports(name).any(|(_, it)| it.token.is_some()) {
        return None;
    }
    if let Some(Split { database, from, to }) = Split::of(view, name) {
        let (from, to) = (node_name(from), node_name(to));
        let why = format!(
            "its databases are on different nodes: `{database}` is on {from}, but not on {to}"
        );
        let help = format!(
            "run `quorate app stop {name}`, and copy the file of `{database}` from {from} to \
             {to}. There, run `quorate app restore {name} --database {database} --from FILE` and \
             `quorate app start {name}`"
        );
        return Some((why, help));
    }
    app.definition.database.keys().find_map(|database| {
        let flag = match app.definition.database.len() {
            1 => String::new(),
            _ => format!(" --database {database}"),
        };
        let restore = format!("`quorate app restore {name}{flag} --from FILE`");
        let replicas = Replicas::of(view, name, database);
        let diagnosis = Diagnosis { view, name, database, replicas, called: node_name, restore };
        match replicas.primary() {
            None => diagnosis.before_first_start(),
            Some(_) => diagnosis.changed_by_hand().or_else(|| diagnosis.without_replica()),
        }
    })
}

struct Diagnosis<'a> {
    view: &'a View,
    name: &'a Name,
    database: &'a Name,
    replicas: Replicas<'a>,
    called: &'a dyn Fn(NodeId) -> String,
    /// The command that restores this database.
    restore: String,
}

impl Diagnosis<'_> {
    fn names(&self, nodes: &[NodeId]) -> String {
        nodes.iter().map(|node| (self.called)(*node)).collect::<Vec<_>>().join(", ")
    }

    /// Returns the in-sync nodes whose report passes `test`.
    fn members(&self, test: impl Fn(&CopyReport) -> bool) -> Vec<NodeId> {
        let passes = |node: &NodeId| self.replicas.report(*node).is_some_and(&test);
        self.replicas.in_sync().filter(passes).collect()
    }

    fn unusable(&self, node: NodeId, report: &CopyReport) -> String {
        format!("its database cannot be used on {}: {}", (self.called)(node), report.why)
    }

    fn before_first_start(&self) -> Option<(String, String)> {
        let reports = || self.view.copies(self.name, self.database);
        if reports().any(|(_, report)| report.why.is_empty() || report.reading) {
            return None;
        }
        // Prefer reporting an unusable file on one node over a missing file on another.
        let (node, report) = reports().min_by_key(|(_, it)| (it.absent, !it.has_files))?;
        if report.absent && report.volume.is_some() {
            let name = self.name;
            let help = match report.has_files {
                true => format!(
                    "on that node, run `quorate app volume import {name}` to copy them in, or move them away"
                ),
                false => format!(
                    "a new application gets empty volumes within seconds. To fill one instead, run \
                     `quorate app volume import {name} --from DIRECTORY`"
                ),
            };
            return Some((format!("on {}, {}", (self.called)(node), report.why), help));
        }
        let has_zones = self.view.app(self.name).is_some_and(|app| app.zone.is_some());
        let help = match report.absent {
            true if has_zones => format!(
                "no empty database is created while another zone could have one. For a new \
                 application, run `quorate zone part {}`, and invite the zone again once the \
                 program has started. Otherwise load a database with {}",
                self.name, self.restore
            ),
            true => format!(
                "a new application gets an empty database within seconds. If this persists, \
                 create the database at that path on one of these nodes (`sqlite3 PATH 'PRAGMA \
                 journal_mode=WAL'` creates an empty one), or load one with {}. If the database \
                 is on another node: `quorate app move {} NODE`",
                self.restore, self.name
            ),
            false => "fix the problem on that node; it retries every second".to_owned(),
        };
        let why = match report.absent {
            true => format!("it has no database yet: on {}, {}", (self.called)(node), report.why),
            false => self.unusable(node, report),
        };
        Some((why, help))
    }

    fn changed_by_hand(&self) -> Option<(String, String)> {
        let edited = self.members(|report| report.edited);
        let &node = edited.first()?;
        let report = self.replicas.report(node)?;
        let (database, nodes, restore) = (self.database, self.names(&edited), &self.restore);
        let choose = format!(
            "to keep a modified file, run {restore} on its node, with its path; to discard the file, delete it. \
             If `path` has changed, these may be old files: move the database from the previous path"
        );
        let why = match () {
            () if report.failed => {
                let help = "fix the problem on that node, or delete the file there, which discards the changes made to it";
                return Some((self.unusable(node, report), help.to_owned()));
            }
            () if edited.len() > 1 => format!("was changed on several nodes ({nodes})"),
            () if report.lost => format!("was replaced by another file on {nodes}"),
            () => return self.unplaced(&edited),
        };
        Some((format!("its database `{database}` {why} while the application was stopped"), choose))
    }

    /// Returns sentences that name the backups which the definition provides for.
    fn backups(&self) -> String {
        let Some(App { definition, zone, .. }) = self.view.app(self.name) else {
            return String::new();
        };
        let name = self.name;
        let zones = zone.iter().map(|_| {
 format!(". Another zone may have an intact replica: `quorate zone promote {name}` there shows how recent it is")
 });
        let snapshots = definition.snapshots.iter().map(|snapshots| {
            let location = snapshots.to.trim_end_matches('/');
            format!(". `quorate backup restore {location}/{name} --app {name}` restores the latest snapshot")
        });
        let history = definition.database.get(self.database).filter(|it| it.keep.0 > 0).map(|_| {
            let command = self.restore.replace("--from FILE", "--at TIME");
            format!(". {command} restores a state from a node's point-in-time history")
        });
        zones.chain(snapshots).chain(history).collect()
    }

    fn without_replica(&self) -> Option<(String, String)> {
        let (database, restore) = (self.database, &self.restore);
        let usable = self.members(|report| !report.lost && !report.failed);
        if !usable.is_empty() {
            return self.unplaced(&usable);
        }
        let is_silent = |node: &NodeId| self.replicas.report(*node).is_none();
        let silent: Vec<NodeId> = self.replicas.in_sync().filter(is_silent).collect();
        if silent.iter().any(|node| self.view.is_up(*node)) {
            return self.unplaced(&silent);
        }
        let accept = format!(
            "{restore} recovers from a database file, such as another node's outdated replica, and \
             `quorate backup restore LOCATION --app {}` from a backup. Either loses newer commits{}",
            self.name,
            self.backups()
        );
        if !silent.is_empty() {
            let nodes = self.names(&silent);
            let why = format!(
                "all up-to-date replicas of its database `{database}` are on nodes that are unreachable: {nodes}"
            );
            return Some((
                why,
                format!("start one of those nodes. If they are permanently lost, {accept}"),
            ));
        }
        if let Some(&node) = self.members(|report| report.failed).first() {
            let help =
                format!("fix the problem on that node. If the file is beyond repair, {accept}");
            return Some((self.unusable(node, self.replicas.report(node)?), help));
        }
        let node = self.replicas.in_sync().next()?;
        let why = format!(
            "an intact copy of its database `{database}` no longer exists on any node; on {}, {}",
            (self.called)(node),
            self.replicas.report(node)?.why
        );
        let help = match self.replicas.report(node)?.volume {
            Some(_) => accept,
            None => format!(
                "correct `path` in the definition, or put the file back. Otherwise {accept}"
            ),
        };
        Some((why, help))
    }

    /// Returns the cause and a suggested fix if the application is placed on none of `nodes`, the
    /// nodes that could start it.
    fn unplaced(&self, nodes: &[NodeId]) -> Option<(String, String)> {
        let (name, table) = (self.name, self.view.table(self.name));
        if nodes.iter().any(|node| table.contains(&Id(*node))) {
            return None;
        }
        let node = nodes.iter().find(|node| self.view.is_up(**node))?;
        let why = format!(
            "its database `{}` is on {}, where the application is not placed",
            self.database,
            self.names(nodes)
        );
        if self.view.card(*node).is_some_and(|card| card.cordoned || card.draining) {
            return Some((why, format!("`quorate node uncordon {}`", (self.called)(*node))));
        }
        let help = format!(
            "`quorate app move {name} {}`; `quorate app explain {name}` shows why a node is not eligible",
            (self.called)(*node)
        );
        Some((why, help))
    }
}
