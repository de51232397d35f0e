//! `quorate token list`

use std::io;

use crate::client::text::{line, utc};
use crate::date::now_ms;
use crate::declaration::prelude::*;
use crate::protocol::token::TokenDoc;
use crate::token;

pub(super) const DECLARATION: Declaration = declare::<List>()
    .commands(&[sends::<List>("token list", &["quorate token list"]).store(StoreOption::Selects)])
    .routes(&[get("/v1/stores/main/tokens", "listTokens", Permission::Owner)
        .summary("List the access tokens of a store")
        .lists(|_| Ok(List.into()))]);

/// List the ids and permissions of all tokens, without their secrets
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct List;

impl Operation for List {
    const FAMILY: Family = Family::Token;
    const NAME: &str = "list";
    type Reply = TokenDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(self, context: Context<'_>, replies: &Replies<TokenDoc>) -> Result<(), Failure> {
        for token in token::all(&context.handles.node).await? {
            replies.send(token).await?;
        }
        Ok(())
    }

    fn output(&self) -> OutputKind {
        OutputKind::Perhaps("there are no tokens")
    }
}

impl Document for TokenDoc {
    const TAGS: Tags<'static> = Tags::answer("token", "listed");
}

impl Show for TokenDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let TokenDoc { id, name, prefix, read_only, expires_ms, rate, .. } = self;
        let rights = if *read_only { "reads" } else { "writes" };
        let mut text = format!(" {rights:<7}");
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
        out.row(&[(id.as_str(), 0), ("  ", 0), (name.as_str(), 24)], &text)
    }
}
