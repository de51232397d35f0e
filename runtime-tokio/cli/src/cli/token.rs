//! `quorate token`: manages access tokens for the HTTP API.

use std::ffi::OsString;
use std::io::{self, Write};
use std::time::Duration;

use clap::Subcommand;
use quorate_runtime_tokio::rollout::settings::parse_duration;

use super::input::blob;
use super::output::{Output, Show};
use super::text::{line, utc};
use quorate_control::date::now_ms;
use quorate_control::owner::sign_in_link;
use quorate_control::protocol::token::{Rate, TokenAnswer, TokenDoc, TokenRequest};
use quorate_control::protocol::{Blob, Request};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum TokenCommand {
    /// Create an access token that every node of the mesh accepts; it is printed only once
    Create {
        /// A label for the token, shown in lists; not secret
        name: String,
        /// Restrict the token to keys and lock names with this prefix
        #[arg(long, value_name = "KEY", default_value = "")]
        prefix: OsString,
        /// Allow only reads
        #[arg(long)]
        read_only: bool,
        /// Allow only writes, as for a sensor that must not see what others have written
        #[arg(long, conflicts_with = "read_only")]
        write_only: bool,
        /// Allow everything that the node's owner can do, including running programs; only this node
        /// accepts the token, and not for secondary stores
        #[arg(long, conflicts_with_all = ["read_only", "write_only", "prefix"])]
        admin: bool,
        /// The token expires after this time, such as 30d
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        expires: Option<Duration>,
        /// Rate limit per node, such as 100/s, 100/m or 100/h; the same number is allowed as a
        /// burst
        #[arg(long, value_name = "N/s")]
        rate: Option<Rate>,
    },
    /// List the ids and permissions of all tokens, without their secrets
    List,
    /// Revoke a token; each node rejects it once the revocation has replicated there
    Revoke {
        /// The token's id from `quorate token list`, or the token itself
        id: String,
    },
    /// Print the token of the node's owner, which can do everything on this node
    Owner {
        /// Replace it first. This also signs the owner's browsers out
        #[arg(long)]
        replace: bool,
    },
}

pub(super) fn request(command: TokenCommand) -> Request {
    let request = match command {
        TokenCommand::Create { name, prefix, read_only, write_only, admin, expires, rate } => {
            let ms = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
            let (prefix, lifetime_ms) = (blob(prefix), expires.map(ms));
            TokenRequest::Create { name, prefix, read_only, write_only, admin, lifetime_ms, rate }
        }
        TokenCommand::List => TokenRequest::List,
        TokenCommand::Revoke { id } => TokenRequest::Revoke { id },
        TokenCommand::Owner { replace } => TokenRequest::Owner { replace },
    };
    Request::Token { ask: request }
}

impl Show for TokenAnswer {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        match self {
            TokenAnswer::Created { token, .. } => {
                writeln!(out, "{token}")?;
                out.print_note("this token cannot be shown again: store it like a password")
            }
            TokenAnswer::Owner { token } => writeln!(out, "{token}"),
            TokenAnswer::SignIn { url, code } => writeln!(out, "{}", sign_in_link(url, code)),
            TokenAnswer::Listed(token) => token.show(out),
            TokenAnswer::Revoked { id, name } => {
                let name = line(&Blob::from(name.as_bytes()));
                writeln!(
                    out,
                    "revoked {id}, `{name}`: each node rejects it once the revocation has replicated there"
                )
            }
        }
    }
}

impl Show for TokenDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let TokenDoc { id, name, prefix, read_only, expires_ms, rate, .. } = self;
        let (name, rights) =
            (line(&Blob::from(name.as_bytes())), if *read_only { "reads" } else { "writes" });
        let mut text = format!("{id}  {name:<24} {rights:<7}");
        text += &match &prefix.0[..] {
            b"" => "everything".to_owned(),
            _ => format!("`{}…`", line(prefix)),
        };
        if self.write_only {
            text += ", write-only";
        }
        if self.admin {
            text += ", admin";
        }
        if self.invalid_here {
            text += " (invalid here: another node or a former key created it)";
        }
        if let Some(rate) = rate {
            text += &format!(", {rate}");
        }
        if let Some(at_ms) = expires_ms {
            let verb = if *at_ms <= now_ms() { "expired" } else { "until" };
            text += &format!(", {verb} {}", utc(*at_ms));
        }
        writeln!(out, "{text}")
    }
}
