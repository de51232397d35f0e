//! `quorate key approve`

use std::io;

use quorate_runtime_tokio::keys::from_request;

use super::change::{check_is_main_store, failure};
use super::decision::DecisionDoc;
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Approve>()
    .commands(&[sends::<Approve>("key approve", &["quorate key approve quorate-key1..."])])
    .routes(&[post("/v1/node-keys/approve", "approveNodeKey", Permission::Owner)
        .summary("Approve another member's new key")
        .sends(|input| Ok(Approve { request: input.body::<ApproveKey>()?.request }.into()))
        .accepts(of::<ApproveKey>)]);

/// Approve the new key of a member whose key was revoked or has forked
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Approve {
    /// The text that `quorate key rotate` or `quorate key status` printed on that member
    #[arg(value_name = "REQUEST")]
    request: String,
}

impl Operation for Approve {
    const FAMILY: Family = Family::Key;
    const NAME: &str = "approve";
    type Reply = ApprovedDoc;

    fn properties(&self) -> Properties<'_> {
        let node = from_request(&self.request).map_or_default(|chain| chain.node().to_string());
        store_write().audited("approve node key", &node)
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<ApprovedDoc>,
    ) -> Result<(), Failure> {
        let handles = context.handles;
        check_is_main_store(handles)?;
        let chain = from_request(&self.request).ok_or_else(|| {
            let message = "the request is incomplete or mistyped: copy it again from `quorate key status` on that node";
            Failure::usage(message)
        })?;

        let of = chain.node();
        let approved = handles.node.approve_key(chain).await;
        let decision = approved.map_err(|error| failure(handles, error))?;
        replies.send(ApprovedDoc(DecisionDoc::new(of, &decision))).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
struct ApprovedDoc(DecisionDoc);

impl Document for ApprovedDoc {
    const TAGS: Tags<'static> = Tags::answer("key", "approved");
}

impl Show for ApprovedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        self.0.print(out, "approved the new key of", "It can connect and write again")
    }
}

/// The approval of a member's new key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct ApproveKey {
    /// The `request` in that member's key status.
    request: String,
}
