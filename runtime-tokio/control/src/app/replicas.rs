//! The status of an application's databases: how each replica stands, why the program cannot start, and the way out.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::apps::definition::Database;
use quorate_core::apps::record::{App, CopyReport, View};
use quorate_core::apps::replicas::Replicas;
use quorate_core::apps::words::{Id, Name};
use quorate_core::machine::NodeId;

use crate::protocol::app::{CopyDoc, DatabaseDoc};

/// How the replicas of a database stand.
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
    let copy = |node: NodeId| CopyDoc {
        node: node.to_string(),
        state: match () {
            () if reports.get(&node).is_some_and(|it| it.lost || it.failed) => "behind",
            () if replicas.primary() == Some(node) => "writes",
            () if replicas.is_in_sync(node) => "in_sync",
            () => "behind",
        }
        .to_owned(),
        lacks: lag.and_then(|lag| lag.get(&Id(node)).copied()),
        why: match reports.get(&node) {
            Some(report) => report.why.clone(),
            None if view.is_up(node) => String::new(),
            None => "the node is away, or runs no applications".to_owned(),
        },
        aside: reports.get(&node).map_or_else(String::new, |report| report.aside.clone()),
    };
    DatabaseDoc {
        name: name.to_string(),
        path: database.path.clone(),
        wanted: u64::from(database.copies),
        copies: nodes.into_iter().map(copy).collect(),
    }
}

/// Why a database keeps the program from starting, and what helps. `called` gives a node's name.
pub(super) fn obstacle(
    view: &View,
    app: &App,
    called: &dyn Fn(NodeId) -> String,
) -> Option<(String, String)> {
    let name = &app.definition.name;
    if view.table(name).is_empty() || view.reports(name).any(|(_, it)| it.token.is_some()) {
        return None;
    }
    app.definition.database.keys().find_map(|database| {
        let which = match app.definition.database.len() {
            1 => String::new(),
            _ => format!(" --database {database}"),
        };
        let restore = format!("`quorate app restore {name}{which} --from FILE`");
        let replicas = Replicas::of(view, name, database);
        let diagnosis = Diagnosis { view, name, database, replicas, called, restore };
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

    /// The in-sync nodes whose report passes `test`.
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
        // That one node has none says little where another has one that cannot be used.
        let (node, report) = reports().min_by_key(|(_, report)| report.absent)?;
        let help = match report.absent {
            true => format!(
                "create the database at that path on one of these nodes (`sqlite3 PATH 'PRAGMA journal_mode=WAL'` makes an \
                 empty one), or load one with {}. If it is on another node: `quorate app move {} NODE`",
                self.restore, self.name
            ),
            false => "correct that on the node, which looks again every second".to_owned(),
        };
        Some((self.unusable(node, report), help))
    }

    fn changed_by_hand(&self) -> Option<(String, String)> {
        let edited = self.members(|report| report.edited);
        let &node = edited.first()?;
        let report = self.replicas.report(node)?;
        let (database, nodes, restore) = (self.database, self.names(&edited), &self.restore);
        let choose = format!(
            "to keep a changed file, run {restore} with its path on its node; to discard it, delete it"
        );
        let why = match () {
            () if report.failed => {
                let help = "correct that on the node; or delete the file there, which discards the changes made to it";
                return Some((self.unusable(node, report), help.to_owned()));
            }
            () if edited.len() > 1 => format!("was changed on several nodes ({nodes})"),
            () if report.lost => format!("was replaced by another file on {nodes}"),
            () => return self.unplaced(&edited),
        };
        Some((format!("its database `{database}` {why} while the application was stopped"), choose))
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
            "{restore} goes on with a backup or with another node's outdated replica, and loses newer commits"
        );
        if !silent.is_empty() {
            let nodes = self.names(&silent);
            let why = format!(
                "every commit of its database `{database}` is only on nodes that are away: {nodes}"
            );
            return Some((why, format!("start one of them. If they are gone for good, {accept}")));
        }
        if let Some(&node) = self.members(|report| report.failed).first() {
            let help = format!("correct that on the node. If the file is beyond repair, {accept}");
            return Some((self.unusable(node, self.replicas.report(node)?), help));
        }
        let node = self.replicas.in_sync().next()?;
        let why = format!(
            "no node has its database `{database}` any more; on {}, {}",
            (self.called)(node),
            self.replicas.report(node)?.why
        );
        Some((
            why,
            format!("correct `path` in the definition, or put the file back. Otherwise {accept}"),
        ))
    }

    /// If the application is placed on none of the nodes that could start it.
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
        let help = format!(
            "`quorate app move {name} {}`; `quorate app explain {name}` shows what bars a node",
            (self.called)(*node)
        );
        Some((why, help))
    }
}
