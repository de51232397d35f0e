//! `quorate token owner`. It has no route: no caller from the network may get the owner's token.

use std::io::{self, Write};

use crate::declaration::prelude::*;
use crate::token::owner_of;

pub(super) const DECLARATION: Declaration = declare::<Owner>().commands(&[sends::<Owner>(
    "token owner",
    &["quorate token owner", "quorate token owner --replace"],
)
.store(StoreOption::Selects)]);

/// Print the token of the node's owner, which can do everything on this node
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Owner {
    /// Replace it first. This also signs the owner's browsers out
    #[arg(long)]
    replace: bool,
}

impl Operation for Owner {
    const FAMILY: Family = Family::Token;
    const NAME: &str = "owner";
    type Reply = OwnerDoc;

    fn properties(&self) -> Properties<'_> {
        match self.replace {
            true => change().online().audited("replace token", "owner"),
            false => read().online(),
        }
    }

    async fn run(self, context: Context<'_>, replies: &Replies<OwnerDoc>) -> Result<(), Failure> {
        let owner = owner_of(context.handles)?;
        let token = if self.replace { owner.replace() } else { owner.token() }?;
        replies.send(OwnerDoc { token }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct OwnerDoc {
    token: String,
}

impl Document for OwnerDoc {
    const TAGS: Tags<'static> = Tags::answer("token", "owner");
}

impl Show for OwnerDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "{}", self.token)
    }
}
