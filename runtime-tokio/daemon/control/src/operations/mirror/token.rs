//! `quorate mirror token`, which also lists and revokes tokens.

use std::io::{self, Write};
use std::time::Duration;

use quorate_core::apps::values::Span;

use super::hosting::{own_mirror, token_failure};
use super::take_back::TakeBack;
use super::tokens::Tokens;
use crate::client::input::parse_millis;
use crate::declaration::prelude::*;
use crate::ids::full_id;
use crate::mirror::parse_quota;

const DEFAULT_LIFETIME_MS: u64 = 30 * 86_400_000;

pub(super) const DECLARATION: Declaration = declare::<Token>()
    .commands(&[runs::<TokenArgs>("mirror token", EXAMPLES)])
    .routes(&[post("/v1/mirror/tokens/{node}", "createMirrorToken", Permission::Owner)
        .summary("Create a mirror token for a node")
        .sends(from_body)
        .accepts(of::<MirrorToken>)]);

const EXAMPLES: &[&str] = &[
    r#"quorate mirror token "$OWNER_ID" --quota 500MB --expires 30d"#,
    "quorate mirror token --list",
];

/// Issues a mirror token for a node that this mirror does not know.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Token {
    node: String,
    quota_bytes: Option<u64>,
    lifetime_ms: u64,
}

impl Operation for Token {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "token";
    type Reply = TokenDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("give mirror token", &self.node)
    }

    async fn run(self, context: Context<'_>, replies: &Replies<TokenDoc>) -> Result<(), Failure> {
        let mirror = own_mirror(context.handles).await?;
        let node = full_id(&self.node)?;
        let lifetime = Duration::from_millis(self.lifetime_ms);

        let token = mirror.give_token(node, self.quota_bytes, lifetime).await;
        let token = token.map_err(token_failure)?.ok_or_else(|| {
            Failure::unreachable(
                "this node has no listen address, so a token holder could not connect to it",
            )
        })?;
        replies.send(TokenDoc { node: node.to_string(), token: token.to_string() }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CreatedMirrorToken")]
struct TokenDoc {
    node: String,
    token: String,
}

impl Document for TokenDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "token");
}

impl Show for TokenDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}", self.token)
    }
}

/// Print an expiring mirror token that allows one node to keep a store here
#[derive(Debug, Args)]
struct TokenArgs {
    /// The node's id, as printed by `quorate id` on that node; no other node can use the token
    #[arg(value_name = "NODE-ID", required_unless_present = "list")]
    node: Option<String>,
    /// List the valid tokens
    #[arg(long, conflicts_with_all = ["node", "revoke", "quota", "expires"])]
    list: bool,
    /// Revoke all of the node's tokens; its stores remain until their leases expire
    #[arg(long, conflicts_with_all = ["quota", "expires"])]
    revoke: bool,
    /// The node's quota, such as 500MB
    #[arg(long, value_name = "SIZE", value_parser = parse_quota)]
    quota: Option<u64>,
    /// How long the token is valid
    #[arg(long, value_name = "TIME", default_value = "30d", value_parser = parse_millis)]
    expires: u64,
}

impl Command for TokenArgs {
    async fn run(self, client: &mut Client<'_>) -> Result<(), Failure> {
        let TokenArgs { node, revoke, quota, expires, .. } = self;
        match node {
            None => client.ask(Tokens),
            Some(node) if revoke => client.ask(TakeBack { node }),
            Some(node) => client.ask(Token { node, quota_bytes: quota, lifetime_ms: expires }),
        }
        .await
    }
}

/// The terms of a mirror token.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct MirrorToken {
    quota_bytes: Option<u64>,
    /// 30 days by default.
    expires: Option<Span>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let MirrorToken { quota_bytes, expires } = input.body()?;
    let lifetime_ms = expires.map_or(DEFAULT_LIFETIME_MS, |it| it.0);
    Ok(Token { node: input.segment, quota_bytes, lifetime_ms }.into())
}
