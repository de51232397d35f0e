//! How an application stands, in words: for everything that does not run why not, and which command helps.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::apps::placement::explain;
use quorate_core::apps::record::{App, Report, State, View};
use quorate_core::apps::words::{Id, Mode, Name};
use quorate_core::apps::zone::Zone;
use quorate_core::machine::NodeId;

use super::{after, replicas, ring};
use crate::protocol::app::{AppDoc, InstanceDoc};

/// What nodes are called in sentences.
#[derive(Debug, Default)]
pub(super) struct Called(pub(super) BTreeMap<String, String>);

impl Called {
    /// Its name, or the first digits of its id.
    pub(super) fn node(&self, node: NodeId) -> String {
        self.0.get(&node.to_string()).cloned().unwrap_or_else(|| node.short().to_string())
    }

    fn nodes(&self, nodes: impl Iterator<Item = NodeId>) -> String {
        nodes.map(|node| self.node(node)).collect::<Vec<_>>().join(", ")
    }
}

/// What there is to say of an application.
pub(super) fn standing(view: &View, called: &Called, name: &Name, app: &App) -> AppDoc {
    let reports: Vec<(NodeId, &Report)> = view.reports(name).collect();
    let count = |state: State| reports.iter().filter(|(_, report)| report.state == state).count();
    let wanted = match app.definition.mode {
        _ if !app.runs() => 0,
        // Of a ring as many as there are nodes that may run it.
        Mode::Ring => app.definition.instances().min(view.table(name).len().max(1)),
        Mode::Singleton | Mode::Pool => app.definition.instances(),
    };
    // Of a machine that has just died it is not known yet: a singleton is there once all the same.
    let ready = match app.definition.mode {
        Mode::Singleton => count(State::Ready).min(1),
        Mode::Pool | Mode::Ring => count(State::Ready),
    };
    let told = Told { view, called, name, app, reports: &reports };
    let (state, why, help) = match () {
        () if view.is_unread(name) => {
            let why = "a later version has changed it; this node runs it as it was";
            ("unknown", Some(why.to_owned()), Some("upgrade this node".to_owned()))
        }
        () if !app.runs() && reports.iter().any(|(_, report)| report.is_at_work()) => {
            ("stopping", None, None)
        }
        () if app.rests() && !app.zone.as_ref().is_some_and(Zone::is_witness) => {
            let why = "somebody has stopped it".to_owned();
            ("stopped", Some(why), Some(format!("quorate app start {name}")))
        }
        () if !app.runs() => {
            let why = "another zone runs it, or is about to".to_owned();
            ("elsewhere", Some(why), Some(format!("quorate zone status {name}")))
        }
        () if ready >= wanted => ("ready", None, None),
        () => told.lacking(if ready > 0 { Some("partly") } else { None }),
    };
    AppDoc {
        name: name.to_string(),
        mode: app.definition.mode.to_string(),
        state: state.to_owned(),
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
        ring: ring::standing(view, name),
        down: Vec::new(),
        warnings: Vec::new(),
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
        why: report.problem().unwrap_or_default().to_owned(),
    }
}

/// The same where nobody is reached who knows of the other nodes: what `here` is, on this one.
pub(super) fn alone(name: &Name, app: &App, me: NodeId, here: Option<&Report>) -> AppDoc {
    let why = match here {
        Some(_) => "without a majority nobody knows of other nodes: this is what this one does",
        None => "without a majority nobody knows of other nodes: on this one it does not run",
    };
    AppDoc {
        name: name.to_string(),
        mode: app.definition.mode.to_string(),
        state: "unknown".to_owned(),
        ready: u64::from(here.is_some_and(|report| report.state == State::Ready)),
        wanted: if !app.runs() { 0 } else { app.definition.count.map_or(1, u64::from) },
        why: Some(why.to_owned()),
        help: Some("`quorate cluster status` shows who is lacking".to_owned()),
        instances: here.into_iter().map(|report| instance(app, me, report)).collect(),
        databases: Vec::new(),
        ring: None,
        down: Vec::new(),
        warnings: Vec::new(),
    }
}

/// The same of one that this version cannot read.
pub(super) fn unread(name: &Name) -> AppDoc {
    AppDoc {
        name: name.to_string(),
        mode: "unknown".to_owned(),
        state: "unknown".to_owned(),
        ready: 0,
        wanted: 0,
        why: Some("a later version has defined it: this node does not run it".to_owned()),
        help: Some("upgrade this node".to_owned()),
        instances: Vec::new(),
        databases: Vec::new(),
        ring: None,
        down: Vec::new(),
        warnings: Vec::new(),
    }
}

struct Told<'a> {
    view: &'a View,
    called: &'a Called,
    name: &'a Name,
    app: &'a App,
    reports: &'a [(NodeId, &'a Report)],
}

type Said = (&'static str, Option<String>, Option<String>);

impl Told<'_> {
    /// Why there are fewer than there are to be. The first reason that there is outweighs the others.
    #[allow(clippy::too_many_lines, reason = "its steps share their state, and read best in order")]
    fn lacking(&self, partly: Option<&'static str>) -> Said {
        let name = self.name;
        let first = |state| self.reports.iter().find(|(_, report)| report.state == state);
        let say =
            |state, why: String, help: String| (partly.unwrap_or(state), Some(why), Some(help));
        if let Some((node, report)) = first(State::Failed) {
            let (node, why) = (self.called.node(*node), &report.why);
            let why =
                format!("it was given up on {node} after it had failed again and again: {why}");
            let help = format!(
                "`quorate app logs {name} --on {node}`; once it is mended, `quorate app restart {name}`"
            );
            return say("failed", why, help);
        }
        if let Some((node, report)) = first(State::Pausing) {
            let (node, why) = (self.called.node(*node), &report.why);
            let why = format!("it has failed on {node}, and is started again soon: {why}");
            return say("failing", why, format!("`quorate app logs {name} --on {node}`"));
        }
        let stands = first(State::Starting).is_none() && first(State::Stopping).is_none();
        let obstacle = replicas::obstacle(self.view, self.app, &|node| self.called.node(node));
        if let Some((why, help)) = obstacle.filter(|_| stands) {
            return say("waiting", why, help);
        }
        if let Some((_, report)) = first(State::Waiting) {
            if let Some(other) = after::unknown(self.view, &self.app.definition).next() {
                let why =
                    format!("it waits for `{other}`, and there is no application of that name");
                let help = "`quorate app apply` its definition, or correct `after`";
                return say("waiting", why, help.to_owned());
            }
            return say(
                "waiting",
                report.why.clone(),
                "`quorate app list` shows the others".to_owned(),
            );
        }
        if self.view.table(self.name).is_empty() {
            return self.unplaced();
        }
        if let Some((why, is_alone)) = self.waits_for_copies() {
            let help = "`quorate node list` shows who is there".to_owned();
            return say(if is_alone { "waiting" } else { "starting" }, why, help);
        }
        let comes = first(State::Starting).or_else(|| first(State::Stopping));
        match comes {
            Some((node, report)) if report.failures > 0 && !report.why.is_empty() => {
                let node = self.called.node(*node);
                let why = format!("it comes up again on {node}; before, {}", report.why);
                say("failing", why, format!("`quorate app logs {name} --on {node}`"))
            }
            // A pool in the middle of an ordinary start needs no attention.
            Some((node, report)) if !report.why.is_empty() && partly.is_none() => {
                let node = self.called.node(*node);
                let why = format!("on {node}: {}", report.why);
                say("starting", why, format!("`quorate app logs {name} --on {node}`"))
            }
            Some(_) => (partly.unwrap_or("starting"), None, None),
            None if !self.view.table(name).iter().any(|id| self.view.is_up(id.0)) => {
                let nodes = self.called.nodes(self.view.table(name).iter().map(|id| id.0));
                let why = format!(
                    "none of the nodes that were to run it does run applications now: {nodes}"
                );
                say("unplaced", why, "`quorate up --apps` starts such a node".to_owned())
            }
            None if partly.is_some() && self.is_cramped() => {
                let why = "there are fewer nodes that may run it than it wants";
                say("partly", why.to_owned(), format!("quorate app explain {name}"))
            }
            None if self.app.zone.as_ref().and_then(Zone::witnessed).is_some() => {
                let why = "its nodes have not begun: they wait for a lease of its witness or the other zones, or of whoever ran it";
                say("starting", why.to_owned(), format!("quorate zone status {name}"))
            }
            None => {
                let why = "its nodes have not begun: they are starting, or wait for the lease of whoever ran it";
                say("starting", why.to_owned(), "`quorate node list` shows who is there".to_owned())
            }
        }
    }

    /// Why its program does not begin though its database is there, and whether no other copy is being made.
    fn waits_for_copies(&self) -> Option<(String, bool)> {
        let databases = self.app.definition.database.keys();
        let mut copies = databases.flat_map(|database| self.view.copies(self.name, database));
        let (node, report) = copies.find(|(_, report)| report.waits)?;
        let why = format!("on {}, {}", self.called.node(node), report.why);
        Some((why, report.behind.is_empty()))
    }

    /// Whether a pool has fewer places than it wants.
    fn is_cramped(&self) -> bool {
        let wants = self.view.app(self.name).map_or(0, |app| app.definition.instances());
        self.view.table(self.name).len() < wants
    }

    /// The nodes that are not there, where the definition leaves it only few.
    fn away(&self) -> BTreeSet<NodeId> {
        let place = &self.app.definition.place;
        let named = place.nodes.iter().filter_map(|id| id.parse::<Id>().ok()).map(|id| id.0);
        let has_all = |node: &NodeId| {
            let labels = self.view.card(*node).map(|card| &card.labels);
            !place.need.is_empty()
                && labels.is_some_and(|has| place.need.iter().all(|label| has.contains(label)))
        };
        let mut may: BTreeSet<NodeId> = named.collect();
        if may.is_empty() {
            may = self.view.nodes().into_iter().filter(has_all).collect();
        }
        may.retain(|node| !self.view.is_up(*node));
        may
    }

    /// Why it has no place.
    fn unplaced(&self) -> Said {
        let judged = explain(self.view, self.name);
        let help = Some(format!("quorate app explain {}", self.name));
        let away = self.called.nodes(self.away().into_iter());
        if !away.is_empty() && !judged.iter().any(|node| node.score.is_some()) {
            let why = format!("who may run it is away, or runs no applications: {away}");
            let help = "`quorate up --apps` there; `quorate app explain` has the others";
            return ("unplaced", Some(why), Some(help.to_owned()));
        }
        if !judged.iter().any(|node| self.view.is_up(node.node)) {
            let why = "no node that is reached runs applications";
            let help = "`quorate up --apps` starts one that does; `quorate node list` shows them";
            return ("unplaced", Some(why.to_owned()), Some(help.to_owned()));
        }
        if judged.iter().any(|node| node.score.is_some()) {
            return ("starting", Some("a place is being found for it".to_owned()), help);
        }
        let barred = judged.iter().filter(|node| self.view.is_up(node.node));
        let reasons =
            barred.filter_map(|node| Some((node, node.reasons.iter().find(|it| it.bars)?)));
        let told: Vec<String> = reasons
            .map(|(node, reason)| format!("{}: {}", self.called.node(node.node), reason.text))
            .collect();
        ("unplaced", Some(format!("no node may run it ({})", told.join("; "))), help)
    }
}
