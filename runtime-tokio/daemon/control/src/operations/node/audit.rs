//! `quorate audit`

use std::io;
use std::sync::Arc;

use crate::audit::files::Files;
use crate::client::input::parse_point_in_time;
use crate::client::text::{plain, utc};
use crate::declaration::prelude::*;
use crate::declaration::route::Described;
use crate::handles::blocking;
use crate::nodes::resolve;
use crate::protocol::audit::{AuditQuery, AuditRecord};

/// Default and maximum number of records in an HTTP response.
const PAGE: u64 = 10_000;

pub(super) const DECLARATION: Declaration = declare::<Audit>()
    .commands(&[runs::<AuditArgs>("audit", EXAMPLES)])
    .routes(&[get("/v1/audit", "audit", Permission::ReadAll)
        .summary("List audit records, oldest first")
        .lists(from_query)
        .query(QUERY)]);

const EXAMPLES: &[&str] = &[
    "quorate audit --since 2h",
    "quorate audit --action failover --subject shop",
    "quorate audit --json > audit.jsonl",
];

/// Sends the records that match, oldest first.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Audit {
    query: AuditQuery,
}

impl Operation for Audit {
    const FAMILY: Family = Family::Plain;
    const NAME: &str = "audit";
    type Reply = AuditRecord;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<AuditRecord>,
    ) -> Result<(), Failure> {
        let (handles, mut query) = (context.handles, self.query);
        if let Some(node) = &mut query.node {
            match resolve(&handles.node, node).await {
                Ok(id) => *node = id.to_string(),
                // A node of a restored backup is not a member.
                Err(_) if node.bytes().all(|byte| byte.is_ascii_hexdigit()) => {}
                Err(failure) => return Err(failure),
            }
        }

        let (files, query) = (Files::of(&handles.data), Arc::new(query));
        let failed =
            |error: io::Error| Failure::storage(format!("cannot read the audit log: {error}"));
        let (of, selected) = (files.clone(), Arc::clone(&query));
        for (day, positions) in blocking(move || of.plan(&selected)).await.map_err(failed)? {
            let (of, selected) = (files.clone(), Arc::clone(&query));
            let records = blocking(move || of.select(day, &selected)).await.map_err(failed)?;
            for record in records.into_iter().take(positions.end).skip(positions.start) {
                replies.send(record).await?;
            }
        }
        Ok(())
    }
}

impl Document for AuditRecord {
    const TAGS: Tags<'static> = Tags::reply("audit");
}

impl Show for AuditRecord {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let AuditRecord { at_ms, node, actor, action, subject, outcome, .. } = self;
        let start = format!("{}  {node:.10}  ", utc(*at_ms));
        let rest = format!("  {outcome:<9}  {action} {subject}");
        out.row(&[(start.as_str(), 0), (actor.as_str(), 8)], &plain(rest.trim_end()))
    }
}

/// Show who changed what on any member, and elections and failovers
#[derive(Args)]
struct AuditArgs {
    /// Only from this time on: "2026-12-21 14:30" (UTC), or an age such as 2h
    #[arg(long, value_name = "TIME", value_parser = parse_point_in_time)]
    since: Option<u64>,
    /// Only up to this time
    #[arg(long, value_name = "TIME", value_parser = parse_point_in_time)]
    until: Option<u64>,
    /// Only actions that contain this text, such as `failover` or `token`
    #[arg(long, value_name = "TEXT")]
    action: Option<String>,
    /// Only subjects that contain this text, such as an application's name
    #[arg(long, value_name = "TEXT")]
    subject: Option<String>,
    /// Only actors that contain this text: `uid N`, `owner` or `cluster`
    #[arg(long, value_name = "TEXT")]
    actor: Option<String>,
    /// Only what happened on this node: a name, id or id prefix
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only the records with this correlation id
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
    /// Only what failed, or has an unknown outcome
    #[arg(long)]
    failed: bool,
    /// Only the latest N records
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
}

impl Command for AuditArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let AuditArgs { since, until, action, subject, actor, node, request_id, failed, limit } =
            self;
        let (since_ms, until_ms) = (since, until);
        let query = AuditQuery {
            since_ms,
            until_ms,
            action,
            subject,
            actor,
            node,
            request_id,
            failed,
            limit,
        };
        client.ask(Audit { query }).await
    }
}

const QUERY: Described = &[
    ("since_ms", "Only from this time on, in Unix milliseconds"),
    ("until_ms", "Only up to this time, for earlier pages"),
    ("action", "Only actions that contain this text"),
    ("subject", "Only subjects that contain this text"),
    ("actor", "Only actors that contain this text"),
    ("node", "Only what happened on this node: a name, id or id prefix"),
    ("request_id", "Only the records of this request"),
    ("failed", "`true`: only what did not succeed"),
    ("limit", "The number of latest records, at most 10,000"),
];

fn from_query(input: Input) -> Result<Request, Failure> {
    let mut query: AuditQuery = input.query()?;
    query.limit = Some(query.limit.unwrap_or(PAGE).min(PAGE));
    Ok(Audit { query }.into())
}
