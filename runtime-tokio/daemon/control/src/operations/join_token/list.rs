//! `quorate join-token list`

use std::io::{self, Write};

use crate::client::text::utc;
use crate::date::now_ms;
use crate::declaration::prelude::*;
use crate::joining::tokens;
use crate::protocol::joining::JoinTokenDoc;

pub(super) const DECLARATION: Declaration = declare::<List>()
    .commands(&[sends::<List>("join-token list", &["quorate join-token list"])])
    .routes(&[get("/v1/join-tokens", "listJoinTokens", Permission::Owner)
        .summary("List the join tokens")
        .lists(|_| Ok(List.into()))]);

/// List the join tokens, without their secrets
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct List;

impl Operation for List {
    const FAMILY: Family = Family::JoinToken;
    const NAME: &str = "list";
    type Reply = JoinTokenDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<JoinTokenDoc>,
    ) -> Result<(), Failure> {
        for token in tokens::all(&context.handles.node).await? {
            replies.send(token).await?;
        }
        Ok(())
    }

    fn output(&self) -> OutputKind {
        OutputKind::Perhaps("there are no join tokens")
    }
}

impl Document for JoinTokenDoc {
    const TAGS: Tags<'static> = Tags::answer("join_token", "listed");
}

impl Show for JoinTokenDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let JoinTokenDoc { id, role, expires_ms, .. } = self;
        let verb = if *expires_ms <= now_ms() { "expired" } else { "expires" };
        writeln!(out, "{id}  role {role:<8} {verb} {}", utc(*expires_ms))
    }
}
