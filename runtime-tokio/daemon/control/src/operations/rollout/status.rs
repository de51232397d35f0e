//! `quorate rollout status`

use std::{fmt, io};

use quorate_core::quorum::report::{self, SignedReport};
use quorate_core::quorum::signal::Version;
use quorate_runtime_tokio::host::handle::Stopped;
use quorate_runtime_tokio::rollout::Rollout;

use super::lookup::{parse_version, rollout_of};
use super::print::row;
use crate::client::text::{short, utc};
use crate::declaration::prelude::*;
use crate::protocol::rollout::{ReleaseAction, RolloutDoc};
use crate::rollout::standing;

pub(super) const DECLARATION: Declaration = declare::<Status>()
    .commands(&[sends::<Status>("rollout status", EXAMPLES)])
    .routes(&[get("/v1/rollouts", "rollouts", Permission::ReadAll)
        .summary("Get this node's rollout status")
        .sends(|_| Ok(Status { version: None }.into()))
        .returns(of::<RolloutDoc>)]);

const EXAMPLES: &[&str] = &["quorate rollout status", "quorate rollout status --version 1.2.0"];

/// Show votes, missing signatures, conflicts, waves and this node's results
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Status {
    /// Show only this version, with the reports of all nodes
    #[arg(long, value_name = "VERSION")]
    pub version: Option<String>,
}

impl Operation for Status {
    const FAMILY: Family = Family::Rollout;
    const NAME: &str = "status";
    type Reply = StatusReply;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<StatusReply>,
    ) -> Result<(), Failure> {
        let rollout = rollout_of(context.handles)?;
        let version = self.version.as_deref().map(parse_version).transpose()?;
        replies.send(standing(context.handles, rollout, version.clone()).await?).await?;

        let Some(version) = version else { return Ok(()) };
        for report in reports(rollout, version).await? {
            replies.send(report).await?;
        }
        Ok(())
    }
}

async fn reports(rollout: &Rollout, version: Version) -> Result<Vec<ReportDoc>, Stopped> {
    let ids = rollout.look(move |machine| {
        let certificates = machine.kept().certificates().iter();
        let of = certificates.filter(|(proposal, _)| proposal.version == version);
        of.map(|(proposal, _)| proposal.id()).collect::<Vec<_>>()
    });
    let mut all = Vec::new();
    for id in ids.await? {
        let mut after = None;
        loop {
            let (page, next) = rollout.look(move |machine| machine.page(id, after)).await?;
            all.extend(page.iter().map(|signed| report_doc(signed)));
            after = next;
            if after.is_none() {
                break;
            }
        }
    }
    Ok(all)
}

fn report_doc(signed: &SignedReport) -> ReportDoc {
    let report = &signed.report;
    let (status, error) = match &report.status {
        report::Status::Success => (ReportStatus::Success, None),
        report::Status::Failure(error) => (ReportStatus::Failure, Some(error.clone())),
    };
    ReportDoc {
        node: report.node.to_string(),
        proposal: report.proposal.to_string(),
        version: report.version.to_string(),
        action: report.action.into(),
        status,
        error,
        at_s: report.at,
    }
}

one_of! {
    pub enum StatusReply {
        Standing(RolloutDoc),
        Report(ReportDoc),
    }
}

/// A node's report on a rollout.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReportDoc {
    node: String,
    proposal: String,
    version: String,
    action: ReleaseAction,
    status: ReportStatus,
    error: Option<String>,
    /// The time of the report, in seconds since the Unix epoch on the reporting node's clock.
    at_s: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "RolloutReportStatus")]
enum ReportStatus {
    Success,
    Failure,
}

impl fmt::Display for ReportStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl Document for ReportDoc {
    const TAGS: Tags<'static> = Tags::answer("rollout", "report");
}

impl Show for ReportDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let (when, node) = (utc(self.at_s.saturating_mul(1_000)), short(&self.node));
        let why = self.error.as_ref().map_or(String::new(), |error| format!(": {error}"));
        row(out, "report", &format!("{node}  {when}  {}{why}", self.status))
    }
}
