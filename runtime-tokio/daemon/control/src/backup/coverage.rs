//! The [coverage](quorate_core::procedures::backup::coverage) of the cluster's backups, for `backup status`,
//! `status`, `doctor` and the metrics.

use quorate_app_host::registry::Registry;
use quorate_core::procedures::backup::coverage::{self, Part, Schedule, Standing};
use quorate_runtime_tokio::node::cluster::{Read, Status};

use super::setting;
use super::support::cluster_failure;
use crate::app::node_names;
use crate::date::{now_ms, utc};
use crate::handles::NodeHandles;
use crate::protocol::coverage::{CoverageDoc, CoverageState, CoveredDoc, NodeScheduleDoc};
use crate::protocol::{CheckDoc, Failure};

const NAME: &str = "coverage";
/// Maximum number of applications that a finding names.
const MAX_NAMED: usize = 8;

pub(crate) async fn assess(handles: &NodeHandles, read: Read) -> Result<CoverageDoc, Failure> {
    let (cluster, failed) = (handles.node.cluster(), |error| cluster_failure(handles, &error));
    let members = cluster.status().await.map_err(failed)?.members;
    // An external registry has no members.
    let members: Vec<_> =
        members.iter().filter(|_| !cluster.is_external()).map(|it| it.node).collect();
    let (registry, mesh) = (Registry::new(cluster), setting::mesh(handles).await?);
    let found = coverage::assess(&registry, &mesh, &members, read).await.map_err(failed)?;

    let names = node_names(handles).await?;
    let part = |part: Part| CoveredDoc {
        app: part.app.map(|it| it.to_string()),
        definition_only: part.is_definition_only,
        state: state(part.standing),
        current_ms: part.progress.current_ms,
        node: part.node.map(|it| names.node(it.0)),
        error: part.progress.error,
    };
    let schedule = |Schedule { node, location, last_ms, .. }: Schedule, ended| NodeScheduleDoc {
        node: names.node(node.0),
        location,
        last_ms,
        ended,
    };
    let working = found.schedules.into_iter().map(|it| schedule(it, false));
    Ok(CoverageDoc {
        disabled: found.plan.as_ref().is_some_and(|it| it.location.is_none()),
        location: found.plan.and_then(|it| it.location),
        at_ms: now_ms(),
        parts: found.parts.into_iter().map(part).collect(),
        schedules: working.chain(found.ended.into_iter().map(|it| schedule(it, true))).collect(),
        stalled: found.stalled.iter().map(ToString::to_string).collect(),
        unprotected: found.unprotected.iter().map(ToString::to_string).collect(),
    })
}

fn state(standing: Standing) -> CoverageState {
    match standing {
        Standing::Current => CoverageState::Current,
        Standing::Starting => CoverageState::Starting,
        Standing::Withheld => CoverageState::Withheld,
        Standing::Behind => CoverageState::Behind,
        Standing::Lapsed => CoverageState::Lapsed,
        Standing::Abandoned => CoverageState::Abandoned,
    }
}

/// Returns the coverage as this node's replica of the registry has it, which needs no quorum.
pub async fn status(handles: &NodeHandles) -> Option<CoverageDoc> {
    let cluster = handles.node.cluster();
    // The check `registry` says why etcd cannot be used, and a read would wait for it.
    let is_usable =
        |it: Status| it.cluster.is_some() && (it.has_leader() || !cluster.is_external());
    if !handles.running || handles.first.is_some() || !cluster.status().await.is_ok_and(is_usable) {
        return None;
    }
    Box::pin(assess(handles, Read::Local)).await.ok()
}

/// The check `coverage`, which is the same on every member.
pub(crate) async fn examine(handles: &NodeHandles) -> Option<CheckDoc> {
    let mut coverage = status(handles).await?;
    // The data of `quorate dev` is for trying things out.
    if crate::dev::directory_of(&handles.data).is_some() {
        coverage.unprotected.clear();
    }
    judge(&coverage)
}

pub(crate) fn judge(coverage: &CoverageDoc) -> Option<CheckDoc> {
    if let Some(location) = &coverage.location {
        return Some(judge_parts(location, &coverage.parts));
    }
    if let Some(NodeScheduleDoc { node, location, last_ms, .. }) =
        coverage.schedules.iter().find(|it| it.ended)
    {
        let finding = format!(
            "the backups that {node} made to {location} have ended, the last at {}: run `quorate backup \
             enable LOCATION`, or `quorate backup disable` if you want none",
            utc(*last_ms)
        );
        return Some(CheckDoc::fail(NAME, finding));
    }

    if let Some(first) = coverage.stalled.first() {
        let finding = format!(
            "the snapshots of {} have stopped: see `quorate app status {first}`, or run `quorate backup \
             enable LOCATION`, which needs nothing on the servers",
            listed(coverage.stalled.iter().map(String::as_str))
        );
        return Some(CheckDoc::fail(NAME, finding));
    }

    let finding = format!(
        "the data of {} has no backup: run `quorate backup enable LOCATION`, or `quorate backup disable` \
         if you want none",
        listed(coverage.unprotected.iter().map(String::as_str))
    );
    (!coverage.unprotected.is_empty()).then(|| CheckDoc::warn(NAME, finding))
}

/// Reports the parts that are in the worst state, with the cause of the first.
fn judge_parts(location: &str, parts: &[CoveredDoc]) -> CheckDoc {
    use CoverageState::{Abandoned, Behind, Lapsed, Starting};

    let in_state = |state| parts.iter().filter(move |it| it.state == state && !it.definition_only);
    let worst =
        [Lapsed, Abandoned, Behind, Starting].into_iter().find_map(|it| in_state(it).next());
    let Some(first) = worst else {
        return CheckDoc::pass(NAME, format!("every change is backed up to {location}"));
    };

    let what = listed(in_state(first.state).map(|it| it.app.as_deref().unwrap_or("the cluster")));
    let reach = match in_state(first.state).map(|it| it.current_ms).min().flatten() {
        Some(at_ms) => format!("the backup of {what} in {location} ends at {}", utc(at_ms)),
        None => format!("{location} has no backup of {what} yet"),
    };
    let node = first.node.as_deref().unwrap_or("a node");
    let cause = match (first.state, &first.error) {
        (Abandoned, _) => {
            "no node writes it: start the nodes that have the data, or finish their upgrade"
                .to_owned()
        }
        (_, Some(error)) => format!(
            "on {node}: {error}. It catches up by itself once that ends; new credentials need `quorate \
             backup enable {location}`"
        ),
        (_, None) => format!("{node} is still writing it: see `quorate backup status`"),
    };
    match first.state.is_failure() {
        true => CheckDoc::fail(NAME, format!("{reach}; {cause}")),
        false => CheckDoc::warn(NAME, format!("{reach}; {cause}")),
    }
}

fn listed<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let all: Vec<&str> = names.collect();
    match all.split_at_checked(MAX_NAMED) {
        Some((named, more @ [_, ..])) => format!("{} and {} more", named.join(", "), more.len()),
        _ => all.join(", "),
    }
}
