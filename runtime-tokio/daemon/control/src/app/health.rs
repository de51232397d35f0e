//! Detects degraded applications.

use std::collections::BTreeSet;

use quorate_core::apps::definition::STANDBYS;
use quorate_core::apps::lifecycle::desired_state::has_failed;
use quorate_core::apps::record::{App, Report, State, View};
use quorate_core::apps::stack::health::Status;
use quorate_core::apps::update::Trial;
use quorate_core::apps::values::{Id, Mode, Name};
use quorate_core::machine::NodeId;

use super::status::{NodeNames, app_status};
use super::{deployment, stops};
use crate::handles::NodeHandles;
use crate::protocol::app::{AppDoc, AppState, CopyState, DatabaseDoc, UpdateState};

/// A `ttl` of fewer round trips leaves no time for renewals.
const MIN_TTL_ROUND_TRIPS: u64 = 7;

/// The members of the cluster, as this node sees them.
#[derive(Debug, Default)]
pub(crate) struct Members {
    /// Empty if the members are unknown.
    all: BTreeSet<NodeId>,
    pub(crate) unreachable: BTreeSet<NodeId>,
    /// This node's applications, which know their leases from other zones.
    apps: Option<quorate_app_host::Apps>,
    round_trip_ms: u64,
    farthest: Option<NodeId>,
}

impl Members {
    pub(crate) async fn of(handles: &NodeHandles) -> Members {
        let status = handles.node.cluster().status().await;
        let members = status.map_or_default(|status| status.members);
        let unreachable = members.iter().filter(|member| !member.reachable);
        let condition = handles.node.cluster().condition().await.ok();
        let round_trip_us = condition.and_then(|it| it.round_trip_us);
        Members {
            farthest: crate::cluster::condition::farthest_voter(handles, round_trip_us).await,
            round_trip_ms: round_trip_us.unwrap_or(0) / 1_000,
            apps: handles.apps.clone(),
            all: members.iter().map(|member| member.node).collect(),
            unreachable: unreachable.map(|member| member.node).collect(),
        }
    }

    /// Returns whether `node` is known not to be a member.
    pub(crate) fn lacks(&self, node: NodeId) -> bool {
        !self.all.is_empty() && !self.all.contains(&node)
    }
}

/// The members of the cluster that this node has no connection to.
pub(crate) async fn unreachable(handles: &NodeHandles) -> BTreeSet<NodeId> {
    Members::of(handles).await.unreachable
}

/// Describes the problems that the instances report, unless `doc` already names them.
fn instance_warnings(view: &View, names: &NodeNames, name: &Name, doc: &AppDoc) -> Vec<String> {
    let mut warnings = Vec::new();
    for (node, report) in view.reports(name) {
        let is_failure = report.state == State::Ready || report.failures > 0;
        let is_told = |why: &&str| doc.why.as_ref().is_some_and(|reason| reason.contains(*why));
        if let Some(why) = report.problem().filter(|why| is_failure && !is_told(why)) {
            let is_past = !report.is_at_work() && doc.state == AppState::Ready;
            let when = if is_past { " (in its last attempt there)" } else { "" };
            warnings.push(format!("on {}: {why}{when}", names.node(node)));
        }
        warnings.extend(details(report).map(|why| format!("on {}: {why}", names.node(node))));
    }
    warnings
}

/// The status of an application, with everything that keeps it from being fully healthy.
pub(crate) fn assess(
    view: &View,
    names: &NodeNames,
    members: &Members,
    (name, app): (&Name, &App),
) -> AppDoc {
    let mut doc = app_status(view, names, name, app);
    doc.deployment = deployment::describe(view, &app.definition);
    doc.databases.iter_mut().for_each(|database| settle_removed(database, members));
    doc.stops = stops::describe(view, names, name, app);
    doc.warnings = stops::warnings(names, app, &doc.stops);
    if !app.runs() {
        return doc;
    }
    let is_down = |node: &NodeId| !view.is_up(*node) && is_missed(view, (name, app), *node);
    let down: Vec<NodeId> = members.unreachable.iter().copied().filter(is_down).collect();
    doc.down = down.iter().map(NodeId::to_string).collect();
    if doc.state == AppState::Ready
        && let Some((why, help)) = outage(view, names, (name, app), &doc)
    {
        (doc.state, doc.why, doc.help) = (AppState::Partly, Some(why), Some(help));
    }
    if doc.state == AppState::Starting
        && let Some((why, help)) = doc.databases.iter().find_map(|it| lost_replicas(view, it))
    {
        (doc.state, doc.why, doc.help) = (AppState::Waiting, Some(why), Some(help));
    }
    if doc.state == AppState::Starting && view.is_releasing(name) {
        doc.why =
            Some("its release command is running, and no version starts before it ends".into());
        doc.help = Some(format!(
            "see `quorate app logs {name} --job release`; `quorate app stop {name}` interrupts it"
        ));
    }
    let lease = members.apps.as_ref().and_then(|apps| apps.lease(name));
    if doc.state == AppState::Starting
        && lease.is_some_and(|left| left.is_zero())
        && !view.reports(name).any(|(_, it)| it.is_at_work())
    {
        let why = "its partition policy keeps it stopped until other zones renew its lease";
        (doc.state, doc.why) = (AppState::Waiting, Some(why.to_owned()));
    }
    let mut warnings = instance_warnings(view, names, name, &doc);
    let (state, warning) = trial(view, name).unzip();
    doc.update = state;
    warnings.extend(warning.or_else(|| update(view, (name, app))));
    if let Some(ring) = doc.ring.as_ref().filter(|ring| ring.unowned > 0) {
        warnings.push(format!("{} of {} partitions have no owner", ring.unowned, ring.partitions));
    }
    // Until a new application's databases are created, `why` says that they are missing.
    let is_uncreated = |database| {
        view.synced(name, database).is_none()
            && view.copies(name, database).all(|(_, it)| it.absent)
    };
    if doc.why.is_none() || !app.definition.database.keys().all(is_uncreated) {
        warnings.extend(replica_warnings(names, &doc));
    }
    warnings.extend(down.iter().map(|node| format!("node {} is unreachable", names.node(*node))));
    if let Some(request) = app.moved.filter(|request| down.contains(&request.to.0)) {
        let target = names.node(request.to.0);
        warnings.push(format!(
            "the move to {target} is not in effect, because that node is unreachable"
        ));
    }
    warnings.extend(app.definition.check_supported(view, &[]).err().map(|why| why.to_string()));
    warnings.extend(removed_places(app, members).chain(short_ttl(app, members, names)));
    warnings.extend(deployment::warnings(view, names, &app.definition, &doc.deployment));
    doc.warnings.extend(warnings);
    doc
}

fn short_ttl(app: &App, members: &Members, names: &NodeNames) -> Option<String> {
    let Members { round_trip_ms, farthest, .. } = members;
    let is_short = app.definition.ttl.0 < MIN_TTL_ROUND_TRIPS * round_trip_ms;
    (is_short && app.definition.mode != Mode::Pool).then(|| {
        let voter = farthest.map_or("a voter".to_owned(), |it| names.node(it));
        format!(
            "the round trip to {voter} is {round_trip_ms} ms, so its lease cannot be renewed in time \
             whenever that link is needed: fix the link, or raise `ttl` as `quorate doctor` advises"
        )
    })
}

fn replica_warnings(names: &NodeNames, doc: &AppDoc) -> Vec<String> {
    let mut warnings = Vec::new();
    for DatabaseDoc { name: database, copies, .. } in &doc.databases {
        // Before the first start there is nothing to be in sync with.
        let has_begun = copies.iter().any(|copy| copy.state != CopyState::Behind)
            || doc.state != AppState::Starting;
        for copy in copies
            .iter()
            .filter(|copy| copy.state == CopyState::Behind && has_begun || !copy.why.is_empty())
        {
            let node = copy.node.parse::<Id>().map_or(copy.node.clone(), |id| names.node(id.0));
            let why = if copy.why.is_empty() { "the replica is not in sync" } else { &copy.why };
            warnings.extend(why.lines().map(|why| format!("database {database} on {node}: {why}")));
        }
    }
    warnings
}

/// Corrects the replicas of removed nodes, which the registry lists until a primary replaces them.
fn settle_removed(DatabaseDoc { wanted, copies, .. }: &mut DatabaseDoc, members: &Members) {
    let is_removed = |node: &str| node.parse::<Id>().is_ok_and(|id| members.lacks(id.0));
    let in_sync = copies.iter().filter(|it| it.state != CopyState::Behind && !is_removed(&it.node));
    // The entry may stay until the next commit, which does not need that node.
    if in_sync.count() as u64 >= *wanted {
        copies.retain(|copy| !is_removed(&copy.node));
    }
    for copy in copies.iter_mut().filter(|copy| is_removed(&copy.node)) {
        copy.state = CopyState::Behind;
        "the node was removed from the cluster".clone_into(&mut copy.why);
    }
}

/// Describes the nodes in `place.nodes` that have left the cluster. A successor has another ID.
fn removed_places(app: &App, members: &Members) -> impl Iterator<Item = String> {
    let listed = app.definition.place.nodes.iter().filter_map(|node| node.parse::<Id>().ok());
    listed.filter(|id| members.lacks(id.0)).map(|id| {
        format!(
            "`place.nodes` has {}, which is not in the cluster: apply the definition with its successor",
            id.0.short()
        )
    })
}

/// Describes an instance's failed hooks, its pending transfers, what would stop a failover to it, and the failing checks that its `why` does not name.
fn details(report: &Report) -> impl Iterator<Item = String> {
    let checks = report.details.iter().flat_map(|it| &it.checks);
    let failing = checks
        .filter(|(name, it)| !it.why.is_empty() && !report.why.contains(&format!("`{name}`: ")));
    let hook = report
        .details
        .iter()
        .flat_map(|it| [&it.hook, &it.transfer])
        .filter(|it| !it.is_empty())
        .cloned();
    let obstacles = report.details.iter().flat_map(|it| &it.obstacles);
    let obstacles = obstacles.map(|why| format!("a failover to this node would fail: {why}"));
    let written = report.details.iter().flat_map(|it| &it.in_artifact).map(|file| {
        format!(
            "the program keeps {} in its artifact, where a deploy or a failover leaves it behind: \
             declare its path in `files` or `database` if you have not, move the data to the replicated \
             path, such as $QUORATE_FILES_1, and run `quorate app restart` to link the two",
            file.escape_debug()
        )
    });
    let services = report.details.iter().flat_map(|it| &it.services).filter_map(Status::problem);
    hook.chain(obstacles)
        .chain(services.filter(|it| report.state == State::Ready && !report.why.contains(it)))
        .chain(written)
        .chain(failing.map(|(name, it)| format!("the health check `{name}` fails: {}", it.why)))
}

/// Returns whether a node that is down has some of an application's data, or a role that no other
/// node has taken.
fn is_missed(view: &View, (name, app): (&Name, &App), node: NodeId) -> bool {
    let App { definition, moved, .. } = app;
    let standbys = if definition.mode == Mode::Singleton { STANDBYS } else { 0 };
    let placed = view.table(name).iter().filter(|id| view.is_up(id.0)).count();
    let has_replica =
        |database| view.synced(name, database).is_some_and(|it| it.members.contains(&Id(node)));
    let is_concerned = placed < definition.instances() + standbys
        || definition.mode == Mode::Ring
        || definition.database.keys().any(has_replica)
        || moved.is_some_and(|request| request.to.0 == node);
    is_concerned && could_run(view, app, node)
}

/// Returns whether the placement constraints allow `node`, as far as that can be determined for a
/// node that is down.
fn could_run(view: &View, app: &App, node: NodeId) -> bool {
    let placement = &app.definition.place;
    let labels = || view.card(node).into_iter().flat_map(|card| &card.labels);
    let has =
        |wanted: &str| labels().any(|label| label.as_str() == wanted || label.key() == wanted);
    (placement.nodes.is_empty() || placement.nodes.contains(&node.to_string()))
        && placement.need.iter().all(|label| has(label.as_str()))
}

/// Returns the cause and a suggested fix if an application needs attention even though enough
/// instances are ready.
fn outage(
    view: &View,
    names: &NodeNames,
    (name, app): (&Name, &App),
    doc: &AppDoc,
) -> Option<(String, String)> {
    for DatabaseDoc { name: database, wanted, copies, .. } in &doc.databases {
        let is_up = |node: &str| node.parse::<Id>().is_ok_and(|id| view.is_up(id.0));
        let in_sync =
            copies.iter().filter(|copy| copy.state != CopyState::Behind && is_up(&copy.node));
        let in_sync = in_sync.count() as u64;
        if in_sync < *wanted {
            let why = format!(
                "commits to database {database} are blocked: each needs {wanted} replicas, and \
                 {in_sync} are up and in sync"
            );
            return Some((why, "`quorate node list` shows which nodes are unreachable".to_owned()));
        }
    }
    let stranded = view.ring(name).into_iter().flat_map(|ring| ring.locations().values());
    let mut stranded = stranded
        .map(|it| it.node.0)
        .filter(|it| !view.is_up(*it) && view.report(name, *it).is_none());
    if let Some(node) = stranded.next().filter(|_| app.definition.partition_data.is_some()) {
        let (count, node) = (1 + stranded.count(), names.node(node));
        let why = format!("the data of {count} of its partitions is on an unreachable node");
        return Some((
            why,
            format!("start {node}, or give the data up with `partition_data.discard_after`"),
        ));
    }
    let mut details =
        view.reports(name).filter_map(|(node, it)| Some((node, it.details.as_ref()?)));
    if let Some((node, _)) = details.find(|(_, it)| it.is_transfer_failing) {
        let node = names.node(node);
        let why = format!("a partition is unavailable, because {node} cannot get its data");
        return Some((
            why,
            format!(
                "remove the cause in the warning, or reassign it with `quorate node drain {node}`"
            ),
        ));
    }
    let is_failing = |it: &Report| it.build == app.build && it.failures > 0 && !it.is_stable();
    let (node, report) = view.reports(name).find(|(_, it)| is_failing(it))?;
    let node = names.node(node);
    if let Some(help) = after_restart(view, app) {
        let why = format!("the restart is paused: the program failed on {node}: {}", report.why);
        let help = format!("`quorate app logs {name} --on {node}`; {help}");
        return (outdated(view, (name, app)) > 0).then_some((why, help));
    }
    let why = format!("the update is paused: the new version failed on {node}: {}", report.why);
    let help = format!(
        "`quorate app logs {name} --on {node}`; then `quorate app rollback {name}`, or apply a version that works"
    );
    (outdated(view, (name, app)) > 0).then_some((why, help))
}

/// Returns advice if the failing build has the definition of an earlier one, so that a rollback is no remedy.
fn after_restart(view: &View, app: &App) -> Option<String> {
    let name = &app.definition.name;
    let has_secrets = app.definition.program_secrets().next().is_some();
    let is_restart = view.update(name).map_or(has_secrets, |update| {
        update.build < app.build && view.reports(name).all(|(_, it)| it.build >= update.build)
    });
    is_restart.then(|| match has_secrets {
        true => "if you have changed a secret, correct it with `quorate secret set`".to_owned(),
        false => format!("remove the cause, then `quorate app restart {name}`"),
    })
}

/// Returns the cause and a suggested fix if too few replicas are available to commit.
fn lost_replicas(view: &View, database: &DatabaseDoc) -> Option<(String, String)> {
    let DatabaseDoc { name, wanted, copies, .. } = database;
    let is_up = |node: &str| node.parse::<Id>().is_ok_and(|id| view.is_up(id.0));
    let up = copies.iter().filter(|copy| is_up(&copy.node)).count() as u64;
    let why = format!("commits to database {name} need {wanted} replicas, and only {up} are up");
    let help = "start a node with `quorate up --apps`, or lower `copies`".to_owned();
    (up < *wanted && copies.len() as u64 >= *wanted).then_some((why, help))
}

/// Returns the number of instances of a pool or ring that run an earlier version.
fn outdated(view: &View, (name, app): (&Name, &App)) -> usize {
    let is_old = |it: &Report| it.state == State::Ready && it.build != app.build;
    let rolls = app.definition.mode != Mode::Singleton;
    view.reports(name).filter(|(_, it)| rolls && is_old(it)).count()
}

/// Returns the state and a description of an update that is on trial, or has failed it.
pub(crate) fn trial(view: &View, name: &Name) -> Option<(UpdateState, String)> {
    if let Some(trial) = Trial::of(view, name) {
        let (stable, required, observe) =
            (trial.stable().len(), trial.required(), trial.policy.observe);
        let text = format!(
            "the update is on trial: {stable} of {required} new instances are stable, and must stay \
             so for {observe}; `quorate app rollback {name}` aborts it"
        );
        return Some((UpdateState::Trial, text));
    }
    let why = Some(&view.update(name)?.failure).filter(|why| !why.is_empty())?;
    let has_data = !view.app(name)?.definition.database.is_empty();
    let data = match view.deployments().releases.get(name) {
        Some(_) if view.is_releasing(name) => {
            format!(
                " The previous version waits for the release command, or for `quorate app stop {name}` and `start`."
            )
        }
        Some(releases)
            if releases.has_left_changes() && has_data && !view.has_open_attempt(name) =>
        {
            format!(
                " The data may be partly migrated: `quorate app restore {name} --before-release`."
            )
        }
        _ => String::new(),
    };
    let text = format!(
        "the last update was rolled back: {why}.{data} To clear this warning, deploy or apply a corrected \
         definition or the current one"
    );
    Some((UpdateState::RolledBack, text))
}

/// Describes the progress of the rolling update, if one is in progress.
fn update(view: &View, (name, app): (&Name, &App)) -> Option<String> {
    let old = outdated(view, (name, app));
    let is_under_way = |it: &Report| it.build == app.build || it.state == State::Stopping;
    let next = if has_failed(view, name, app.build) {
        format!(
            "the update continues once the new version is stable; if only one node is at fault, `quorate node drain` it \
             and `quorate app restart {name}`"
        )
    } else if view.reports(name).any(|(_, it)| is_under_way(it)) {
        "the update replaces one instance at a time, while all others are ready".to_owned()
    } else {
        format!(
            "if no instance starts the new version, that version has failed before: `quorate app \
             restart {name}` retries it"
        )
    };
    (old > 0).then(|| format!("{old} of its instances run an earlier version; {next}"))
}
