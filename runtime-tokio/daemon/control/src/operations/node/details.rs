//! What `quorate node status` prints about one node.

use quorate_units::format_size;

use crate::client::output::Output;
use crate::client::text::short;
use crate::protocol::health::{HealthDoc, NodeHealthDoc, NodeState};
use crate::protocol::{CheckDoc, Failure, StatusDoc};

/// Prints the details of the node `who` from a status, by default those of the reporting node.
pub(super) fn print(status: StatusDoc, who: Option<&str>, out: &mut Output) -> Result<(), Failure> {
    let outdated = || Failure::refused("the running node is older: restart it");
    let HealthDoc { nodes, mut problems, .. } = status.health.ok_or_else(outdated)?;
    let node = find(&nodes, who.unwrap_or(&status.node))?;
    problems.retain(|problem| node.node == status.node || is_about(problem, node));

    let text = match out.is_json() {
        true => format!("{}\n", serde_json::json!(node)),
        false => details(node, &problems),
    };
    out.raw(text.as_bytes())
}

fn find<'a>(nodes: &'a [NodeHealthDoc], who: &str) -> Result<&'a NodeHealthDoc, Failure> {
    let named =
        nodes.iter().find(|it| it.state != NodeState::Removed && it.name.as_deref() == Some(who));
    let by_id: Vec<_> = nodes.iter().filter(|it| it.node.starts_with(who)).collect();

    match (named, &by_id[..]) {
        (Some(node), _) | (None, &[node]) => Ok(node),
        (None, []) => {
            let message =
                format!("no node has the name or id prefix `{who}`: see `quorate status`");
            Err(Failure::not_found(message))
        }
        (None, all) => {
            let message =
                format!("the ids of {} nodes begin with `{who}`: give more digits", all.len());
            Err(Failure::usage(message))
        }
    }
}

fn details(node: &NodeHealthDoc, problems: &[CheckDoc]) -> String {
    let joined = |all: &[String], by: &str| (!all.is_empty()).then(|| all.join(by));
    let rows = [
        ("node", Some(node.node.clone())),
        ("name", node.name.clone()),
        ("state", Some(node.state.as_str().to_owned())),
        ("role", node.role.map(|it| it.as_str().to_owned())),
        ("address", node.address.clone()),
        ("round trip", node.round_trip_us.map(|us| format!("{:.1} ms", us as f64 / 1e3))),
        ("clock", node.clock_offset_ms.map(|ms| format!("{ms:+} ms"))),
        ("memory", node.resources.and_then(|it| it.memory_bytes).map(format_size)),
        ("free space", node.resources.and_then(|it| it.disk_free_bytes).map(format_size)),
        ("connection", joined(&node.remarks, "; ")),
        ("scheduling", node.restriction.map(|it| it.as_str().to_owned())),
        ("labels", joined(&node.labels, " ")),
        ("applications", joined(&node.apps, ", ")),
    ];
    let problems =
        problems.iter().map(|it| ("problem", Some(format!("{}: {}", it.check, it.finding))));
    rows.into_iter()
        .chain(problems)
        .filter_map(|(label, text)| Some(format!("{label:<13}{}\n", text?)))
        .collect()
}

fn is_about(problem: &CheckDoc, node: &NodeHealthDoc) -> bool {
    let mut words = problem.finding.split([' ', ',', ';', ':', '\'']);
    words.any(|word| word == short(&node.node) || Some(word) == node.name.as_deref())
}
