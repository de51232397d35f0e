//! `quorate mirror token --list`

use std::io::{self, Write};

use super::hosting::own_mirror;
use crate::client::text::{size, utc};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration =
    declare::<Tokens>().routes(&[get("/v1/mirror/tokens", "listMirrorTokens", Permission::Owner)
        .summary("List the valid mirror tokens")
        .lists(|_| Ok(Tokens.into()))]);

/// Lists the mirror tokens that were issued and are still valid.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Tokens;

impl Operation for Tokens {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "tokens";
    type Reply = GivenDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<GivenDoc>) -> Result<(), Failure> {
        for token in own_mirror(context.handles).await?.tokens().await {
            let (node, quota_bytes) = (token.owner.to_string(), token.quota_bytes);
            replies.send(GivenDoc { node, quota_bytes, until_ms: token.until.0 }).await?;
        }
        Ok(())
    }
}

/// A mirror token that is still valid.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(super) struct GivenDoc {
    node: String,
    quota_bytes: Option<u64>,
    until_ms: u64,
}

impl Document for GivenDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "given");
}

impl Show for GivenDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let quota = self.quota_bytes.map_or("the default quota".to_owned(), size);
        writeln!(out, "{}  {quota}, until {}", self.node, utc(self.until_ms))
    }
}
