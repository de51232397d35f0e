//! Builds an application's status. For an application that is not running, the status gives the
//! cause and a command that helps.

use std::collections::{BTreeMap, BTreeSet};

use quorate_app_host::jobs::release_version;
use quorate_core::apps::definition::volumes::NOT_MOUNTED;
use quorate_core::apps::deploy::admission;
use quorate_core::apps::deploy::awaits_first_version;
use quorate_core::apps::placement::explain;
use quorate_core::apps::record::{App, Report, State, View};
use quorate_core::apps::values::{Id, Mode, Name};
use quorate_core::apps::zone::Zone;
use quorate_core::machine::NodeId;
use quorate_core::procedures::Naming;

use super::{replicas, ring};
use crate::protocol::app::{AppDoc, AppMode, AppState, InstanceDoc, LossDoc};

/// Display names of nodes, by node id, for use in messages.
#[derive(Debug, Default)]
pub(crate) struct NodeNames(pub(crate) BTreeMap<String, String>);

impl Naming for NodeNames {
    fn node(&self, node: NodeId) -> String {
        NodeNames::node(self, node)
    }

    fn time(&self, at_ms: u64) -> String {
        crate::date::utc(at_ms)
    }
}

impl NodeNames {
    /// Returns the node's alias, or its short id if it has no alias.
    pub(crate) fn node(&self, node: NodeId) -> String {
        self.0.get(&node.to_string()).cloned().unwrap_or_else(|| node.short().to_string())
    }

    fn nodes(&self, nodes: impl Iterator<Item = NodeId>) -> String {
        nodes.map(|node| self.node(node)).collect::<Vec<_>>().join(", ")
    }
}

/// Explains the state of an application that no deploy has given a working version yet.
fn explain_first_version(view: &View, name: &Name) -> Explanation {
    if view.active_deploy(name).is_some() {
        return (AppState::Starting, Some("its first version is being deployed".to_owned()), None);
    }
    let why = "it is stopped, because no deploy has brought a working version".to_owned();
    (AppState::Stopped, Some(why), Some(format!("`quorate app history {name}` has the cause")))
}

/// Returns the status of an application.
pub(crate) fn app_status(view: &View, names: &NodeNames, name: &Name, app: &App) -> AppDoc {
    let reports = view.live_reports(name);
    let count = |state: State| reports.iter().filter(|(_, report)| report.state == state).count();
    let wanted = match app.definition.mode {
        _ if !app.runs() => 0,
        // A ring runs at most one instance on each eligible node.
        Mode::Ring => app.definition.instances().min(view.table(name).len().max(1)),
        Mode::Singleton | Mode::Pool => app.definition.instances(),
    };
    let ready = count(State::Ready);
    let context = StatusContext { view, called: names, name, app, reports: &reports };
    let (state, why, help) = match () {
        () if view.is_unread(name) => {
            let why = "a newer version of Quorate changed the definition; this node still uses the previous one";
            (AppState::Unknown, Some(why.to_owned()), Some("upgrade this node".to_owned()))
        }
        () if !app.runs() && reports.iter().any(|(_, report)| report.is_at_work()) => {
            (AppState::Stopping, None, None)
        }
        () if awaits_first_version(view, name) => explain_first_version(view, name),
        () if app.rests() && !app.zone.as_ref().is_some_and(Zone::is_witness) => {
            let why = "it was stopped by an operator".to_owned();
            (AppState::Stopped, Some(why), Some(format!("quorate app start {name}")))
        }
        () if app.zone.as_ref().is_some_and(|zone| zone.owns() && !zone.runs()) => {
            let why = "it is stopped until another zone completes or cancels a handover";
            let help = format!(
                "if that zone is lost, `quorate zone promote {name}` takes the application back"
            );
            (AppState::Waiting, Some(why.to_owned()), Some(help))
        }
        () if !app.runs() => {
            let why = "it is running, or about to start, in another zone".to_owned();
            (AppState::Elsewhere, Some(why), Some(format!("quorate zone status {name}")))
        }
        () if ready >= wanted => (AppState::Ready, None, None),
        () => context.explain_shortfall(if ready > 0 { Some(AppState::Partly) } else { None }),
    };
    AppDoc {
        update: None,
        deployment: <_>::default(),
        name: name.to_string(),
        mode: app.definition.mode.into(),
        can_lose: LossDoc::all_of(view, app),
        state,
        ready: ready as u64,
        wanted: wanted as u64,
        why,
        help,
        instances: reports.iter().map(|(node, report)| instance(app, *node, report)).collect(),
        databases: match app.has_copies() {
            true => app
                .definition
                .database
                .iter()
                .map(|of| replicas::database(view, name, of))
                .collect(),
            false => Vec::new(),
        },
        ring: ring::ring_status(view, name),
        down: Vec::new(),
        warnings: Vec::new(),
        stops: Vec::new(),
        moves: Vec::new(),
    }
}

fn instance(app: &App, node: NodeId, report: &Report) -> InstanceDoc {
    InstanceDoc {
        node: node.to_string(),
        state: report.state,
        token: report.token,
        current: report.build == app.build,
        failures: report.failures,
        since_ms: report.since_ms,
        checks: report.details.as_ref().map_or_default(|it| it.checks.clone()),
        why: report.problem().unwrap_or_default().to_owned(),
    }
}

/// Returns the status of an application when the quorum is unreachable. `here` is the report of
/// this node's instance, if there is one.
pub(crate) fn local_app_status(
    view: &View,
    name: &Name,
    app: &App,
    me: NodeId,
    here: Option<&Report>,
) -> AppDoc {
    let why = match here {
        Some(_) => "no quorum, so the state of other nodes is unknown; showing this node only",
        None => "no quorum, so the state of other nodes is unknown; it is not running on this node",
    };
    AppDoc {
        update: None,
        deployment: <_>::default(),
        name: name.to_string(),
        mode: app.definition.mode.into(),
        can_lose: LossDoc::all_of(view, app),
        state: AppState::Unknown,
        ready: u64::from(here.is_some_and(|report| report.state == State::Ready)),
        wanted: if !app.runs() { 0 } else { app.definition.count.map_or(1, u64::from) },
        why: Some(why.to_owned()),
        help: Some("`quorate cluster status` shows which members are unreachable".to_owned()),
        instances: here.into_iter().map(|report| instance(app, me, report)).collect(),
        databases: Vec::new(),
        ring: None,
        down: Vec::new(),
        warnings: Vec::new(),
        stops: Vec::new(),
        moves: Vec::new(),
    }
}

/// Returns the status of an application whose definition this version cannot parse.
pub(crate) fn unreadable_app_status(name: &Name) -> AppDoc {
    AppDoc {
        update: None,
        deployment: <_>::default(),
        name: name.to_string(),
        mode: AppMode::Unknown,
        can_lose: Vec::new(),
        state: AppState::Unknown,
        ready: 0,
        wanted: 0,
        why: Some(
            "it was defined by a newer version of Quorate, so this node does not run it".to_owned(),
        ),
        help: Some("upgrade this node".to_owned()),
        instances: Vec::new(),
        databases: Vec::new(),
        ring: None,
        down: Vec::new(),
        warnings: Vec::new(),
        stops: Vec::new(),
        moves: Vec::new(),
    }
}

struct StatusContext<'a> {
    view: &'a View,
    called: &'a NodeNames,
    name: &'a Name,
    app: &'a App,
    reports: &'a [(NodeId, &'a Report)],
}

type Explanation = (AppState, Option<String>, Option<String>);

impl StatusContext<'_> {
    /// Returns the command that shows a failed program's output, unless it has not run.
    fn logs_command(&self, node: &str, report: &Report) -> Option<String> {
        let has_run = !report.why.contains(NOT_MOUNTED);
        has_run.then(|| format!("`quorate app logs {} --on {node}`", self.name))
    }

    /// Explains why fewer instances are ready than desired. Causes are checked in order of
    /// priority, and the first that applies is returned.
    fn explain_shortfall(&self, partly: Option<AppState>) -> Explanation {
        let name = self.name;
        let first = |state| self.reports.iter().find(|(_, report)| report.state == state);
        let verdict =
            |state, why: String, help: String| (partly.unwrap_or(state), Some(why), Some(help));
        let releases = self.view.deployments().releases.get(name);
        if releases.is_some_and(|it| {
            it.is_unfinished(&release_version(&self.app.definition)) && !it.is_under_way()
        }) && let Some((node, report)) = first(State::Failed).or(first(State::Pausing))
        {
            let state =
                if report.state == State::Failed { AppState::Failed } else { AppState::Failing };
            let why = format!("on {}, {}", self.called.node(*node), report.why);
            return verdict(state, why, format!("`quorate app logs {name} --job release`"));
        }
        if let Some((node, report)) = first(State::Failed) {
            let (node, why) = (self.called.node(*node), &report.why);
            let why = format!(
                "it failed repeatedly on {node}, which now waits a minute or more between attempts: {why}"
            );
            let help = format!("after fixing the cause, `quorate app restart {name}`");
            let logs = self.logs_command(&node, report);
            return verdict(AppState::Failed, why, logs.map_or_default(|it| it + "; ") + &help);
        }
        if let Some((node, report)) = first(State::Pausing) {
            let (node, why) = (self.called.node(*node), &report.why);
            let why = format!("it failed on {node}, which tries again shortly: {why}");
            return (
                partly.unwrap_or(AppState::Failing),
                Some(why),
                self.logs_command(&node, report),
            );
        }
        let is_steady = first(State::Starting).is_none() && first(State::Stopping).is_none();
        let obstacle = replicas::obstacle(self.view, self.app, &|node| self.called.node(node));
        if let Some((why, help)) = obstacle.filter(|_| is_steady) {
            if replicas::are_being_created(self.view, self.app) {
                let has_database = self.app.definition.own_databases().next().is_some();
                let what = if has_database { "database" } else { "storage" };
                let why = format!("its {what} is about to be created");
                return (AppState::Starting, Some(why), None);
            }
            return verdict(AppState::Waiting, why, help);
        }
        if let Some((_, report)) = first(State::Waiting) {
            if let Some(other) =
                admission::unknown_dependencies(self.view, &self.app.definition).next()
            {
                let why = format!("it depends on `{other}`, but no application has that name");
                let help = "define that application with `quorate app apply`, or correct `after`";
                return verdict(AppState::Waiting, why, help.to_owned());
            }
            return verdict(
                AppState::Waiting,
                report.why.clone(),
                "`quorate app list` shows the status of its dependencies".to_owned(),
            );
        }
        if self.view.table(self.name).is_empty() {
            return self.unplaced();
        }
        if let Some((why, is_alone)) = self.waits_for_replicas() {
            let help = "`quorate node list` shows which nodes are up".to_owned();
            let state = if is_alone { AppState::Waiting } else { AppState::Starting };
            return verdict(state, why, help);
        }
        self.explain_startup(partly)
    }

    /// Explains a shortfall when no instance has failed or is blocked.
    fn explain_startup(&self, partly: Option<AppState>) -> Explanation {
        let name = self.name;
        let first = |state| self.reports.iter().find(|(_, report)| report.state == state);
        let verdict =
            |state, why: String, help: String| (partly.unwrap_or(state), Some(why), Some(help));
        let comes = first(State::Starting).or_else(|| first(State::Stopping));
        match comes {
            Some((node, report)) if report.failures > 0 && !report.why.is_empty() => {
                let node = self.called.node(*node);
                let why = format!("it is restarting on {node}; last failure: {}", report.why);
                (partly.unwrap_or(AppState::Failing), Some(why), self.logs_command(&node, report))
            }
            // A pool in the middle of an ordinary start needs no attention.
            Some((node, report)) if !report.why.is_empty() && partly.is_none() => {
                let node = self.called.node(*node);
                let why = format!("on {node}: {}", report.why);
                verdict(AppState::Starting, why, format!("`quorate app logs {name} --on {node}`"))
            }
            Some(_) => (partly.unwrap_or(AppState::Starting), None, None),
            None if !self.view.table(name).iter().any(|id| self.view.is_up(id.0)) => {
                let nodes = self.called.nodes(self.view.table(name).iter().map(|id| id.0));
                let why = format!(
                    "none of its assigned nodes is currently running applications: {nodes}"
                );
                verdict(AppState::Unplaced, why, "start a node with `quorate up --apps`".to_owned())
            }
            None if partly.is_some() && self.has_too_few_nodes() => {
                let why = "there are fewer eligible nodes than desired instances";
                verdict(AppState::Partly, why.to_owned(), format!("quorate app explain {name}"))
            }
            None if self.app.zone.as_ref().and_then(Zone::witnessed).is_some() => {
                let why = "its nodes have not started it yet: they are waiting for a lease from the \
                     other zones, or for the previous instance's lease to \
                     expire";
                verdict(AppState::Starting, why.to_owned(), format!("quorate zone status {name}"))
            }
            None => {
                let why = "its nodes have not started it yet: they are starting up, or waiting for the \
                     previous instance's lease to expire";
                verdict(
                    AppState::Starting,
                    why.to_owned(),
                    "`quorate node list` shows which nodes are up".to_owned(),
                )
            }
        }
    }

    /// If the program is waiting for database replicas, returns the reason and whether no other
    /// replica is catching up.
    fn waits_for_replicas(&self) -> Option<(String, bool)> {
        let databases = self.app.definition.database.keys();
        let mut copies = databases.flat_map(|database| self.view.copies(self.name, database));
        let (node, report) = copies.find(|(_, report)| report.waits)?;
        let why = format!("on {}, {}", self.called.node(node), report.why);
        Some((why, report.behind.is_empty()))
    }

    /// Returns whether a pool is placed on fewer nodes than its desired instance count.
    fn has_too_few_nodes(&self) -> bool {
        let wants = self.view.app(self.name).map_or(0, |app| app.definition.instances());
        self.view.table(self.name).len() < wants
    }

    /// Returns the eligible nodes that are down, if the definition restricts placement by node or
    /// label.
    fn eligible_nodes_down(&self) -> BTreeSet<NodeId> {
        let placement = &self.app.definition.place;
        let named = placement.nodes.iter().filter_map(|id| id.parse::<Id>().ok()).map(|id| id.0);
        let has_all = |node: &NodeId| {
            let labels = self.view.card(*node).map(|card| &card.labels);
            !placement.need.is_empty()
                && labels.is_some_and(|has| placement.need.iter().all(|label| has.contains(label)))
        };
        let mut may: BTreeSet<NodeId> = named.collect();
        if may.is_empty() {
            may = self.view.nodes().into_iter().filter(has_all).collect();
        }
        may.retain(|node| !self.view.is_up(*node));
        may
    }

    /// Explains why the application is not placed on any node.
    fn unplaced(&self) -> Explanation {
        let judged = explain(self.view, self.name);
        let help = Some(format!("quorate app explain {}", self.name));
        let away = self.called.nodes(self.eligible_nodes_down().into_iter());
        if !away.is_empty() && !judged.iter().any(|node| node.score.is_some()) {
            let why =
                format!("its eligible nodes are unreachable or do not run applications: {away}");
            let help = "run `quorate up --apps` on those nodes; `quorate app explain` shows why the others are not eligible";
            return (AppState::Unplaced, Some(why), Some(help.to_owned()));
        }
        if !judged.iter().any(|node| self.view.is_up(node.node)) {
            let why = "no reachable node runs applications";
            let help = "start one with `quorate up --apps`; `quorate node list` shows such nodes";
            return (AppState::Unplaced, Some(why.to_owned()), Some(help.to_owned()));
        }
        if judged.iter().any(|node| node.score.is_some()) {
            return (AppState::Starting, Some("it is being scheduled".to_owned()), help);
        }
        let barred = judged.iter().filter(|node| self.view.is_up(node.node));
        let reasons =
            barred.filter_map(|node| Some((node, node.reasons.iter().find(|it| it.bars)?)));
        let summaries: Vec<String> = reasons
            .map(|(node, reason)| format!("{}: {}", self.called.node(node.node), reason.text))
            .collect();
        (
            AppState::Unplaced,
            Some(format!("no node is eligible to run it ({})", summaries.join("; "))),
            help,
        )
    }
}
