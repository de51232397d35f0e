//! `quorate join-token`: reusable credentials for `quorate up --join`.

use std::io::{self, Write};
use std::time::Duration;

use clap::Subcommand;
use quorate_control::date::now_ms;
use quorate_control::protocol::Request;
use quorate_control::protocol::joining::{
    JoinRole, JoinTokenAnswer, JoinTokenDoc, JoinTokenRequest,
};
use quorate_runtime_tokio::rollout::settings::parse_duration;

use super::output::{Output, Show};
use super::text::utc;

#[derive(Clone, Debug, Subcommand)]
pub(super) enum JoinTokenCommand {
    /// Create a join token and print it once. Any number of nodes can use it until it expires or a member is removed
    Create {
        /// Time until the token expires, such as 30m or 7d
        #[arg(long, value_name = "TIME", default_value = "1d", value_parser = parse_duration)]
        expires: Duration,
        /// Cluster role of the nodes that join: `voter`, `learner`, or `none` for the mesh only
        #[arg(long, value_name = "ROLE", default_value = "learner")]
        role: JoinRole,
    },
    /// List the join tokens, without their secrets
    List,
    /// Revoke a join token. Nodes that have joined with it remain members
    Revoke {
        /// The id shown by `quorate join-token list`, or the token itself
        id: String,
    },
}

pub(super) fn request(command: JoinTokenCommand) -> Request {
    let request = match command {
        JoinTokenCommand::Create { expires, role } => {
            let lifetime_ms = u64::try_from(expires.as_millis()).unwrap_or(u64::MAX);
            JoinTokenRequest::Create { lifetime_ms, role }
        }
        JoinTokenCommand::List => JoinTokenRequest::List,
        JoinTokenCommand::Revoke { id } => JoinTokenRequest::Revoke { id },
    };
    Request::JoinToken { ask: request }
}

impl Show for JoinTokenAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            JoinTokenAnswer::Created { token, expires_ms, .. } => {
                writeln!(out, "{token}")?;
                out.print_note(&format!(
                    "valid until {}. Save it to a file on the new machine, and run `quorate up \
                     --join HOST --secret-file FILE`",
                    utc(*expires_ms)
                ))
            }
            JoinTokenAnswer::Listed(JoinTokenDoc { id, role, expires_ms, .. }) => {
                let verb = if *expires_ms <= now_ms() { "expired" } else { "expires" };
                writeln!(out, "{id}  role {role:<8} {verb} {}", utc(*expires_ms))
            }
            JoinTokenAnswer::Revoked { id } => {
                writeln!(out, "revoked {id}: each member refuses it once it has synced")
            }
            _ => Ok(()),
        }
    }
}
