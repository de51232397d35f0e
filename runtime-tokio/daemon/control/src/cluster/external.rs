//! What differs when the registry is in an external etcd cluster.

use quorate_runtime_tokio::node::cluster::{Cluster, ExternalStatus, Refusal};

use crate::protocol::cluster::ClusterRequest;
use crate::protocol::ranges::ExternalDoc;
use crate::protocol::{CheckDoc, Failure};
use crate::refusals::SEE_STATUS;

/// Refuses the requests that need Quorate's own consensus log.
pub(super) fn admit(cluster: &Cluster, request: &ClusterRequest) -> Result<(), Failure> {
    if !cluster.is_external() {
        return Ok(());
    }
    let Err(instead) = request.external_support() else { return Ok(()) };
    let message = format!("this node's registry is in etcd, so {instead}");
    Err(Failure::refused(message).with("reason", "external_registry"))
}

/// Adds the reason to a failure that etcd has caused.
pub(super) fn explain(cluster: &Cluster, failure: Failure) -> Failure {
    let Some(problem) = cluster.external().and_then(|it| it.report.problem) else { return failure };
    let message = match failure.message.strip_suffix(SEE_STATUS) {
        Some(what) => format!("{what}; etcd cannot be used: {problem}"),
        None if failure.message == Refusal::Full.to_string() => {
            format!("etcd cannot be used: {problem}")
        }
        None => return failure,
    };
    Failure { message, ..failure }
}

pub(crate) fn describe(ExternalStatus { url, member, report, .. }: ExternalStatus) -> ExternalDoc {
    let problem = report.problem.map(|problem| problem.to_string());
    ExternalDoc { url, member, problem, reconnects: report.reconnects }
}

/// The `doctor` check, which replaces that of the quorum.
pub(crate) fn check(status: ExternalStatus) -> CheckDoc {
    let doc = describe(status);
    match doc.outage() {
        Some(finding) => CheckDoc::fail("registry", finding),
        None => CheckDoc::pass(
            "registry",
            format!("the registry is in etcd, and {} answers", doc.member),
        ),
    }
}
