//! `quorate node`: listing, labelling, cordoning and draining the nodes that run applications.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::apps::data::replicas::{Replicas, only_on};
use quorate_core::apps::placement::{Allowance, plan};
use quorate_core::apps::record::{App, Card, Report, View};
use quorate_core::apps::values::{Id, Label, Name};
use quorate_core::machine::NodeId;
use tokio::time::{Instant, sleep};

use super::{Apps, POLL_INTERVAL, WAIT_MAX, health};
use crate::nodes::unusable;
use crate::protocol::app::{AppAnswer, NodeChange, NodeDoc};
use crate::protocol::{Code, Failure};

/// How long a moved application must stay ready before a drain succeeds.
const READY_FOR: Duration = Duration::from_secs(1);

impl Apps<'_> {
    pub(super) async fn nodes(&self) -> Result<(), Failure> {
        let view = self.view().await?;
        for node in documents(&view, &health::Members::of(self.handles).await) {
            self.send(AppAnswer::Node(node)).await?;
        }
        Ok(())
    }

    pub(super) async fn change_node(
        &self,
        node: NodeId,
        change: NodeChange,
    ) -> Result<(), Failure> {
        if let NodeChange::Label { add, .. } = &change
            && let Some(twice) = add
                .iter()
                .enumerate()
                .find(|(at, label)| add[..*at].iter().any(|other| other.key() == label.key()))
        {
            let message =
                format!("a node can have only one value for the label `{}`", twice.1.key());
            return Err(Failure::usage(message));
        }
        let standing = self.handles.node.standing(node).await?;
        if standing.is_none() && !self.view().await?.nodes().contains(&node) {
            return Err(unusable(node, "is not a member of the mesh"));
        }
        let drains = matches!(change, NodeChange::Drain);
        let changed = self.registry.change_card(node, |card| apply(card, change)).await;
        changed.map_err(|error| self.failed("the node's scheduling settings", &error))?;
        if drains {
            self.wait_until_drained(node).await?;
        }
        let view = self.view().await?;
        let is_unreachable = health::unreachable(self.handles).await.contains(&node);
        let notes = [staying_note(&view, node), migration_note(&view, node)];
        let note =
            notes.into_iter().flatten().reduce(|all, it| all + ". " + &it).filter(|_| drains);
        self.send(AppAnswer::Node(NodeDoc { note, ..document(&view, node, is_unreachable) })).await
    }

    /// Waits for as long as the drain makes progress. `drain && reboot` must not reboot a node that still serves.
    async fn wait_until_drained(&self, node: NodeId) -> Result<(), Failure> {
        let (mut pause, longest) = POLL_INTERVAL;
        let (mut least, mut since) = (usize::MAX, Instant::now());
        let (mut moved, mut seen_progress) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let view = self.view_after_change().await?;
            if !view.card(node).is_some_and(|card| card.draining) {
                let message = format!(
                    "the drain of {} was cancelled by `quorate node uncordon`, and applications may \
                     still run there",
                    node.short()
                );
                return Err(Failure::refused(message));
            }
            let leaving = leaving(&view, node);
            let was_ready = |name: &&&Name| view.report(name, node).is_some_and(Report::is_stable);
            moved.extend(leaving.iter().filter(was_ready).map(|name| (*name).clone()));
            let Some(first) = leaving.first() else {
                check_no_stopped_data(&view, node)?;
                return self.wait_until_ready(&moved).await;
            };
            let owners =
                leaving.iter().filter_map(|name| view.ring(name)).flat_map(|it| it.owners());
            let left = leaving.len() + owners.filter(|(_, owner)| owner.node.0 == node).count();
            let left =
                left + leaving.iter().map(|name| stored_on(&view, name, node)).sum::<usize>();
            let reports = leaving.iter().flat_map(|name| view.reports(name));
            let progress = reports.filter_map(|(_, it)| it.details.as_ref());
            let progress = progress.map(|it| format!("{}{}", it.transfer, it.stop));
            // A transfer that fails repeats its messages.
            let is_copying = progress.filter(|it| seen_progress.insert(it.clone())).count() > 0;
            if left < least || is_copying {
                (least, since) = (left, Instant::now());
            }
            let apps = leaving.iter().filter_map(|name| view.app(name));
            let stop_ms = apps.map(|app| app.definition.stop_within.0).max().unwrap_or(0);
            let limit = WAIT_MAX + Duration::from_millis(stop_ms);
            if since.elapsed() >= limit {
                let names: Vec<&str> = leaving.iter().map(|name| name.as_str()).collect();
                let details = view.report(first, node).and_then(|it| it.details.as_ref());
                let mut causes = details.into_iter().flat_map(|it| [&it.hook, &it.stop]);
                let why = causes.find(|it| !it.is_empty());
                let why = why.map_or_default(|it| format!(" ({it})"));
                let message = format!(
                    "{} still runs {}, and the drain has made no progress for {} s{why}: `quorate \
                     app status {first}` has the details. The node is still draining; run the \
                     command again to keep waiting",
                    node.short(),
                    names.join(", "),
                    limit.as_secs()
                );
                return Err(Failure::new(Code::TimedOut, message));
            }
            sleep(pause).await;
            pause = (pause * 2).min(longest);
        }
    }

    /// Waits until the applications that have left a drained node are ready elsewhere. A singleton
    /// stops before its replacement starts, and that may fail.
    async fn wait_until_ready(&self, moved: &BTreeSet<Name>) -> Result<(), Failure> {
        let (until, mut ready_since) = (Instant::now() + WAIT_MAX, Instant::now());
        while !moved.is_empty() && ready_since.elapsed() < READY_FOR {
            let view = self.view_after_change().await?;
            let is_down = |name: &&Name| {
                view.app(name).is_some_and(App::runs)
                    && !view.reports(name).any(|(_, report)| report.is_stable())
            };
            if let Some(name) = moved.iter().find(is_down) {
                if Instant::now() >= until {
                    let message = format!(
                        "`{name}` has left the node, but is not ready anywhere else: see `quorate \
                         app status {name}`. `quorate node uncordon` lets it return"
                    );
                    return Err(Failure::new(Code::TimedOut, message));
                }
                ready_since = Instant::now();
            }
            sleep(POLL_INTERVAL.1).await;
        }
        Ok(())
    }
}

/// Returns the applications that run on a draining node and will leave it. An application that can
/// run nowhere else stays placed on the node.
fn leaving(view: &View, node: NodeId) -> Vec<&Name> {
    let planned = plan(view, Allowance::ALL).tables;
    let leaves = |name: &&Name| {
        let table = planned.get(*name).map_or(view.placed(name), Option::as_ref);
        let is_stopping = view.app(name).is_none_or(|app| !app.runs());
        match is_stopping {
            true => view.report(name, node).is_some_and(Report::is_at_work),
            false => table.is_some_and(|table| !table.nodes.contains(&Id(node))),
        }
    };
    present_on(view, node).into_iter().filter(leaves).collect()
}

/// Returns the applications that run on `node`, or whose data has yet to be drained from it.
fn present_on(view: &View, node: NodeId) -> BTreeSet<&Name> {
    let is_draining = view.card(node).is_some_and(|card| card.draining);
    let storing = view.apps().filter(|(name, _)| is_draining && stored_on(view, name, node) > 0);
    view.running_on(node).chain(storing.map(|(name, _)| name)).collect()
}

/// Warns of the applications that a drain has left, because the command succeeds all the same.
fn staying_note(view: &View, node: NodeId) -> Option<String> {
    let staying: Vec<&str> = view.running_on(node).map(Name::as_str).collect();
    let first = staying.first()?;
    Some(format!(
        "warning: the node still runs {}, which no other node can take: `quorate app explain \
         {first}` has the reason",
        staying.join(", ")
    ))
}

/// Warns that a drain does not move the changes that were made to a stopped application's files.
fn migration_note(view: &View, node: NodeId) -> Option<String> {
    let applications = view.apps().filter(|(name, app)| {
        let mut databases = app.definition.database.keys();
        databases.any(|it| Replicas::of(view, name, it).may_be_migrated_on() == Some(node))
    });
    let names =
        applications.map(|(name, _)| format!("`{name}`")).reduce(|all, it| all + ", " + &it)?;
    Some(format!(
        "warning: if the data of {names} was changed on this node after `app stop`, no other node has \
         the change. To keep it, uncordon the node, start the application, and drain again"
    ))
}

fn check_no_stopped_data(view: &View, node: NodeId) -> Result<(), Failure> {
    for (name, _) in view.apps().filter(|(_, app)| app.stopped) {
        if let Some(database) = only_on(view, name, node) {
            let node = node.short();
            return Err(Failure::refused(format!(
                "{node} has the only current copy of database `{database}` of the stopped `{name}`: run \
                 `quorate node uncordon {node}` and `quorate app start {name}`, then drain again"
            )));
        }
    }
    let stopped = view.apps().find(|(name, app)| !app.runs() && stored_on(view, name, node) > 0);
    stopped.map_or(Ok(()), |(name, _)| {
        let message = format!(
            "{} still has the only copy of partitions of the stopped ring `{name}`: they move after `quorate app start {name}`",
            node.short()
        );
        Err(Failure::refused(message))
    })
}

/// Returns the number of a ring's directories that are on `node`.
fn stored_on(view: &View, name: &Name, node: NodeId) -> usize {
    view.ring(name).map_or(0, |ring| ring.stored_on(node).count())
}

fn apply(card: &mut Card, change: NodeChange) {
    match change {
        NodeChange::Drain => card.draining = true,
        NodeChange::Cordon => card.cordoned = true,
        NodeChange::Uncordon => (card.cordoned, card.draining) = (false, false),
        NodeChange::Window { window } => card.window = window,
        NodeChange::Label { add, remove, capacity } => {
            let is_removed = |label: &Label| {
                let key = label.key();
                let named = |removed: &String| removed.split('=').next() == Some(key);
                remove.iter().any(named) || add.iter().any(|new| new.key() == key)
            };
            card.labels.retain(|label| !is_removed(label));
            card.labels.extend(add);
            if let Some(capacity) = capacity {
                card.capacity = (capacity > 0).then_some(capacity);
            }
        }
    }
}

/// Returns the status of the nodes that run applications, and of the unreachable cluster members.
/// The registry keeps the settings of a removed node, in case it is added again.
pub(super) fn documents(view: &View, members: &health::Members) -> Vec<NodeDoc> {
    let (known, unreachable) = (view.nodes(), &members.unreachable);
    let nodes = known.union(unreachable).filter(|it| view.is_up(**it) || !members.lacks(**it));
    nodes.map(|node| document(view, *node, unreachable.contains(node))).collect()
}

fn document(view: &View, node: NodeId, is_unreachable: bool) -> NodeDoc {
    let Card { labels, cordoned, draining, capacity, window } =
        view.card(node).cloned().unwrap_or_default();
    NodeDoc {
        node: node.to_string(),
        up: view.is_up(node),
        down: is_unreachable && !view.is_up(node),
        note: None,
        idle: view.apps().next().is_none(),
        cordoned,
        draining,
        capacity,
        window,
        labels: labels.into_iter().collect(),
        apps: present_on(view, node).into_iter().map(Name::to_string).collect(),
    }
}
