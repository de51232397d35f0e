//! The checks of `doctor` as findings, with one for each server, application, certificate and job.

use quorate_app_host::quoted;
use quorate_app_host::registry::Registry;
use quorate_core::apps::placement::timeline::MoveKind;
use quorate_core::apps::record::{App, View};
use quorate_core::apps::values::{Id, Name};
use quorate_core::procedures::notifications::{Failover, Finding, Observation, Topic};
use quorate_runtime_tokio::node::cluster::Status;
use quorate_units::format_millis;

use crate::app::deployment::{certificate_warnings, job_warnings};
use crate::app::health::{Members, assess, trial};
use crate::app::node_names;
use crate::app::status::NodeNames;
use crate::doctor;
use crate::handles::NodeHandles;
use crate::protocol::CheckDoc;
use crate::protocol::app::UpdateState;

/// The checks that sum up what is reported in more detail, here or by a node without a quorum.
const SUMMARIES: [&str; 3] = ["apps", "peers", "quorum"];
/// The checks that are the same on every node, so that one reports them.
const OF_CLUSTER: [&str; 10] = [
    "cluster", "coverage", "dns", "forks", "level", "notify", "quota", "services", "timing",
    "zones",
];

pub(super) async fn observe(handles: &NodeHandles) -> Observation {
    let me = Id(handles.node.id());
    let mut observation = Observation::default();
    let checks = match doctor::own_checks(handles).await {
        Ok(checks) => checks,
        Err(stalled) => {
            // Whatever else is read would wait for the same disk.
            let name = me.0.short().to_string();
            observation.findings.push(finding(Topic::of_node("disk", me), &name, true, &stalled));
            return observation;
        }
    };

    let names = node_names(handles).await.unwrap_or_default();
    let cluster = handles.node.cluster();
    if let Ok(status) = cluster.status().await
        && status.has_leader()
        && let Ok(view) = Registry::new(cluster.clone()).heard().await
    {
        observation.is_complete = true;
        if !cluster.is_external() {
            observation.members = status.members.iter().map(|it| Id(it.node)).collect();
            observation.findings.extend(servers(&status, &names));
        }
        for app in view.apps() {
            observation.findings.extend(application(&view, &names, app));
            observation.failovers.extend(failover(handles, &names, app.0));
        }
    }

    for CheckDoc { check, ok, warning, finding: text } in checks {
        if (ok && !warning) || SUMMARIES.contains(&check.as_str()) {
            continue;
        }
        let (topic, subject) = match OF_CLUSTER.contains(&check.as_str()) {
            true => (Topic::of_cluster(&check, ""), String::new()),
            false => (Topic::of_node(&check, me), names.node(me.0)),
        };
        observation.findings.push(finding(topic, &subject, !ok, &text));
    }
    observation
}

/// A program's output may have secrets, so a message has no more of it than a token's holder sees.
fn finding(topic: Topic, subject: &str, is_failure: bool, text: &str) -> Finding {
    Finding::new(topic, subject, is_failure, &quoted::conceal(text))
}

fn servers(status: &Status, names: &NodeNames) -> Vec<Finding> {
    let dead = status.members.iter().filter(|it| !it.reachable);
    let dead = dead.map(|member| {
        let name = names.node(member.node);
        let text = format!(
            "{name} is unreachable: start it, or replace it with `quorate server replace OLD NEW` \
             (without `quorate setup`: `quorate cluster remove`, `quorate cluster add`)"
        );
        finding(Topic::of_cluster("server", &member.node.to_string()), &name, true, &text)
    });
    dead.collect()
}

fn application(view: &View, names: &NodeNames, (name, app): (&Name, &App)) -> Vec<Finding> {
    if !app.runs() {
        return Vec::new();
    }
    // A dead server has its own finding, and is not also one of each application.
    let doc = assess(view, names, &Members::default(), (name, app));
    let (mut findings, mut others) = (Vec::new(), doc.warnings.clone());

    let certificates = certificate_warnings(view, name, &doc.deployment);
    let jobs = job_warnings(name, &doc.deployment);
    for (check, is_failure, warnings) in [("certificate", false, certificates), ("job", true, jobs)]
    {
        for (part, text) in warnings {
            others.retain(|it| *it != text);
            let subject = format!("{name}/{part}");
            // A job's text names its log already.
            let text =
                if is_failure { text } else { format!("{text}; see `quorate app status {name}`") };
            findings.push(finding(Topic::of_cluster(check, &subject), &subject, is_failure, &text));
        }
    }

    // Every deploy has a trial.
    if let Some((UpdateState::Trial, text)) = trial(view, name) {
        others.retain(|it| *it != text);
    }
    let is_failure = doc.needs_attention();
    let cause = if is_failure { doc.why.clone().unwrap_or_default() } else { others.join("; ") };
    if !cause.is_empty() {
        // Concealed first, since output that was cut short would otherwise hide the remedy too.
        let cause = quoted::conceal(&cause);
        let help = doc.help.filter(|_| is_failure);
        let help = help.unwrap_or_else(|| format!("for details: `quorate app status {name}`"));
        let topic = Topic::of_cluster("app", name.as_str());
        findings.push(finding(topic, name.as_str(), is_failure, &format!("{cause}; {help}")));
    }
    findings
}

fn failover(handles: &NodeHandles, names: &NodeNames, name: &Name) -> Option<Failover> {
    let moves = handles.logs.as_ref()?.moves().of(name);
    let last = moves.iter().rfind(|it| it.kind == MoveKind::Failover)?;
    let text = format!(
        "{name} has moved from {} to {}, and was down for about {}; for the cause: `quorate status`, \
         and `quorate app logs {name}`",
        names.node(last.from?.0),
        names.node(last.to.0),
        format_millis(last.duration_ms)
    );
    let finding = finding(Topic::of_cluster("move", name.as_str()), name.as_str(), true, &text);
    Some(Failover { finding, at_ms: last.at_ms })
}
