//! `quorate store archive`

use std::io::{self, Write};

use super::secondary::{stores, stores_failure};
use crate::declaration::prelude::*;

pub(super) const DECLARATION: Declaration = declare::<Archive>()
    .commands(&[sends::<Archive>("store archive", &["quorate store archive orders"])])
    .routes(&[put("/v1/archived-stores/{name}", "archiveStore", Permission::Owner)
        .summary("Archive a secondary store")
        .derived::<Archive>()]);

/// Close a store on all nodes; its data stays on their disks
#[derive(Clone, Debug, Args, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Archive {
    /// The store's name
    name: String,
}

impl Operation for Archive {
    const FAMILY: Family = Family::Store;
    const NAME: &str = "archive";
    type Reply = ArchivedDoc;

    fn properties(&self) -> Properties<'_> {
        store_write().online().audited("archive store", &self.name)
    }

    async fn run(
        self,
        context: Context<'_>,
        replies: &Replies<ArchivedDoc>,
    ) -> Result<(), Failure> {
        let store = stores(context.handles)?.archive(&self.name).await.map_err(stores_failure)?;
        replies.send(ArchivedDoc { name: self.name, store: store.to_string() }).await
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ArchivedStore")]
struct ArchivedDoc {
    name: String,
    store: String,
}

impl Document for ArchivedDoc {
    const TAGS: Tags<'static> = Tags::answer("store", "archived");
}

impl Show for ArchivedDoc {
    fn show(&self, out: &mut Output) -> io::Result<()> {
        writeln!(
            out,
            "archived {}: each node closes it when this change arrives, and keeps its data on disk. \
             Neither peers nor mirrors replace a lost copy, so make a backup",
            self.name
        )
    }
}
