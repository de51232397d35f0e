//! `quorate token revoke`

use std::io::{self, Write};

use crate::client::text::line;
use crate::declaration::prelude::*;
use crate::protocol::token::TokenDoc;
use crate::token;

pub(super) const DECLARATION: Declaration = declare::<Revoke>()
    .commands(&[sends::<Revoke>("token revoke", &[r#"quorate token revoke "$TOKEN""#])
        .store(StoreOption::Selects)])
    .routes(&[delete("/v1/stores/main/tokens/{id}", "revokeToken", Permission::Owner)
        .summary("Revoke an access token")
        .derived::<Revoke>()]);

/// Revoke a token; each node rejects it once the revocation has replicated there
#[derive(Clone, Debug, Args, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Revoke {
    /// The token's id from `quorate token list`, or the token itself
    id: String,
}

impl Operation for Revoke {
    const FAMILY: Family = Family::Token;
    const NAME: &str = "revoke";
    type Reply = RevokedDoc;

    fn properties(&self) -> Properties<'_> {
        store_write().audited("revoke token", token::id_of(&self.id))
    }

    async fn run(self, context: Context<'_>, replies: &Replies<RevokedDoc>) -> Result<(), Failure> {
        let all = token::all(&context.handles.node).await?;
        let found = all.into_iter().find(|it| it.id == token::id_of(&self.id));
        let Some(TokenDoc { id, name, .. }) = found else {
            let message = "this store has no token with that id: `quorate token list` shows its tokens. \
                 Each secondary store has its own, selected with `--store`";
            return Err(Failure::not_found(message));
        };

        token::revoke(context.handles, &id).await?;
        replies.send(RevokedDoc { id, name }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RevokedToken")]
struct RevokedDoc {
    id: String,
    name: String,
}

impl Document for RevokedDoc {
    const TAGS: Tags<'static> = Tags::answer("token", "revoked");
}

impl Show for RevokedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let (id, name) = (&self.id, line(&Blob::from(self.name.as_bytes())));
        writeln!(
            out,
            "revoked {id}, `{name}`: each node rejects it once the revocation has replicated there"
        )
    }
}
