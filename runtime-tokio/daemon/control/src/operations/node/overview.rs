//! The overview at the top of `quorate status`.

use std::io::{self, Write};

use crate::client::output::{Output, Show};
use crate::client::table::Table;
use crate::client::text::{column, name_of, short};
use crate::client::wording;
use crate::operations::backup::coverage_lines;
use crate::protocol::Failure;
use crate::protocol::app::Restriction;
use crate::protocol::health::{
    AppHealthDoc, HealthDoc, NodeHealthDoc, NodeRole, NodeState, QuorumDoc, Verdict,
};

/// Maximum number of nodes, and of applications, in the overview.
const MAX_ROWS: usize = 12;
/// Maximum number of an application's nodes or addresses in its row.
const MAX_NAMED: usize = 3;

/// Writes lines under one label, and names the command that lists those that do not fit.
fn section(output: &mut Output, label: &str, lines: &[String], all: &str) -> io::Result<()> {
    let more = lines.len().checked_sub(MAX_ROWS).filter(|more| *more > 0);
    let more = more.map(|more| format!("{more} more: `{all}`"));
    let mut labels = [label].into_iter();
    let mut shown = lines.iter().take(MAX_ROWS).chain(&more);
    shown.try_for_each(|line| {
        writeln!(output, "{:<13}{}", labels.next().unwrap_or(""), line.trim_end())
    })
}

fn abridged(all: &[impl AsRef<str>]) -> String {
    let mut named: Vec<&str> = all.iter().take(MAX_NAMED).map(AsRef::as_ref).collect();
    named.extend((all.len() > MAX_NAMED).then_some("…"));
    named.join(", ")
}

fn add_node(table: &mut Table, node: &NodeHealthDoc, is_me: bool) {
    let me = is_me.then(|| wording::message("(this node)"));
    let notes = node.restriction.map(Restriction::as_str).into_iter().chain(me.as_deref());
    let role = node.role.map_or("-", NodeRole::as_str);
    let start = format!("{}  {:<13}{role:<9}", column(&node.node), node.state.as_str());
    let cells = [(start.as_str(), 0), (node.address.as_deref().unwrap_or("-"), 21)];
    table.push(&cells, &format!(" {}", Vec::from_iter(notes).join("  ")));
}

fn quorum_line(QuorumDoc { voters, up, leader, .. }: &QuorumDoc) -> String {
    let margin = match up.checked_sub(voters / 2 + 1) {
        None => "no quorum".to_owned(),
        Some(0) => "no more may fail".to_owned(),
        Some(spare) => format!("{spare} more may fail"),
    };
    let leader =
        leader.as_ref().map_or("no leader".to_owned(), |it| format!("{} leads", short(it)));
    wording::message(&format!("{up} of {voters} voters up, {margin}; {leader}"))
}

fn app_line(app: &AppHealthDoc, width: usize) -> String {
    let nodes: Vec<&str> = app.nodes.iter().map(|it| name_of(it).unwrap_or(short(it))).collect();
    let on = if nodes.is_empty() { String::new() } else { format!("  on {}", abridged(&nodes)) };
    let at = if app.addresses.is_empty() { "" } else { "  at " };
    let AppHealthDoc { name, ready, wanted, addresses, .. } = app;
    let state = app.state.as_str();
    format!("{name:<width$}  {state:<10}{ready}/{wanted}{on}{at}{}", abridged(addresses))
}

impl Show for HealthDoc {
    fn show(&self, output: &mut Output) -> io::Result<()> {
        let verdict = self.verdict.as_str();
        let mut lines = vec![match self.verdict {
            Verdict::Healthy => format!("{verdict}: all checks pass"),
            _ => verdict.to_owned(),
        }];
        let problems = self.problems.iter();
        lines.extend(problems.map(|it| format!("{}: {}", it.check, it.finding)));
        section(output, "health", &lines, "quorate doctor")?;
        let current = self.nodes.iter().enumerate();
        let current = current.filter(|(at, node)| *at == 0 || node.state != NodeState::Removed);
        let (mut table, mut text) = (Table::default(), Vec::new());
        current.for_each(|(at, node)| add_node(&mut table, node, at == 0));
        table.write_to(&mut text)?;
        let nodes: Vec<String> =
            String::from_utf8_lossy(&text).lines().map(str::to_owned).collect();
        section(output, &wording::message("nodes"), &nodes, "quorate --json status")?;
        section(output, "quorum", &Vec::from_iter(self.quorum.as_ref().map(quorum_line)), "")?;
        let width = self.apps.iter().map(|app| app.name.len()).max().unwrap_or(0);
        let apps: Vec<String> = self.apps.iter().map(|app| app_line(app, width)).collect();
        section(output, "applications", &apps, "quorate app status")
    }
}

/// Writes the overview, and the empty line that separates it from the node's details.
pub(super) fn overview(
    output: &mut Output,
    health: &HealthDoc,
    backup: Option<&str>,
) -> io::Result<()> {
    health.show(output)?;
    let mut lines = health.backups.as_ref().map_or_default(coverage_lines);
    lines.extend(backup.map(str::to_owned));
    if lines.is_empty() {
        lines.push(match health.backups {
            Some(_) => "none: run `quorate backup enable LOCATION`".to_owned(),
            None => wording::message("none by this node: see `quorate backup create`"),
        });
    }
    if let Some(last) = &health.mirror_backup {
        lines[0].insert_str(0, "own data: ");
        lines.insert(0, format!("mirrored stores: {last}"));
    }
    section(output, "backup", &lines, "quorate backup status")?;
    section(output, "dns", &Vec::from_iter(health.dns.clone()), "")?;
    let webhooks = (!health.webhooks.is_empty()).then(|| health.webhooks.join(", "));
    section(output, "notify", &Vec::from_iter(webhooks), "")?;
    writeln!(output)
}

/// Returns the verdict on a node that does not answer.
pub(super) fn unanswered(failure: &Failure) -> String {
    format!("{:<13}{}\n{:<13}node: {}\n", "health", Verdict::Failing.as_str(), "", failure.message)
}
