//! The page's sections about applications: where each one runs, and the timeline of their moves.

use std::cmp::Reverse;

use quorate_core::apps::record::State;
use quorate_core::apps::timeline::{Move, MoveKind, Totals};
use quorate_units::format_millis;

use super::html::{Html, grouped};
use super::view::View;
use quorate_control::date::utc;
use quorate_control::protocol::app::{AppDoc, DatabaseDoc, InstanceDoc};
use quorate_control::protocol::zone::ZoneDoc;

/// Maximum number of applications shown on the page. `quorate app list` lists all of them.
const MAX_APPS: usize = 1_000;
/// Maximum number of moves shown on the page.
const MAX_MOVES: usize = 12;

/// How much attention an application needs, most first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    Problem,
    Warning,
    Healthy,
    Idle,
}

fn zone_of<'a>(view: &'a View, app: &AppDoc) -> Option<&'a ZoneDoc> {
    view.zones.iter().find(|zone| zone.name == app.name)
}

fn is_unreachable(view: &View, node: &str) -> bool {
    let mut members = view.cluster.iter().flat_map(|cluster| &cluster.members);
    members.any(|member| member.node == node && !member.reachable)
}

/// Returns whether the application counts as ready on a node that may have died: a node's report
/// lasts until its lease expires.
fn is_in_doubt(view: &View, app: &AppDoc) -> bool {
    let is_silent = |it: &InstanceDoc| it.state == State::Ready && is_unreachable(view, &it.node);
    app.instances.iter().any(is_silent)
}

fn severity(view: &View, app: &AppDoc) -> Severity {
    let warns =
        !app.warnings.is_empty() || zone_of(view, app).is_some_and(|it| it.warning.is_some());
    match app.state.as_str() {
        _ if app.needs_attention() => Severity::Problem,
        "ready" if !warns && !is_in_doubt(view, app) => Severity::Healthy,
        "stopped" | "elsewhere" if !warns => Severity::Idle,
        _ => Severity::Warning,
    }
}

pub(super) fn applications(html: &mut Html, view: &View) {
    html.raw("<section id=\"apps\">");
    let mut apps: Vec<_> = view.overview.apps.iter().collect();
    if !apps.is_empty() {
        html.raw("<h2>Applications</h2>");
        if !view.overview.is_current {
            html.raw(
                "<p><span class=\"bad\">This node has no cluster leader, so it shows the last ",
            )
            .raw("state that it knew.</span></p>");
        }
        apps.sort_by_key(|(app, _)| severity(view, app));
        html.raw("<ul class=\"apps\">");
        for (app, totals) in apps.iter().take(MAX_APPS) {
            application(html, view, app, totals);
        }
        html.raw("</ul>");
    }
    if let more @ 1.. = apps.len().saturating_sub(MAX_APPS) {
        html.raw("<p class=\"quiet\">").text(more).raw(" more: <code>quorate app list</code></p>");
    }
    html.raw("</section>");
}

fn application(html: &mut Html, view: &View, app: &AppDoc, totals: &Totals) {
    let is_current = view.overview.is_current && !is_in_doubt(view, app);
    let is_problem = severity(view, app) == Severity::Problem;
    html.raw(if is_problem { "<li class=\"problem\">" } else { "<li>" });
    html.raw("<div class=\"title\"><h3>").text(&app.name).raw("</h3>");
    html.raw(match app.state.as_str() {
        _ if is_problem => "<span class=\"bad\">",
        "ready" if is_current => "<span class=\"good\">",
        _ => "<span class=\"away\">",
    });
    html.raw(if is_current { "" } else { "was " });
    html.text(if app.state == "partly" { "degraded" } else { &app.state }).raw("</span><small>");
    html.text(format_args!("{}, {} of {} ready", app.mode, app.ready, app.wanted));
    match totals.restarts {
        0 => html.raw(""),
        1 => html.raw(", 1 restart"),
        restarts => html.raw(", ").text(grouped(restarts)).raw(" restarts"),
    };
    html.raw("</small>");
    if view.is_owner {
        // Application names contain no characters that need URL encoding.
        html.raw("<a href=\"./v1/apps/")
            .text(&app.name)
            .raw("/logs\">Logs<span class=\"spoken\"> of ");
        html.text(&app.name).raw("</span></a>");
    }
    html.raw("</div>");
    instances(html, view, app);
    if let Some(why) = &app.why {
        html.raw(if is_problem { "<p class=\"wrong\">" } else { "<p>" });
        html.sentence(&capitalized(why)).raw("</p>");
    }
    if let Some(help) = app.help.as_ref().filter(|_| is_problem) {
        html.raw("<p>Suggested fix: ").sentence(help).raw("</p>");
    }
    let zone = zone_of(view, app);
    for warning in app.warnings.iter().chain(zone.and_then(|zone| zone.warning.as_ref())) {
        html.raw("<p>Warning: ").sentence(warning).raw("</p>");
    }
    for loss in &app.can_lose {
        html.raw("<p class=\"quiet\">A failover can lose: ").sentence(&loss.what).raw("</p>");
    }
    for doc in &app.databases {
        database(html, view, doc);
    }
    if let Some(ring) = &app.ring {
        html.raw("<p class=\"quiet\">");
        html.text(format_args!("{} partitions, {} moving", ring.partitions, ring.moving));
        html.raw("</p>");
    }
    if let Some(zone) = zone {
        html.raw("<p class=\"quiet\">").text(zone_summary(zone));
        html.raw(". Partition policy: ").text(&zone.on_partition);
        let shared = [&zone.services[..], &zone.events].concat();
        if !shared.is_empty() {
            html.raw(". Shared: ").text(shared.join(", "));
        }
        html.raw("</p>");
    }
    html.raw("</li>");
}

/// Renders the nodes of an application: those that serve it, then its standbys, then those that are
/// down.
fn instances(html: &mut Html, view: &View, app: &AppDoc) {
    let mut all: Vec<&InstanceDoc> = app.instances.iter().collect();
    all.sort_by_key(|it| (it.state == State::StandingBy, view.node_name(&it.node)));
    html.raw("<ul class=\"instances\">");
    for instance in all {
        let (mark, label) = match instance.state {
            _ if is_unreachable(view, &instance.node) => ("<li class=\"wrong\">", "unreachable"),
            _ if instance.fails_health_check() => ("<li class=\"wrong\">", "health check failing"),
            State::Ready if view.overview.is_current => ("<li class=\"serves\">", "ready"),
            State::Ready => ("<li>", "was ready"),
            State::StandingBy => ("<li>", "standby"),
            State::Waiting => ("<li>", "waiting"),
            State::Starting => ("<li>", "starting"),
            State::Stopping => ("<li>", "stopping"),
            State::Pausing => ("<li class=\"wrong\">", "restarting"),
            State::Failed => ("<li class=\"wrong\">", "gave up"),
        };
        html.raw(mark).raw("<b>").text(view.node_name(&instance.node)).raw("</b> ");
        html.raw(label);
        if !instance.checks.is_empty() {
            let passing = instance.checks.values().filter(|it| it.why.is_empty()).count();
            html.text(format_args!(", {passing} of {} checks pass", instance.checks.len()));
        }
        html.raw("</li>");
    }
    for node in &app.down {
        html.raw("<li class=\"wrong\"><b>").text(view.node_name(node)).raw("</b> down</li>");
    }
    html.raw("</ul>");
}

fn database(html: &mut Html, view: &View, doc: &DatabaseDoc) {
    let volumes: Vec<&str> = doc.volumes.keys().map(|name| name.as_str()).collect();
    match doc.files.is_empty() {
        true if !volumes.is_empty() => {
            html.raw("<p class=\"quiet\">Volume ").text(volumes.join(", ")).raw(": ")
        }
        true => html.raw("<p class=\"quiet\">Database ").text(&doc.name).raw(": "),
        false => html.raw("<p class=\"quiet\">Files in ").text(doc.files.join(", ")).raw(": "),
    };
    html.text(format_args!("{} in sync, {} required", view.overview.in_sync(doc), doc.wanted));
    let mut copies: Vec<_> = doc.copies.iter().collect();
    copies.sort_by_key(|copy| copy.state != "writes");
    for copy in copies {
        let node = view.node_name(&copy.node);
        match (copy.state.as_str(), copy.lacks) {
            ("writes", _) => html.text(format_args!("; primary on {node}")),
            (_, Some(lag @ 1..)) => html.text(format_args!("; {node} lags by {}", grouped(lag))),
            _ => continue,
        };
    }
    if let Some(at_ms) = doc.snapshot_ms {
        html.raw("; snapshot as of ").text(quorate_control::date::utc(at_ms));
    }
    html.raw("</p>");
}

fn zone_summary(zone: &ZoneDoc) -> String {
    let primary: String = zone.owner.chars().take(10).collect();
    let role = match zone.state.as_str() {
        "owns" => return "This is its primary zone".to_owned(),
        "gives" => return "It is being handed over to another zone".to_owned(),
        "witnesses" => return format!("This zone is the witness of zone {primary}"),
        "follows" => "is a standby of",
        _ => "is taking over from",
    };
    let lag = match zone.copies.iter().filter_map(|copy| copy.lag_ms).min() {
        Some(lag_ms) => {
            format!(", at most {} behind", format_millis(lag_ms.next_multiple_of(1_000)))
        }
        None => String::new(),
    };
    format!("This zone {role} zone {primary}{lag}")
}

/// Renders the latest moves of all applications, newest first.
pub(super) fn timeline(html: &mut Html, view: &View) {
    let apps = view.overview.apps.iter().map(|(app, _)| app);
    let mut moves: Vec<(&AppDoc, &Move)> =
        apps.flat_map(|app| app.moves.iter().map(move |it| (app, it))).collect();
    moves.sort_by_key(|(_, it)| Reverse(it.at_ms));
    html.raw("<section id=\"moves\">");
    if !moves.is_empty() {
        html.raw("<h2>Moves</h2><ol class=\"moves\">");
        for (app, it) in moves.iter().take(MAX_MOVES) {
            timeline_entry(html, view, app, it);
        }
        html.raw("</ol>");
    }
    if let more @ 1.. = moves.len().saturating_sub(MAX_MOVES) {
        html.raw("<p class=\"quiet\">").text(more);
        html.raw(" earlier: <code>quorate app status --json</code></p>");
    }
    html.raw("</section>");
}

fn timeline_entry(html: &mut Html, view: &View, app: &AppDoc, it: &Move) {
    let time = utc(it.at_ms);
    html.raw("<li class=\"").raw(it.kind.as_str()).raw("\"><time datetime=\"").text(&time);
    html.raw("\">").text(time.split('.').next().unwrap_or_default()).raw(" UTC</time><span><b>");
    html.text(&app.name).raw("</b> ");
    let to = view.node_name(&it.to.0.to_string());
    let verb = if it.kind == MoveKind::Failover { "failed over" } else { "moved" };
    match it.from {
        None => html.text(format_args!("started on {to}")),
        Some(from) if from == it.to => html.text(format_args!("recovered on {to}")),
        Some(from) => {
            let from = view.node_name(&from.0.to_string());
            html.text(format_args!("{verb} from {from} to {to}"))
        }
    };
    html.raw(" <small>in ").text(format_millis(it.duration_ms)).raw("</small></span></li>");
}

fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
}
