//! `quorate logs --job`

use std::io;

use quorate_core::apps::values::Name;

use super::log::{DEFAULT_LINES, send_lines};
use crate::app::{Apps, missing, requested};
use crate::declaration::prelude::*;
use crate::protocol::app::SaidDoc;

pub(super) const DECLARATION: Declaration =
    declare::<JobLogs>().routes(&[get("/v1/apps/{name}/job-logs", "jobLogs", Permission::Owner)
        .summary("Get the last lines of a job's output")
        .lists(from_query)
        .query(&[
            ("job", "The job's name, or `release` (required)"),
            ("lines", "Number of most recent lines; 200 by default"),
            ("node", "Read the output on this node: an id, id prefix or name"),
        ])]);

/// Returns the last lines of a job's output: from `node` if given, else from where it last ran.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JobLogs {
    pub name: Name,
    pub job: Name,
    pub lines: u64,
    pub node: Option<String>,
}

impl Operation for JobLogs {
    const FAMILY: Family = Family::App;
    const NAME: &str = "job_logs";
    type Reply = SaidDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<SaidDoc>) -> Result<(), Failure> {
        let JobLogs { name, job, lines, node } = self;
        let (apps, name) = (Apps::new(context), &name);
        let lines = usize::try_from(lines).unwrap_or(usize::MAX);
        let requested = requested(context.handles, node).await?;
        let view = apps.view().await?;
        view.app(name).ok_or_else(|| missing(name))?;

        let none = || {
            Failure::not_found(format!(
                "no node that is up has output of `{job}`: see `quorate app status {name}`"
            ))
        };
        let logs = apps.handles.logs.as_ref().ok_or_else(none)?.of_job(job.clone());
        let node = match requested {
            Some(node) => node,
            None => logs
                .latest(name, view.nodes().into_iter().filter(|it| view.is_up(*it)))
                .await
                .ok_or_else(none)?,
        };

        match logs.said(node, name, lines).await {
            Ok(output) => send_lines(replies, node, output, None).await,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(none()),
            Err(error) => {
                Err(Failure::unreachable(format!("the output of `{job}` cannot be read: {error}")))
            }
        }
    }
}

#[derive(Deserialize)]
struct JobQuery {
    job: Name,
    lines: Option<u64>,
    node: Option<String>,
}

fn from_query(input: Input) -> Result<Request, Failure> {
    let JobQuery { job, lines, node } = input.query()?;
    let lines = lines.unwrap_or(DEFAULT_LINES);
    Ok(JobLogs { name: input.segment()?, job, lines, node }.into())
}
