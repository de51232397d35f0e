//! `quorate gc history`

use std::io;

use quorate_core::mirror::{Eviction, Mirror as Machine};

use super::hosting::mirroring;
use crate::client::text::{short, size, utc};
use crate::declaration::prelude::*;
use crate::protocol::mirror::EvictionReason;

pub(super) const DECLARATION: Declaration = declare::<History>()
    .commands(&[sends::<History>("gc history", &["quorate gc history"])])
    .routes(&[get("/v1/mirror/evictions", "listEvictions", Permission::ReadAll)
        .summary("List the latest evictions")
        .lists(|_| Ok(History.into()))]);

/// Show past evictions, their reasons, and whether the owners were notified
#[derive(Clone, Debug, Args, Serialize, Deserialize)]
struct History;

impl Operation for History {
    const FAMILY: Family = Family::Mirror;
    const NAME: &str = "history";
    type Reply = EvictionDoc;

    fn properties(&self) -> Properties<'_> {
        read()
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<EvictionDoc>,
    ) -> Result<(), Failure> {
        let query = |machine: &Machine| machine.evictions().map(eviction_doc).collect::<Vec<_>>();
        for eviction in mirroring(context.handles)?.look(query).await? {
            replies.send(eviction).await?;
        }
        Ok(())
    }

    fn output(&self) -> OutputKind {
        OutputKind::Perhaps("nothing has been evicted")
    }
}

fn eviction_doc(eviction: &Eviction) -> EvictionDoc {
    EvictionDoc {
        at_ms: eviction.at.0,
        store: eviction.store.to_string(),
        owner: eviction.owner.map(|owner| owner.to_string()),
        reason: eviction.reason.into(),
        bytes: eviction.bytes,
        told: eviction.told,
    }
}

/// A past eviction.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct EvictionDoc {
    at_ms: u64,
    store: String,
    owner: Option<String>,
    reason: EvictionReason,
    bytes: u64,
    told: bool,
}

impl Document for EvictionDoc {
    const TAGS: Tags<'static> = Tags::answer("mirror", "evicted");
}

impl Show for EvictionDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        let owner = self.owner.as_deref().map_or("-", short);
        let suffix =
            if self.told || self.owner.is_none() { "" } else { "  (owner not notified yet)" };
        let (when, store, bytes) = (utc(self.at_ms), short(&self.store), size(self.bytes));
        let start = format!("{when}  {store}  ");
        let rest = format!("  {bytes:<10} {}{suffix}", self.reason);
        out.row(&[(start.as_str(), 0), (owner, 10)], &rest)
    }
}
