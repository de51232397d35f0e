//! The status of planned stops.

use quorate_core::apps::record::stop::{RETURN_WITHIN_MS, Stop};
use quorate_core::apps::record::{App, Report, State, View};
use quorate_core::apps::values::{Mode, Name, Span};
use quorate_core::machine::NodeId;

use super::status::NodeNames;
use crate::date::{now_ms, utc};
use crate::protocol::app::{StopDoc, StopState};

/// How long after it began a stop that may have lost data is a warning, in milliseconds.
const WARN_FOR_MS: u64 = 3_600_000;

/// Returns a text that changes whenever a stop makes progress.
pub(super) fn progress(view: &View) -> String {
    let reports = view.deployments().stops.keys().filter_map(|(app, node)| view.report(app, *node));
    reports.filter_map(|it| Some(it.details.as_ref()?.stop.as_str())).collect()
}

pub(super) fn describe(view: &View, names: &NodeNames, name: &Name, app: &App) -> Vec<StopDoc> {
    let recorded = |(node, stop)| recorded(view, names, name, node, stop);
    let mut all: Vec<StopDoc> = view.stops(name).filter_map(recorded).collect();
    for (node, report) in view.live_reports(name) {
        if app.definition.mode != Mode::Singleton
            || report.token.is_none()
            || view.is_stopping(name, node)
        {
            continue;
        }
        let (state, message) = match report.state {
            State::Stopping => (StopState::Stopping, "waiting for the program to exit"),
            _ if is_to_stop(view, app, node, report) => (StopState::Requested, "not signalled yet"),
            _ => continue,
        };
        let node = node.to_string();
        all.push(StopDoc { node, state, at_ms: None, forced: false, message: message.to_owned() });
    }
    all
}

fn is_to_stop(view: &View, app: &App, node: NodeId, report: &Report) -> bool {
    let name = &app.definition.name;
    let placed = view.placed(name).and_then(|table| table.moved);
    let is_moved = app.moved.is_some_and(|it| it.to.0 != node && placed != Some(it.at));
    !app.runs() || report.build != app.build || is_moved || view.gives_way(name, node)
}

fn recorded(
    view: &View,
    names: &NodeNames,
    name: &Name,
    node: NodeId,
    stop: &Stop,
) -> Option<StopDoc> {
    let report = view.report(name, node);
    let place = names.node(node);
    let is_awaited = view.awaited_stop(name).is_some_and(|(at, _)| at == node);
    let kept = format!(
        "It is still on {place}, and is used if the program next starts there; otherwise it is \
         quarantined"
    );
    // A restart under the same lock has replicated what the stop left.
    let has_restarted =
        report.is_some_and(|it| it.state == State::Ready && it.token == Some(stop.token));
    // After a failed start the node campaigns again. After a lost lease it has yet to try.
    let is_retrying =
        is_awaited && view.is_stop_blocked(name, node) && report.is_some_and(|it| it.failures > 0);
    let (state, message) = match &stop.unsaved {
        _ if view.is_stopping(name, node) || is_retrying => {
            let details = report.and_then(|it| it.details.as_deref());
            let text = details.map(|it| it.stop.as_str()).filter(|it| !it.is_empty());
            let text = text.unwrap_or("waiting for the program to exit");
            let is_stopped = view.app(name).is_some_and(|it| it.stopped);
            let then = if is_stopped { " and run `quorate app start`" } else { "" };
            match view.is_stop_blocked(name, node) {
                true => (
                    StopState::Blocked,
                    format!(
                        "{text}. {place} keeps the application until that succeeds: remove the \
                         cause{then}, or give that data up with `--force`"
                    ),
                ),
                false => (StopState::Stopping, text.to_owned()),
            }
        }
        _ if is_awaited => (
            StopState::Stopping,
            format!(
                "{place} has failed or lost its lease, and the other nodes wait {} for it to finish",
                Span(RETURN_WITHIN_MS)
            ),
        ),
        _ if !stop.is_over || stop.has_lapsed => (
            StopState::Unreplicated,
            format!(
                "{place} failed or lost its lease during the stop, so what the program wrote last \
                 may not have been replicated"
            ),
        ),
        Some(why) if !has_restarted => (
            StopState::Unreplicated,
            format!("what the program wrote last may not have been replicated ({why}). {kept}"),
        ),
        _ if !stop.was_killed => return None,
        _ if stop.is_forced => (
            StopState::Killed,
            "the stop was forced, so the program was killed, and may not have saved its data"
                .to_owned(),
        ),
        _ => (
            StopState::Killed,
            "the program had to be killed, and may not have saved its data: raise `stop_within`, \
             or check that it exits on its `stop_signal`"
                .to_owned(),
        ),
    };
    let node = node.to_string();
    Some(StopDoc { node, state, at_ms: Some(stop.at_ms), forced: stop.is_forced, message })
}

/// Describes the stops that need attention. One without replicated data has lost nothing of ours.
pub(super) fn warnings(names: &NodeNames, app: &App, stops: &[StopDoc]) -> Vec<String> {
    let warning = |it: &StopDoc| {
        let at_ms = it.at_ms.filter(|_| !app.definition.database.is_empty())?;
        let is_recent = it.state.is_over() && now_ms().saturating_sub(at_ms) < WARN_FOR_MS;
        let node = names.0.get(&it.node).unwrap_or(&it.node);
        (is_recent || it.state == StopState::Blocked)
            .then(|| format!("the stop on {node} at {}: {}", utc(at_ms), it.message))
    };
    stops.iter().filter_map(warning).collect()
}
