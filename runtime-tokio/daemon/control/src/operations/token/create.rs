//! `quorate token create`

use std::io::{self, Write};
use std::ops::Not;

use quorate_core::apps::values::Span;

use crate::client::input::parse_millis;
use crate::date::now_ms;
use crate::declaration::prelude::*;
use crate::handles::NodeHandles;
use crate::protocol::properties::Audit;
use crate::protocol::token::{Rate, TokenDoc};
use crate::{audit, token};

/// Maximum length of a token's name, in bytes.
const MAX_NAME_BYTES: usize = 256;

pub(super) const DECLARATION: Declaration = declare::<Create>()
    .commands(&[sends::<Create>("token create", EXAMPLES).store(StoreOption::Selects)])
    .routes(&[post("/v1/stores/main/tokens", "createToken", Permission::Owner)
        .summary("Create an access token, which is returned only once")
        .sends(from_body)
        .accepts(of::<NewToken>)]);

const EXAMPLES: &[&str] = &[
    "quorate token create dashboard --read-only --expires 90d",
    "quorate token create shop --prefix orders/ --rate 100/s",
];

/// Create an access token that every node of the mesh accepts; it is printed only once
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Create {
    /// A label for the token, shown in lists; not secret
    pub name: String,
    /// Restrict the token to keys and lock names with this prefix
    #[arg(long, value_name = "KEY", default_value = "")]
    pub prefix: Blob,
    /// Allow only reads
    #[arg(long)]
    pub read_only: bool,
    /// Allow only writes, as for a sensor that must not see what others have written
    #[arg(long, conflicts_with = "read_only")]
    #[serde(default, skip_serializing_if = "Not::not")]
    pub write_only: bool,
    /// Allow everything that the node's owner can do, including running programs; only this node
    /// accepts the token, and not for secondary stores
    #[arg(long, conflicts_with_all = ["read_only", "write_only", "prefix"])]
    #[serde(default, skip_serializing_if = "Not::not")]
    pub admin: bool,
    /// The token expires after this time, such as 30d
    #[arg(long = "expires", value_name = "TIME", value_parser = parse_millis)]
    pub lifetime_ms: Option<u64>,
    /// Rate limit per node, such as 100/s, 100/m or 100/h; the same number is allowed as a
    /// burst
    #[arg(long, value_name = "N/s")]
    pub rate: Option<Rate>,
}

impl Operation for Create {
    const FAMILY: Family = Family::Token;
    const NAME: &str = "create";
    type Reply = CreatedDoc;

    // The handler writes the audit line itself, so that the line can include the new token's id.
    fn properties(&self) -> Properties<'_> {
        store_write()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<CreatedDoc>) -> Result<(), Failure> {
        let Create { name, prefix, read_only, write_only, admin, lifetime_ms, rate } = self;
        let id = token::free_id(context.handles).await?;
        let subject = format!("{id} {name}");
        let audited = Audit { action: "create token", subject, frequent: false };

        let created_ms = now_ms();
        let permissions = TokenDoc {
            id,
            name,
            prefix,
            read_only,
            write_only,
            admin,
            invalid_here: false,
            created_ms,
            expires_ms: lifetime_ms.map(|lifetime_ms| created_ms.saturating_add(lifetime_ms)),
            rate,
        };
        let creating = create(context.handles, permissions);
        replies.send(audit::around(context.handles, Some(audited), creating).await?).await
    }
}

async fn create(handles: &NodeHandles, permissions: TokenDoc) -> Result<CreatedDoc, Failure> {
    let TokenDoc { id, name, expires_ms, read_only, write_only, admin, prefix, .. } =
        permissions.clone();
    if name.is_empty() || name.len() > MAX_NAME_BYTES {
        let message = format!("a token's name must be 1 to {MAX_NAME_BYTES} bytes long");
        return Err(Failure::usage(message));
    }
    if read_only && write_only {
        return Err(Failure::usage("a token cannot be both read-only and write-only"));
    }
    let is_restricted = read_only || write_only || !prefix.0.is_empty();
    if admin && (is_restricted || handles.first.is_some()) {
        let message = "an admin token has every right of the node's owner, so it cannot be \
                       read-only, write-only, or limited to a prefix or a secondary store";
        return Err(Failure::usage(message));
    }

    let token = token::issue(handles, permissions).await?;
    Ok(CreatedDoc { id, name, token, expires_ms })
}

/// A token was created. This is the only time that the token itself is revealed.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CreatedToken")]
pub struct CreatedDoc {
    pub id: String,
    pub name: String,
    pub token: String,
    pub expires_ms: Option<u64>,
}

impl Document for CreatedDoc {
    const TAGS: Tags<'static> = Tags::answer("token", "created");
}

impl Show for CreatedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}", self.token)?;
        out.print_note("this token cannot be shown again: store it like a password")
    }
}

/// An access token.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct NewToken {
    name: String,
    /// Restrict it to keys and lock names with this prefix.
    #[serde(default)]
    prefix: Blob,
    #[serde(default)]
    read_only: bool,
    #[serde(default)]
    write_only: bool,
    /// Give it every right of the owner, on this node only.
    #[serde(default)]
    admin: bool,
    expires: Option<Span>,
    rate: Option<Rate>,
}

fn from_body(input: Input) -> Result<Request, Failure> {
    let NewToken { name, prefix, read_only, write_only, admin, expires, rate } = input.body()?;
    let lifetime_ms = expires.map(|it| it.0);
    Ok(Create { name, prefix, read_only, write_only, admin, lifetime_ms, rate }.into())
}
