//! `quorate join-token revoke`

use std::io::{self, Write};

use crate::declaration::prelude::*;
use crate::failures::write_failure;
use crate::joining::tokens;

pub(super) const DECLARATION: Declaration = declare::<Revoke>()
    .commands(&[sends::<Revoke>("join-token revoke", &["quorate join-token revoke 5f0c21ab"])])
    .routes(&[delete("/v1/join-tokens/{id}", "revokeJoinToken", Permission::Owner)
        .summary("Revoke a join token")
        .derived::<Revoke>()]);

/// Revoke a join token. Nodes that have joined with it remain members
#[derive(Clone, Debug, Args, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Revoke {
    /// The id shown by `quorate join-token list`, or the token itself
    id: String,
}

impl Operation for Revoke {
    const FAMILY: Family = Family::JoinToken;
    const NAME: &str = "revoke";
    type Reply = RevokedDoc;

    fn properties(&self) -> Properties<'_> {
        // The caller may have given the whole token.
        store_write().audited("revoke join token", if self.id.len() <= 8 { &self.id } else { "" })
    }

    async fn run(self, context: Context<'_>, replies: &Replies<RevokedDoc>) -> Result<(), Failure> {
        let (handles, id) = (context.handles, tokens::id_of(&self.id));
        if u32::from_str_radix(&id, 16).is_err() {
            let message = "expected a join token, or its id from `quorate join-token list`";
            return Err(Failure::usage(message));
        }
        if tokens::all(&handles.node).await?.iter().all(|token| token.id != id) {
            let message = "there is no such join token: `quorate join-token list` shows all";
            return Err(Failure::not_found(message));
        }

        let deleted = handles.node.delete(tokens::key(&id).as_bytes()).await;
        deleted.map_err(|error| write_failure(handles, error))?;
        replies.send(RevokedDoc { id }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RevokedJoinToken")]
struct RevokedDoc {
    id: String,
}

impl Document for RevokedDoc {
    const TAGS: Tags<'static> = Tags::answer("join_token", "revoked");
}

impl Show for RevokedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "revoked {}: each member refuses it once it has synced", self.id)
    }
}
