//! Waits for the drain of a node, and describes what it has left.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::apps::data::replicas::{Replicas, only_on};
use quorate_core::apps::placement::{Allowance, plan};
use quorate_core::apps::record::{App, Report, View};
use quorate_core::apps::values::{Id, Name};
use quorate_core::machine::NodeId;
use tokio::time::{Instant, sleep};

use crate::app::nodes::{present_on, stored_on};
use crate::app::{Apps, POLL_INTERVAL, WAIT_MAX};
use crate::protocol::{Code, Failure};

/// How long a moved application must stay ready before a drain succeeds.
const READY_FOR: Duration = Duration::from_secs(1);

/// Waits for as long as the drain makes progress. `drain && reboot` must not reboot a node that still serves.
pub(super) async fn wait_until_drained(apps: &Apps<'_>, node: NodeId) -> Result<(), Failure> {
    let (mut pause, longest) = POLL_INTERVAL;
    let (mut least, mut since) = (usize::MAX, Instant::now());
    let (mut moved, mut seen_progress) = (BTreeSet::new(), BTreeSet::new());
    loop {
        let view = apps.view_after_change().await?;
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
            return wait_until_ready(apps, &moved).await;
        };
        let owners = leaving.iter().filter_map(|name| view.ring(name)).flat_map(|it| it.owners());
        let left = leaving.len() + owners.filter(|(_, owner)| owner.node.0 == node).count();
        let left = left + leaving.iter().map(|name| stored_on(&view, name, node)).sum::<usize>();
        let reports = leaving.iter().flat_map(|name| view.reports(name));
        let progress = reports.filter_map(|(_, it)| it.details.as_ref());
        let progress = progress.map(|it| format!("{}{}", it.transfer, it.stop));
        // A transfer that fails repeats its messages.
        let is_copying = progress.filter(|it| seen_progress.insert(it.clone())).count() > 0;
        if left < least || is_copying {
            (least, since) = (left, Instant::now());
        }
        let defined = leaving.iter().filter_map(|name| view.app(name));
        let stop_ms = defined.map(|app| app.definition.stop_within.0).max().unwrap_or(0);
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
async fn wait_until_ready(apps: &Apps<'_>, moved: &BTreeSet<Name>) -> Result<(), Failure> {
    let (until, mut ready_since) = (Instant::now() + WAIT_MAX, Instant::now());
    while !moved.is_empty() && ready_since.elapsed() < READY_FOR {
        let view = apps.view_after_change().await?;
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

/// Returns the warnings about a drain that has succeeded.
pub(super) fn note(view: &View, node: NodeId) -> Option<String> {
    let notes = [staying_note(view, node), migration_note(view, node)];
    notes.into_iter().flatten().reduce(|all, it| all + ". " + &it)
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
