//! `quorate audit`.

use std::io::{self, Write};

use clap::Args;
use quorate_control::protocol::audit::{AuditQuery, AuditRecord};
use quorate_control::protocol::{Blob, Request};

use super::app::parse_point_in_time;
use super::output::{Output, Show};
use super::text::{line, utc};

#[derive(Args, Clone, Debug)]
pub(super) struct Audit {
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

pub(super) fn request(args: Audit) -> Request {
    let Audit { since, until, action, subject, actor, node, request_id, failed, limit } = args;
    let (since_ms, until_ms) = (since, until);
    let query =
        AuditQuery { since_ms, until_ms, action, subject, actor, node, request_id, failed, limit };
    Request::Audit { query: Box::new(query) }
}

impl Show for AuditRecord {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let AuditRecord { at_ms, node, actor, action, subject, outcome, .. } = self;
        let text = format!("{node:.10}  {actor:<8}  {outcome:<9}  {action} {subject}");
        writeln!(out, "{}  {}", utc(*at_ms), line(&Blob::from(text.trim_end().as_bytes())))
    }
}
