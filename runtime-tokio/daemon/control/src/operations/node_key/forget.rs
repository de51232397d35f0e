//! `quorate key forget`

use std::io::{self, Write};

use super::change::check_is_main_store;
use crate::client::text::short;
use crate::declaration::prelude::*;
use crate::ids::full_id;

pub(super) const DECLARATION: Declaration = declare::<Forget>()
    .commands(&[sends::<Forget>("key forget", EXAMPLES)])
    .routes(&[delete("/v1/node-keys/pinned/{node}", "forgetNodeKey", Permission::Owner)
        .summary("Forget the key of a peer outside the mesh")
        .derived::<Forget>()]);

const EXAMPLES: &[&str] = &[
    r"quorate key forget \",
    "  8a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c",
];

/// Forget the key of a mirror, an owner or another zone's node, and accept the next one it presents
#[derive(Clone, Debug, Args, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Forget {
    /// The node's id
    #[arg(value_name = "NODE-ID")]
    node: String,
}

impl Operation for Forget {
    const FAMILY: Family = Family::Key;
    const NAME: &str = "forget";
    type Reply = ForgottenDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("forget peer key", &self.node)
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<ForgottenDoc>,
    ) -> Result<(), Failure> {
        check_is_main_store(context.handles)?;

        let of = full_id(&self.node)?;
        if !context.handles.node.forget_key(&of) {
            return Err(Failure::not_found(format!("no key of {} is remembered", of.short())));
        }
        replies.send(ForgottenDoc { node: of.to_string() }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ForgottenKey")]
struct ForgottenDoc {
    node: String,
}

impl Document for ForgottenDoc {
    const TAGS: Tags<'static> = Tags::answer("key", "forgotten");
}

impl Show for ForgottenDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "forgot the key of {}", short(&self.node))
    }
}
