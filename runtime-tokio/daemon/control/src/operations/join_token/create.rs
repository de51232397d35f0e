//! `quorate join-token create`

use std::io::{self, Write};

use quorate_core::bootstrap::Credential;
use quorate_core::hash::Hash;
use quorate_core::store::Change;
use quorate_runtime_tokio::host::secret;

use crate::audit;
use crate::client::input::parse_millis;
use crate::client::text::utc;
use crate::date::now_ms;
use crate::declaration::prelude::*;
use crate::failures::write_failure;
use crate::handles::NodeHandles;
use crate::joining::tokens::{StoredToken, all, id_of, key};
use crate::joining_state::TOKEN_PREFIX;
use crate::protocol::joining::{JoinRole, JoinTokenDoc};
use crate::protocol::properties::Audit;

/// Maximum number of unexpired tokens.
const MAX_TOKENS: usize = 512;
const DEFAULT_LIFETIME: &str = "1d";

pub(super) const DECLARATION: Declaration = declare::<Create>()
    .commands(&[sends::<Create>("join-token create", EXAMPLES)])
    .routes(&[post("/v1/join-tokens", "createJoinToken", Permission::Owner)
        .summary("Create a reusable join token")
        .sends(from_query)
        .query(&[
            ("expires", "Time until the token expires, such as `30m`; `1d` by default"),
            ("role", "Cluster role: `voter`, `learner` (the default) or `none`"),
        ])]);

const EXAMPLES: &[&str] = &["quorate join-token create --expires 2h --role voter"];

/// Create a join token and print it once. Any number of nodes can use it until it expires or a member is removed
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Create {
    /// Time until the token expires, such as 30m or 7d
    #[arg(long = "expires", value_name = "TIME", default_value = DEFAULT_LIFETIME, value_parser = parse_millis)]
    lifetime_ms: u64,
    /// Cluster role of the nodes that join: `voter`, `learner`, or `none` for the mesh only
    #[arg(long, value_name = "ROLE", default_value = "learner")]
    role: JoinRole,
}

impl Operation for Create {
    const FAMILY: Family = Family::JoinToken;
    const NAME: &str = "create";
    type Reply = CreatedDoc;

    // The handler writes the audit line itself, so that the line can include the new token's id.
    fn properties(&self) -> Properties<'_> {
        store_write()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<CreatedDoc>) -> Result<(), Failure> {
        let existing = all(&context.handles.node).await?;
        let text = new_token(&existing);
        let subject = format!("{} {}", id_of(&text), self.role);
        let audited = Audit { action: "create join token", subject, frequent: false };

        let creating = create(context.handles, existing, text, self.lifetime_ms, self.role);
        replies.send(audit::around(context.handles, Some(audited), creating).await?).await
    }
}

/// Returns a random token with an unused id.
fn new_token(existing: &[JoinTokenDoc]) -> String {
    let mut candidates = std::iter::repeat_with(|| format!("{TOKEN_PREFIX}{}", Hash(secret())));
    let text = candidates.find(|text| existing.iter().all(|token| token.id != id_of(text)));
    text.expect("the iterator is endless")
}

/// Stores a token, and deletes the expired ones.
async fn create(
    handles: &NodeHandles,
    existing: Vec<JoinTokenDoc>,
    text: String,
    lifetime_ms: u64,
    role: JoinRole,
) -> Result<CreatedDoc, Failure> {
    let created_ms = now_ms();
    if lifetime_ms == 0 {
        return Err(Failure::usage("a join token needs a lifetime above zero"));
    }

    let expired = existing.iter().filter(|token| token.expires_ms <= created_ms).take(MAX_TOKENS);
    let mut changes: Vec<_> =
        expired.map(|it| Change::Delete { key: key(&it.id).into() }).collect();
    if existing.len() - changes.len() >= MAX_TOKENS {
        let message = format!("the limit of {MAX_TOKENS} join tokens is reached: revoke some");
        return Err(Failure::refused(message));
    }

    let (id, expires_ms) = (id_of(&text), created_ms.saturating_add(lifetime_ms));
    let stored = StoredToken {
        token: JoinTokenDoc { id: id.clone(), role, created_ms, expires_ms },
        verifier: Credential::new(text.as_bytes()).verifier().clone(),
        removals: handles.node.removals().await?,
    };
    let value = serde_json::to_vec(&stored).expect("a token is text and numbers");
    changes.push(Change::Put { key: key(&id).into(), value: value.into() });
    handles.node.write(changes).await.map_err(|error| write_failure(handles, error))?;
    Ok(CreatedDoc { id, token: text, role, expires_ms })
}

/// The token itself is shown only here.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CreatedJoinToken")]
struct CreatedDoc {
    id: String,
    token: String,
    role: JoinRole,
    expires_ms: u64,
}

impl Document for CreatedDoc {
    const TAGS: Tags<'static> = Tags::answer("join_token", "created");
}

impl Show for CreatedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}", self.token)?;
        out.print_note(&format!(
            "valid until {}. Save it to a file on the new machine, and run `quorate up \
             --join HOST --secret-file FILE`",
            utc(self.expires_ms)
        ))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct CreateQuery {
    expires: Option<String>,
    role: JoinRole,
}

fn from_query(input: Input) -> Result<Request, Failure> {
    let CreateQuery { expires, role } = input.query()?;
    let lifetime_ms = parse_millis(expires.as_deref().unwrap_or(DEFAULT_LIFETIME));
    Ok(Create { lifetime_ms: lifetime_ms.map_err(Failure::usage)?, role }.into())
}
