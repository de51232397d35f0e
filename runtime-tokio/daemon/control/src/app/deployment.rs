//! The part of an application's status about its deploys, its ingress, its certificates and its jobs.

use quorate_core::apps::definition::Definition;
use quorate_core::apps::definition::ingress::certificate::Certificate;
use quorate_core::apps::definition::jobs::{Outcome, Run};
use quorate_core::apps::deploy::request::rollback_target;
use quorate_core::apps::deploy::{Cause, Deploy, Phase, progress};
use quorate_core::apps::placement::followed_to;
use quorate_core::apps::record::deployment::IngressNode;
use quorate_core::apps::record::{State, View};
use quorate_core::apps::routing::{certificate, former_hosts};
use quorate_core::apps::stack::Service;
use quorate_core::apps::values::Name;

use super::status::NodeNames;
use crate::date::{now_ms, utc};
use crate::protocol::deploy::{
    CauseDoc, CertificateDoc, DeployDoc, DeploymentDoc, JobDoc, StackServiceDoc,
};

/// A certificate is reported once less than this part of its validity is left.
const EXPIRY_WARNING_DIVISOR: u64 = 6;
/// The difference between two nodes' clocks that is not reported, in milliseconds.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

pub(crate) fn describe(view: &View, definition: &Definition) -> DeploymentDoc {
    let records = view.deployments();
    let name = &definition.name;
    let port = |of: fn(&IngressNode) -> Option<u16>| records.ingress.values().find_map(of);
    let mut doc = DeploymentDoc {
        release_ms: records.releases.get(name).and_then(|it| it.latest_ms()),
        failed_release_ms: records.releases.get(name).and_then(|it| it.abandoned_ms()),
        rollback_to: rollback_number(view, name),
        follows_to: followed_to(view, name).iter().map(ToString::to_string).collect(),
        deploy: view.deploys(name).next_back().map(|it| describe_deploy(view, it)),
        services: describe_services(view, definition),
        ..DeploymentDoc::default()
    };
    for (http, host) in
        definition.http.iter().flat_map(|http| http.names().map(move |host| (http, host)))
    {
        let secure = port(|it| it.https).filter(|_| http.https);
        let path = http.path.first().map_or("", |it| it.as_str());
        let url = match (secure, port(|it| it.http)) {
            (Some(443), _) => Some(format!("https://{host}{path}")),
            (Some(port), _) => Some(format!("https://{host}:{port}{path}")),
            (None, Some(80)) => Some(format!("http://{host}{path}")),
            (None, port) => port.map(|port| format!("http://{host}:{port}{path}")),
        };
        doc.urls.extend(url.filter(|_| http.host.contains(host)));
        let validity = certificate(view, name, host).and_then(|it| it.validity_ms);
        doc.certificates.extend(secure.map(|_| CertificateDoc {
            host: host.to_string(),
            expires_ms: validity.map(|(_, to)| to),
        }));
    }
    doc.tcp_ports = definition.tcp.iter().map(|tcp| tcp.listen).collect();
    for (job, settings) in &definition.job {
        let history = records.jobs.get(&(name.clone(), job.clone()));
        let mut runs = history.map_or_default(|history| history.runs.clone());
        // Only the next primary records this.
        let has_stopped = |run: &&mut Run| {
            view.report(name, run.node.0).is_none_or(|it| it.state != State::Ready)
        };
        if let Some(run) =
            runs.last_mut().filter(|run| run.outcome == Outcome::Running).filter(has_stopped)
        {
            run.outcome = Outcome::Interrupted;
        }
        let time_zone = settings.time_zone.clone().unwrap_or_else(|| "UTC".to_owned());
        doc.jobs.push(JobDoc {
            name: job.to_string(),
            schedule: settings.schedule.to_string(),
            time_zone,
            runs,
        });
    }
    doc
}

/// Returns each service of a stack, with its state on the node that runs it.
fn describe_services(view: &View, definition: &Definition) -> Vec<StackServiceDoc> {
    let Some(stack) = &definition.stack else { return Vec::new() };
    let reports = view.live_reports(&definition.name);
    let known = || reports.iter().flat_map(|(_, it)| &it.details).flat_map(|it| &it.services);
    let describe = |(name, service): (&String, &Service)| {
        let status = known().find(|it| it.service == *name);
        StackServiceDoc {
            name: name.clone(),
            image: service.image.clone(),
            state: status.map(|it| it.state),
            restarts: status.map_or(0, |it| it.restarts),
            is_web: stack.web.as_ref() == Some(name),
            ports: service.ports.iter().cloned().collect(),
        }
    };
    stack.services.iter().map(describe).collect()
}

fn rollback_number(view: &View, name: &Name) -> Option<u64> {
    // A rollback would only withdraw a deploy that has changed nothing yet.
    let is_fetching = view.active_deploy(name).is_some_and(|it| it.phase == Phase::Fetching);
    let target = rollback_target(view, view.app(name)?, None).ok().filter(|_| !is_fetching)?;
    let same = view.deploys(name).filter(|it| it.definition == *target);
    same.max_by_key(|it| (it.was_ready, it.number)).map(|it| it.number)
}

pub(crate) fn describe_deploy(view: &View, deploy: &Deploy) -> DeployDoc {
    let Deploy { number, definition, .. } = deploy;
    let name = &definition.name;
    let cause =
        |it: &Cause| CauseDoc { why: it.why.clone(), node: it.node.map(|id| id.0.to_string()) };
    let app = view.app(name);
    let is_current = |it: &&Deploy| {
        app.is_some_and(|app| app.definition == it.definition)
            && (it.was_ready || it.started_ms.is_some())
    };
    // After a failed deploy of the same definition, the earlier one still stands for it.
    let mut candidates = view.deploys(name).rev().filter(is_current);
    let current = candidates.find(|it| it.was_ready || !it.phase.is_over());
    let current = current.or_else(|| view.deploys(name).rfind(is_current));
    DeployDoc {
        name: name.to_string(),
        number: *number,
        kind: deploy.kind,
        phase: deploy.phase,
        step: progress::step(view, deploy),
        author: deploy.origin.author.clone(),
        commit: deploy.origin.commit.clone(),
        artifact: definition.artifact.clone(),
        image: definition.image.clone().or_else(|| main_image(definition)),
        replaces: deploy.replaces,
        requested_ms: deploy.requested_ms,
        ended_ms: deploy.ended_ms,
        current: current.is_some_and(|it| it.number == *number),
        can_roll_back: app.is_some_and(|app| rollback_target(view, app, Some(*number)).is_ok()),
        migrated: deploy.has_migrated,
        failure: deploy.failure.as_ref().map(cause),
        rollback_failure: deploy.rollback_failure.as_ref().map(cause),
        urls: Vec::new(),
    }
}

/// Returns the image that stands for a stack in its history.
fn main_image(definition: &Definition) -> Option<String> {
    let stack = definition.stack.as_ref()?;
    Some(stack.services.get(stack.service(None).ok()?)?.image.clone())
}

pub(crate) fn warnings(
    view: &View,
    names: &NodeNames,
    definition: &Definition,
    doc: &DeploymentDoc,
) -> Vec<String> {
    let records = view.deployments();
    let name = &definition.name;
    let mut all: Vec<String> = definition.stack.iter().flat_map(super::stacks::warnings).collect();
    if records.ingress.is_empty() && (definition.http.is_some() || !definition.tcp.is_empty()) {
        all.push(
            "no node has an ingress, so clients cannot reach it: start nodes with `--ingress`"
                .to_owned(),
        );
    }
    for (node, ingress) in &records.ingress {
        let own = ingress.unavailable.iter().filter(|(port, _)| doc.tcp_ports.contains(port));
        all.extend(own.map(|(port, why)| {
            format!("the ingress of {} cannot listen on port {port}: {why}", names.node(*node))
        }));
    }
    all.extend(certificate_warnings(view, name, doc).into_iter().map(|(_, text)| text));
    all.extend(former_hosts(view, name).into_iter().map(|(_, host)| {
        format!("{host} is still served until the new names have certificates, or the definition changes again")
    }));
    all.extend(job_warnings(name, doc).into_iter().map(|(_, text)| text));
    all
}

/// Returns the host names whose certificate has a problem, each with that problem.
pub(crate) fn certificate_warnings(
    view: &View,
    name: &Name,
    doc: &DeploymentDoc,
) -> Vec<(String, String)> {
    let warning = |CertificateDoc { host, .. }: &CertificateDoc| {
        let why = certificate_problem(certificate(view, name, &host.parse().ok()?)?)?;
        Some((host.clone(), format!("the certificate for {host}: {why}")))
    };
    doc.certificates.iter().filter_map(warning).collect()
}

/// Returns the jobs that have a problem, each with that problem.
pub(crate) fn job_warnings(name: &Name, doc: &DeploymentDoc) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for JobDoc { name: job, runs, .. } in &doc.jobs {
        let mut warn = |text| all.push((job.clone(), text));
        if let Some(run) = runs.last().filter(|run| run.due_ms > now_ms() + CLOCK_TOLERANCE_MS) {
            warn(format!(
                "the job `{job}` last ran for {}, which is in the future, so it may skip occurrences: check the clocks",
                utc(run.due_ms)
            ));
        }
        let Some(run) = runs.iter().rfind(|run| run.outcome != Outcome::Running) else { continue };
        let how = match run.outcome {
            Outcome::Failed => "failed",
            Outcome::TimedOut => "ran longer than its `within`, and was stopped",
            Outcome::Interrupted => "was interrupted when the program stopped",
            _ => continue,
        };
        warn(format!(
            "the job `{job}` of {} {how}: see `quorate app logs {name} --job {job}`",
            utc(run.due_ms)
        ));
    }
    all
}

fn certificate_problem(record: &Certificate) -> Option<String> {
    let now_ms = now_ms();
    let expiry = record.validity_ms.and_then(|(from, to)| match to.checked_sub(now_ms) {
        None => Some(format!("it expired at {}", utc(to))),
        Some(left) => (left < to.saturating_sub(from) / EXPIRY_WARNING_DIVISOR)
            .then(|| format!("it expires at {}", utc(to))),
    });
    let problem = Some(record.problem.clone()).filter(|problem| !problem.is_empty());
    let retry = (problem.is_some() && record.failures > 0).then(|| {
        format!(
            "the next order is at {}, or when the definition is applied again",
            utc(record.next_order_ms)
        )
    });
    let parts: Vec<String> = [expiry, problem, retry].into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}
