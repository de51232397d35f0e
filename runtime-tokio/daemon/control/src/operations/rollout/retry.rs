//! `quorate rollout retry`

use std::io::{self, Write};

use quorate_core::quorum::{Command, Outcome, Quorum, Stage};
use quorate_runtime_tokio::rollout::Rollout;

use super::lookup::{WhichVersion, parse_version, rollout_of};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Retry>()
    .commands(&[sends::<Retry>("rollout retry", &["quorate rollout retry --version 1.2.0"])])
    .routes(&[post("/v1/rollout/retry", "retryRollout", Permission::Owner)
        .summary("Run a failed release again")
        .sends(|it| Ok(Retry { version: it.body::<WhichVersion>()?.version }.into()))
        .accepts(of::<WhichVersion>)]);

/// Run a release that failed on this node again
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Retry {
    /// The version to retry [default: the one that finished last]
    #[arg(long, value_name = "VERSION")]
    version: Option<String>,
}

impl Operation for Retry {
    const FAMILY: Family = Family::Rollout;
    const NAME: &str = "retry";
    type Reply = RetriedDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("retry rollout", self.version.as_deref().unwrap_or_default())
    }

    async fn run(self, context: Context<'_>, replies: &Replies<RetriedDoc>) -> Result<(), Failure> {
        replies.send(retry(rollout_of(context.handles)?, self.version).await?).await
    }
}

/// Schedules a release that failed on this node to run again.
async fn retry(rollout: &Rollout, version: Option<String>) -> Result<RetriedDoc, Failure> {
    let version = version.as_deref().map(parse_version).transpose()?;
    let wanted = version.clone();
    let last = move |machine: &Quorum| {
        let runs = machine.kept().runs().values();
        let of = runs.filter(|run| wanted.as_ref().is_none_or(|of| run.proposal.version == *of));
        of.max_by_key(|run| (run.outcome.is_none(), run.at)).cloned()
    };
    let Some(run) = rollout.look(last).await? else {
        let message = match version {
            Some(version) => format!("{version} has not run on this node"),
            None => "no release has run on this node".to_owned(),
        };
        return Err(Failure::not_found(message));
    };

    let (id, proposal) = (run.proposal.id(), run.proposal);
    let version = &proposal.version;
    let refused = |why: String| Err(Failure::refused(why));
    match run.outcome {
        None => return refused(format!("{version} is currently running on this node")),
        Some(Outcome::Success) => {
            return refused(format!("{version} has already succeeded on this node"));
        }
        Some(_) => {}
    }

    rollout.command(Command::Retry(id)).await?;
    let wanted = proposal.clone();
    let query = move |machine: &Quorum| {
        let state = machine.kept();
        let taken = state.runs().get(&id).is_none_or(|run| !run.may_run_again());
        (taken && *machine.stage() == Stage::Waiting, state.admits(&wanted))
    };
    match rollout.look(query).await? {
        (_, Err(why)) => refused(format!("{version} can no longer run on this node: {why}")),
        (true, _) => {
            refused(format!("the release before {version} has not been restored yet: try again"))
        }
        _ => Ok(RetriedDoc { proposal: id.to_string(), version: version.to_string() }),
    }
}

/// The release will run again when this node's wave is due.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RetriedRelease")]
struct RetriedDoc {
    proposal: String,
    version: String,
}

impl Document for RetriedDoc {
    const TAGS: Tags<'static> = Tags::answer("rollout", "retried");
}

impl Show for RetriedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{} will run again on this node when its wave allows", self.version)
    }
}
