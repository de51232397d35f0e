//! `quorate mirror token --revoke`

use std::io::{self, Write};

use super::hosting::{own_mirror, resolve_owner, shared_by, token_failure, with_accounting};
use super::print::print_still_admitted;
use crate::client::text::short;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<TakeBack>().routes(&[delete(
    "/v1/mirror/tokens/{node}",
    "revokeMirrorTokens",
    Permission::Owner,
)
.summary("Revoke a node's mirror tokens")
.derived::<TakeBack>()]);

/// Revokes all mirror tokens issued to `node`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TakeBack {
    pub(super) node: String,
}

impl Operation for TakeBack {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "take_back";
    type Reply = TakenBackDoc;

    fn properties(&self) -> Properties<'_> {
        change().audited("take mirror tokens back", &self.node)
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<TakenBackDoc>,
    ) -> Result<(), Failure> {
        let mirror = own_mirror(context.handles).await?;
        let node = resolve_owner(context.handles, mirror, &self.node).await?;
        mirror.take_tokens_back(node).await.map_err(token_failure)?;

        let stores = with_accounting(mirror, move |_, accounting| {
            let stores = accounting.account(&node).map(|account| account.stores.iter());
            stores.into_iter().flatten().map(ToString::to_string).collect()
        });
        let stores = stores.await?;
        let shared_by = shared_by(mirror, node).await?;
        replies.send(TakenBackDoc { node: node.to_string(), stores, shared_by }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RevokedMirrorTokens")]
pub(super) struct TakenBackDoc {
    node: String,
    stores: Vec<String>,
    /// Another mirror of the bucket that admits the node, so that this one does too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shared_by: Option<String>,
}

impl Document for TakenBackDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "taken_back");
}

impl Show for TakenBackDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(out, "revoked all tokens of {} on this mirror", short(&self.node))?;
        for store in self.stores.iter().map(|store| short(store)) {
            let delete = format!("quorate mirror delete {store}");
            writeln!(
                out,
                "its store {store} remains until the lease expires, or until you run `{delete}`"
            )?;
        }
        print_still_admitted(out, self.shared_by.as_deref())
    }
}
