//! What differs when the registry is in an external etcd cluster.

use quorate_runtime_tokio::node::cluster::{Cluster, ExternalStatus, Refusal};

use crate::protocol::ranges::ExternalDoc;
use crate::protocol::{CheckDoc, Failure};
use crate::refusals::SEE_STATUS;

// These complete the refusals of requests that need Quorate's own consensus log.
pub(crate) const NO_MEMBERS: &str = "there is no cluster to create or to add a node to. Every node \
                                     with the same setting `registry` takes part";
pub(crate) const USE_ETCD: &str = "etcd's own tools manage its members, history and limits";
pub(crate) const NO_RANGES: &str =
    "ranges are not available. Use `reg list`, `reg txn` and `reg watch`";
pub(crate) const NO_NESTING: &str = "nested transactions are not available";
pub(crate) const NO_IMPORTS: &str = "imports and chosen lease ids are not available";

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
